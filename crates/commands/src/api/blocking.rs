//! What blocking commands wait for.

use annulet_resp::encoded::is_null;
use annulet_resp::{Args, Reply, Version};
use annulet_store::Entries;
use annulet_store::value::Type;
use bytes::BytesMut;

use crate::api::context::Context;
use crate::api::spec::{BlockingSpec, Run, Spec};

/// What a blocking command waits for. It does not run again before: until then a value of another type is no error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WakeCondition {
    /// A value of this type in one of the keys.
    Value(Type),
    /// A value of this type in the first key. The second one is the destination.
    Source(Type),
    /// Any change of a key: the client is told when its consumer group is gone.
    Change,
}

impl Spec {
    /// Returns the positions of the keys for which a request waits; none if the command does not block.
    pub fn awaited_keys(&self, args: Args<'_>) -> impl Iterator<Item = usize> + use<> {
        let count = match self.run {
            Run::Blocking(BlockingSpec { awaits: WakeCondition::Source(_), .. }) => 1,
            Run::Blocking(_) => usize::MAX,
            _ => 0,
        };
        self.keys.positions(args).take(count)
    }

    /// Returns whether the command takes what it waits for, so that no other client gets it.
    pub fn takes_awaited(&self) -> bool {
        let Run::Blocking(BlockingSpec { awaits, .. }) = self.run else { return false };
        self.is_write() && awaits != WakeCondition::Change
    }

    /// Returns how many requests like this one, which waits for one key, would get a reply now. The key does not change.
    pub fn available(&self, cx: &mut Context<'_>, args: Args<'_>) -> usize {
        let Run::Blocking(BlockingSpec { run, .. }) = self.run else { return 0 };
        let Some(key) =
            self.keys.first(args).map(|at| args.at(at)).filter(|_| self.ends_wait(cx, args))
        else {
            return 0;
        };
        if self.takes_awaited() {
            return cx.value_len(key).max(1);
        }
        // Only its reply tells whether a stream has something new for a reader. An error is a reply too, and so is a reply that is slow.
        let exists = cx.exists(key);
        let now = cx.now();
        let mut reply = BytesMut::new();
        cx.limit_cost();
        cx.slots().iter_mut().filter(|_| exists).for_each(Entries::begin_undo);
        let outcome = cx
            .load_values(self, args)
            .and_then(|()| run(cx, args, &mut Reply::new(&mut reply, Version::Resp2)));
        cx.slots().iter_mut().for_each(|entries| entries.rollback(now));
        match outcome {
            Ok(()) if is_null(&reply) => 0,
            // The first consumer of a group changes the stream, which makes the next one try.
            Ok(()) if self.is_write() => 1,
            _ => usize::MAX,
        }
    }

    /// Returns whether a request that waits has to run again, with the present values of its keys.
    pub fn ends_wait(&self, cx: &mut Context<'_>, args: Args<'_>) -> bool {
        let Run::Blocking(BlockingSpec { awaits, .. }) = self.run else { return false };
        match awaits {
            WakeCondition::Value(awaited) | WakeCondition::Source(awaited) => {
                let mut types = self.awaited_keys(args).filter_map(|at| cx.type_of(args.at(at)));
                types.any(|found| found == awaited)
            }
            WakeCondition::Change => true,
        }
    }
}
