//! Refuses a command with `-OOM` while it is being queued after MULTI, if the owner of its key is full. Redis does the same.
//!
//! Asking the owner may take a round trip. So this node asks only if it is full itself, or if its clients have been refused lately.
//! Otherwise a full owner refuses the transaction at EXEC.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use annulet_commands::{CHECK_MEMORY, Flags, Outcome, needs_memory};
use annulet_net::clock;
use annulet_resp::{Error, OwnedArgs, Version};
use annulet_store::Db;

use crate::exec::call::RequestHead;
use crate::memory::spill::{self, SpillRoom};
use crate::node::Node;
use crate::session::barrier;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::session::routing::split::{self, SplitRequest};

/// For how long after an OOM reply the owners are asked, in milliseconds.
const ASKING_MS: u64 = 10_000;

/// The check of the request that a connection is about to queue.
#[derive(Default)]
pub(super) struct MemoryCheck {
    /// Set while the owner is being asked. The cell gets the owner's error if the owner is full.
    answer: Option<Rc<Cell<Option<Error>>>>,
}

impl MemoryCheck {
    /// Returns an error if the request has to be refused. Returns `None` if the request has to be dispatched again, when the owner has answered.
    pub(super) fn check(
        &mut self,
        shared: &Rc<ConnectionState>,
        request: Request<'_>,
    ) -> Option<Outcome> {
        if let Some(answer) = self.answer.take() {
            return Some(answer.take().map_or(Ok(()), Err));
        }
        let Request { spec, args, db, .. } = request;
        let node = &shared.node;
        let may_be_refused = (spec.flags.contains(Flags::DENY_OOM) || spec.is_script())
            && spec.runs_on_locked_slots(db)
            && may_be_full(node, db)
            && needs_memory(&node.scripts.cache, spec, args);
        if !may_be_refused {
            return Some(Ok(()));
        }
        let key = match spec.keys.first(args) {
            Some(position) => args.at(position),
            None if db.is_unsharded() => b"",
            None => return Some(Ok(())),
        };
        if !shared.is_idle() {
            return None;
        }
        let args = OwnedArgs::from_iter([CHECK_MEMORY.name.as_bytes(), key]);
        let answer = Rc::clone(self.answer.insert(Rc::default()));
        barrier::wait_for(shared, None, async move |shared| {
            let head = RequestHead { spec: &CHECK_MEMORY, db, version: Version::Resp2 };
            let split = SplitRequest { head, args: args.as_args() };
            let outcome = split::run_parts(shared, &split, &RefCell::default(), u64::MAX).await;
            // EXEC reports any other problem.
            answer.set(outcome.err().filter(|error| error.code() == Error::OutOfMemory.code()));
        });
        None
    }
}

/// Returns whether there is a sign that a node is full.
fn may_be_full(node: &Node, db: Db) -> bool {
    let oom_reply_at_ms = node.stats.oom_reply_at_ms.load(Relaxed);
    oom_reply_at_ms != 0 && clock::boot_millis() < oom_reply_at_ms + ASKING_MS
        || !node.memory.is_below_limit(db, None)
            && matches!(spill::room_for_write(&node.memory), SpillRoom::Exhausted)
            && !node.memory.evict_to_fit(db, None)
}
