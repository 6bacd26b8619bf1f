//! A command on keys with its arguments, and the reasons why it may not run now.

use annulet_commands::{
    CommandTable, Group, Run, Spec, UNWATCH_KEYS, WATCH_KEYS, exec_abort, visit_keys,
};
use annulet_net::clock;
use annulet_resp::{Args, Error, OwnedArgs, Version};
use annulet_ring::Slot;
use annulet_store::{Db, UnixMillis};
use smallvec::SmallVec;

use super::step::Step;
use crate::durability::dedup::DedupRequest;
use crate::durability::positions::DiskFault;
use crate::state::clients::reply_room::ReplyPriority;
use crate::state::network::Network;
use crate::state::slots::fence::NOT_FORWARDED;
use crate::state::stall::Stall;

/// Slots of a command, in ascending order without duplicates.
pub(crate) type Slots = SmallVec<Slot, 2>;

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
    /// Whether the caller tries this same call again if it meets a key lock. Only then does it get a place in the queue for that lock,
    /// because transactions would wait for a place that nobody uses.
    pub(crate) waits_for_locks: bool,
    /// Set if the request may be retried when its answer is lost, or is such a retry.
    pub(crate) dedup: Option<&'a DedupRequest>,
    /// Set if the command is one step of a request with keys in several slots.
    pub(crate) step: Option<&'a Step>,
    /// The id of the client if it has CLIENT TRACKING on, and else 0.
    pub(crate) tracker_id: u64,
    /// The topology version by which another node has chosen this one as the owner, or [`NOT_FORWARDED`].
    pub(crate) routed_by: u64,
    /// Which unread replies the command may have to wait for.
    pub(crate) priority: ReplyPriority,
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
    /// See [`Call::dedup`].
    pub(crate) dedup: Option<Box<DedupRequest>>,
    /// See [`Call::step`].
    pub(crate) step: Option<Box<Step>>,
    /// See [`Call::tracker_id`].
    pub(crate) tracker_id: u64,
    /// See [`Call::routed_by`].
    pub(crate) routed_by: u64,
    /// See [`Call::priority`].
    pub(crate) priority: ReplyPriority,
}

/// Why a command has not run. It has had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotRun {
    /// Another node owns one of the slots.
    NotOwner,
    /// The command has to wait for a slot of this node.
    Stalled(Stall),
    /// The command is too slow for a worker, or has to wait for the disk: see [`super::offload::run`].
    NeedsOffload,
    /// The command uses keys outside its slots. The node of the client has to run it as an interactive transaction.
    NeedsOtherSlots,
}

impl<'a> Call<'a> {
    /// Returns whether the call is a step that ends the locks of a transaction. Only the state of its slots may delay such a step (R35).
    pub(super) fn is_finishing(&self) -> bool {
        matches!(self.step, Some(Step::Finish { .. }))
    }

    /// Returns the command's keys.
    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let args = self.args;
        self.spec.keys.positions(args).map(move |position| args.at(position))
    }
}

impl RequestHead {
    /// Returns a call at the present time.
    pub(crate) fn call(self, args: Args<'_>) -> Call<'_> {
        self.call_at(UnixMillis(clock::unix_millis()), args)
    }

    /// Returns a call that sees the keys at the time `now`.
    pub(crate) fn call_at(self, now: UnixMillis, args: Args<'_>) -> Call<'_> {
        Call {
            spec: self.spec,
            args,
            db: self.db,
            now,
            is_blocked: false,
            waits_for_locks: true,
            dedup: None,
            step: None,
            tracker_id: 0,
            routed_by: NOT_FORWARDED,
            priority: ReplyPriority::Urgent,
        }
    }
}

impl OwnedCall {
    /// Creates the call of a client that is not blocked.
    pub(crate) fn new(head: RequestHead, args: OwnedArgs) -> Self {
        Self {
            head,
            args,
            is_blocked: false,
            dedup: None,
            step: None,
            tracker_id: 0,
            routed_by: NOT_FORWARDED,
            priority: ReplyPriority::Urgent,
        }
    }

    /// Returns a call at the present time.
    pub(crate) fn call(&self) -> Call<'_> {
        Call {
            is_blocked: self.is_blocked,
            dedup: self.dedup.as_deref(),
            step: self.step.as_deref(),
            tracker_id: self.tracker_id,
            routed_by: self.routed_by,
            priority: self.priority,
            ..self.head.call(self.args.as_args())
        }
    }
}

/// Returns the slots of a command's keys.
pub(crate) fn slots_of(spec: &Spec, db: Db, args: Args<'_>) -> Slots {
    let mut slots = Slots::new();
    match db.slot() {
        // Also for a command without keys, such as a script.
        Some(slot) => slots.push(slot),
        None => slots.extend(spec.keys.positions(args).map(|at| db.slot_of(args.at(at)))),
    }
    if slots.len() > 1 {
        slots.sort_unstable();
        slots.dedup();
    }
    slots
}

/// Returns whether a key that a request names passes a test. A command on the whole database, such as SCAN, names all keys.
pub(crate) fn has_key(spec: &Spec, args: Args<'_>, test: &dyn Fn(&[u8]) -> bool) -> bool {
    let mut is_found = matches!(spec.run, Run::Slots { .. } | Run::Scan);
    visit_keys(&CommandTable, spec, args, |key, _, _| is_found = is_found || test(key));
    is_found
}

/// Returns whether a cluster client gets `-CROSSSLOT` for a command that has these `slots`. Key groups make no difference to that.
pub(crate) fn crosses_hash_slots(spec: &Spec, db: Db, args: Args<'_>, slots: &[Slot]) -> bool {
    match db.group() {
        None => slots.len() > 1,
        Some(_) => slots_of(spec, db.without_group(), args).len() > 1,
    }
}

/// Returns the error for a command that may have run.
pub(crate) fn outcome_unknown(network: &Network, spec: &Spec, reason: &str) -> Error {
    network.explain_wait(match spec.is_write() {
        true => Error::Indeterminate {
            reason: format!("The command may or may not have run: {reason}"),
        },
        false => {
            Error::TryAgain { reason: format!("The owner of the key cannot be reached ({reason})") }
        }
    })
}

/// Returns the reply to a write that has had no effect because of the disk.
pub(super) fn disk_error(call: &Call<'_>, fault: DiskFault) -> Error {
    match call.spec.group == Group::Transactions {
        true => exec_abort(&fault.error()),
        false => fault.error(),
    }
}

pub(super) fn no_replicas() -> Error {
    Error::Other("NOREPLICAS Not enough good replicas to write.".to_owned())
}

/// Returns whether a command needs a [commit](annulet_cluster::transaction) to be atomic if its keys are in several slots.
pub(crate) fn needs_commit(spec: &Spec) -> bool {
    matches!(spec.run, Run::Split { .. }) && spec.is_write() && !changes_only_watchers(spec)
}

/// Returns whether a command counts as a write only because it adds or removes watchers.
pub(super) fn changes_only_watchers(spec: &Spec) -> bool {
    std::ptr::eq(spec, &WATCH_KEYS) || std::ptr::eq(spec, &UNWATCH_KEYS)
}
