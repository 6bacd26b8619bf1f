//! A command on keys with its arguments, and the reasons why it may not run now.

use annulet_commands::{CrossDbTransfer, Spec};
use annulet_net::clock;
use annulet_resp::{Args, OwnedArgs, Version};
use annulet_ring::Slot;
use annulet_store::{Db, UnixMillis};
use smallvec::SmallVec;

/// Slots of a command, in ascending order without duplicates.
pub(crate) type Slots = SmallVec<[Slot; 2]>;

/// One attempt to run a command.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) spec: &'static Spec,
    pub(crate) args: Args<'a>,
    pub(crate) db: Db,
    /// The time at which the command sees the keys.
    pub(crate) now: UnixMillis,
    /// Whether the client is blocked in this command. It was admitted when it arrived, and is not refused later.
    pub(crate) is_blocked: bool,
}

/// What a request needs besides its arguments.
#[derive(Clone, Copy)]
pub(crate) struct RequestHead {
    pub(crate) spec: &'static Spec,
    pub(crate) db: Db,
    pub(crate) version: Version,
}

/// A command that can wait, or move to another thread.
#[derive(Clone)]
pub(crate) struct OwnedCall {
    pub(crate) head: RequestHead,
    pub(crate) args: OwnedArgs,
    /// See [`Call::is_blocked`].
    pub(crate) is_blocked: bool,
}

/// Why a command has not run. It has had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotRun {
    /// Another node owns one of the slots.
    NotOwner,
    /// A slot is migrating or busy, or there is backpressure: try again after a [change](crate::state::node::Node::changes).
    Unavailable,
    /// The command is too slow for a worker: see [`super::offload::run`].
    NeedsOffload,
}

impl<'a> Call<'a> {
    /// Returns the command's keys.
    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let args = self.args;
        self.spec.keys.positions(args).map(move |position| args.at(position))
    }
}

impl RequestHead {
    /// Returns a call at the present time.
    pub(crate) fn call(self, args: Args<'_>) -> Call<'_> {
        let now = UnixMillis(clock::unix_millis());
        Call { spec: self.spec, args, db: self.db, now, is_blocked: false }
    }
}

impl OwnedCall {
    /// Creates the call of a client that is not blocked.
    pub(crate) fn new(head: RequestHead, args: OwnedArgs) -> Self {
        Self { head, args, is_blocked: false }
    }

    /// Returns a call at the present time.
    pub(super) fn call(&self) -> Call<'_> {
        Call { is_blocked: self.is_blocked, ..self.head.call(self.args.as_args()) }
    }
}

/// Returns the slots of a command's keys.
pub(crate) fn slots_of(spec: &Spec, db: Db, args: Args<'_>) -> Slots {
    let mut slots = Slots::new();
    match db.slot() {
        // Also for a command without keys, such as a script.
        Some(slot) => {
            slots.push(slot);
            slots.extend(CrossDbTransfer::parse(spec, args, db).and_then(|it| it.target.slot()));
        }
        None => slots.extend(spec.keys.positions(args).map(|at| db.slot_of(args.at(at)))),
    }
    if slots.len() > 1 {
        slots.sort_unstable();
        slots.dedup();
    }
    slots
}
