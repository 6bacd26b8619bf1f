//! Scripts and transactions: commands that run other commands, and commit or are rolled back as a whole.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulet_catalogue::Flags;
use annulet_resp::{Args, Error, Reply};
use annulet_scripting::LogLevel;
use annulet_store::{Db, Entries};

use super::{Context, OwnerAnswer, OwnerRequest, Trial};
use crate::api::acl::Denial;
use crate::api::dispatcher::Dispatcher;
use crate::api::functions::FunctionLibraries;
use crate::api::script_cache::ScriptCache;
use crate::api::spec::{ChannelKind, Outcome, PubSub, Spec};

/// Memory of a change or an event besides its key, in bytes.
const RECORD_BYTES: usize = 64;

/// The node, as a running script or transaction sees it. The defaults suit a node without limits, clock and subscribers.
pub trait Supervisor {
    /// Returns the script cache of the node.
    fn scripts(&self) -> &ScriptCache;

    /// Returns the function libraries, which must stay the same throughout a transaction.
    fn functions(&self) -> Arc<FunctionLibraries> {
        self.scripts().functions()
    }

    /// Notes the request of a function that begins, or with `None` that it has ended.
    fn note_fcall(&self, _request: Option<Args<'_>>) {}

    /// Returns whether the node was above its memory limit at the start, and could evict nothing.
    fn is_out_of_memory(&self) -> bool {
        false
    }

    /// Returns the flags of the commands that a full node refuses.
    fn refused_when_full(&self) -> Flags {
        Flags::DENY_OOM
    }

    /// Returns the error for all writes to `slots`, if they lack replicas. Called once, at the start.
    fn write_refusal(&self, _slots: &[Entries<'_>]) -> Option<Error> {
        None
    }

    /// Returns whether the node has a data directory.
    fn is_persistent(&self) -> bool {
        false
    }

    /// Returns how many replicas will have the writes to `slots` when the reply is sent. Without slots, that concerns all slots.
    fn synchronous_replicas(&self, _slots: &[Entries<'_>]) -> usize {
        0
    }

    /// Called before each command, and every few microseconds of a script.
    ///
    /// # Errors
    /// The reason for a rollback.
    fn check(&self, _progress: NestedProgress) -> Outcome {
        Ok(())
    }

    /// Keeps a message until the commit. Returns the number of its receivers.
    ///
    /// # Errors
    /// The reason for a rollback.
    fn publish(&self, _message: PubSubMessage) -> Result<u64, Error> {
        Ok(0)
    }

    /// Returns whether the commands run as an interactive transaction.
    fn is_interactive(&self) -> bool {
        false
    }

    /// Sends a request of an interactive transaction to the owners of its keys, and waits for the answer.
    ///
    /// # Errors
    /// The reason for a rollback. That is [`Error::NeedsOtherSlots`] unless the node coordinates such a transaction.
    fn call_owners(&self, _request: OwnerRequest) -> OwnerAnswer {
        Err(Error::NeedsOtherSlots)
    }

    /// Returns how many bytes of values one command may copy between slots.
    fn fetched_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// Answers a subcommand of PUBSUB.
    fn inspect_channels(
        &self,
        _command: PubSub,
        _args: Args<'_>,
        _reply: &mut Reply<'_>,
    ) -> Outcome {
        Err(Error::other("ERR there are no channels here"))
    }

    /// Returns the text of INFO for a script that runs in `db` and holds `slots`.
    ///
    /// # Errors
    /// [`Error::NeedsOffload`] while the slots are locked.
    fn info(&self, _args: Args<'_>, _db: Db, _slots: &[Entries<'_>]) -> Result<String, Error> {
        Ok(String::new())
    }

    /// Takes a command that is about to run, for MONITOR and CLIENT TRACKING.
    fn observe(&self, _spec: &Spec, _args: Args<'_>, _is_in_script: bool) {}

    /// Called before a command runs. Returns a value for [`record`](Self::record).
    fn start_timer(&self, _spec: &Spec, _args: Args<'_>) -> u64 {
        0
    }

    /// Takes a command and its encoded reply for the statistics. `began` is `None` if the command was rejected.
    fn record(&self, _spec: &Spec, _args: Args<'_>, _began: Option<u64>, _reply: &[u8]) {}

    /// Takes an error for the statistics that a script itself has caused, and no command within it. The `-` is optional.
    fn record_error(&self, _line: &[u8]) {}

    /// Takes a command of a script that its user may not run, for the ACL log.
    fn record_denial(&self, _denial: Denial) {}

    /// Returns the CPU time since the start, in microseconds.
    fn cpu_micros(&self) -> u64 {
        0
    }

    /// Returns the time of the start in microseconds since the epoch, for TIME.
    fn unix_micros(&self) -> u64 {
        0
    }

    /// Returns 64 random bits.
    fn random(&self) -> u64 {
        0
    }

    /// Takes a message of `redis.log`.
    fn log(&self, _level: LogLevel, _message: &[u8]) {}
}

impl Supervisor for ScriptCache {
    fn scripts(&self) -> &ScriptCache {
        self
    }
}

/// What a script or a transaction has done so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct NestedProgress {
    /// Whether a script runs now.
    pub is_in_script: bool,
    /// Whether a write command has begun.
    pub has_written: bool,
    /// Bytes by which entries, undo logs, changes and events have grown.
    pub grown_bytes: i64,
}

/// A message that a transaction or a script publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PubSubMessage {
    /// Whether the channel is a sharded one.
    pub kind: ChannelKind,
    /// The channel.
    pub channel: Vec<u8>,
    /// The message that the channel's subscribers get.
    pub text: Vec<u8>,
}

/// The state of a running script or transaction.
pub(crate) struct NestedState<'a> {
    pub(crate) dispatcher: &'a dyn Dispatcher,
    pub(crate) supervisor: &'a dyn Supervisor,
    pub(crate) progress: NestedProgress,
    /// Why it will be rolled back. Kept here because a script can catch an error.
    abort: Option<Error>,
    /// The first [restriction](Error::is_restriction) that a command has met.
    pub(super) restriction: Option<Error>,
    /// Whether a message has been published.
    pub(crate) has_published: bool,
    /// The error that each write command gets instead of running.
    pub(crate) write_refusal: Option<Error>,
    /// Whether the running script may write to other slots on a full node. A full Redis would let it go on after its first write.
    pub(crate) ignores_oom: bool,
    /// The keys that an interactive transaction may have changed.
    pub(crate) written_keys: BTreeSet<Vec<u8>>,
    /// For a step of an interactive transaction, the time of its workspace in each locked slot.
    pub(super) workspace_times: Vec<annulet_store::UnixMillis>,
}

impl NestedState<'_> {
    /// Aborts the script or the transaction: no further command runs, and it ends with the first such error.
    pub(crate) fn abort(&mut self, error: Error) -> Error {
        self.abort.get_or_insert(error).clone()
    }

    /// Takes the error of a command, and keeps it if it is the first [restriction](Error::is_restriction).
    pub(crate) fn note_error(&mut self, error: &Error) {
        if error.is_restriction() && self.restriction.is_none() {
            self.restriction = Some(error.clone());
        }
    }

    /// Aborts a script or a transaction that has met a restriction and has also written or published, in either order. One that only
    /// reads may catch the error. Returns the error that has aborted it, if there is one.
    pub(crate) fn check_restriction(&mut self) -> Outcome {
        if (self.progress.has_written || self.has_published)
            && let Some(error) = self.restriction.take()
        {
            self.abort(error);
        }
        self.check_not_aborted()
    }

    /// Returns an error if the script or the transaction has to end now.
    pub(crate) fn check(&mut self) -> Outcome {
        self.check_not_aborted()?;
        self.supervisor.check(self.progress).map_err(|error| self.abort(error))
    }

    /// Returns the error that has aborted the script or the transaction, if there is one.
    pub(crate) fn check_not_aborted(&self) -> Outcome {
        self.abort.clone().map_or(Ok(()), Err)
    }

    /// Returns whether commands that need memory are refused: the node is full, and nothing has been written yet. As in Redis,
    /// the first write admits all that follow.
    pub(crate) fn is_out_of_memory(&self) -> bool {
        !self.progress.has_written && self.supervisor.is_out_of_memory()
    }
}

impl<'a> Context<'a> {
    /// Runs a script or a transaction. If `run` fails, its writes and keyspace events are rolled back. An error that a script
    /// raises is no such failure but its reply, so its writes stay, as in Redis.
    pub fn atomically(
        &mut self,
        dispatcher: &dyn Dispatcher,
        supervisor: &dyn Supervisor,
        run: impl FnOnce(&mut Context<'_>) -> Outcome,
    ) -> Outcome {
        self.nest(dispatcher, supervisor, None, run)
    }

    /// Runs commands like [`atomically`](Self::atomically), but always rolls them back. `trial` gets what they would have done.
    ///
    /// # Errors
    /// The error of `run`.
    pub fn on_trial(
        &mut self,
        dispatcher: &dyn Dispatcher,
        supervisor: &dyn Supervisor,
        trial: &mut Trial,
        run: impl FnOnce(&mut Context<'_>) -> Outcome,
    ) -> Outcome {
        self.nest(dispatcher, supervisor, Some(trial), run)
    }

    fn nest(
        &mut self,
        dispatcher: &dyn Dispatcher,
        supervisor: &dyn Supervisor,
        mut trial: Option<&mut Trial>,
        run: impl FnOnce(&mut Context<'_>) -> Outcome,
    ) -> Outcome {
        let state = NestedState {
            dispatcher,
            supervisor,
            progress: NestedProgress::default(),
            abort: None,
            restriction: None,
            has_published: false,
            write_refusal: supervisor.write_refusal(&self.locked),
            ignores_oom: false,
            written_keys: BTreeSet::new(),
            workspace_times: Vec::new(),
        };
        let earlier = self.events.as_ref().map(|events| (events.list.len(), events.changes.len()));
        let mut nested = Context {
            locked: self.locked.iter_mut().map(Entries::reborrow).collect(),
            events: self.events.take().into(),
            load_state: self.load_state.take().into(),
            nested: Some(Box::new(state)).into(),
            ..*self
        };
        nested.locked.iter_mut().for_each(if trial.is_some() {
            Entries::begin_trial
        } else {
            Entries::begin_undo
        });
        let outcome = match trial.as_deref_mut().filter(|it| !it.workspaces.is_empty()) {
            Some(trial) => nested.in_workspaces(trial, run),
            None => run(&mut nested),
        };
        nested.retain_unwritten_loads();
        (self.events, self.load_state) = (nested.events, nested.load_state);
        if outcome.is_ok() {
            (self.hits, self.misses) = (nested.hits, nested.misses);
        }
        if outcome.is_ok() && trial.is_none() {
            nested.locked.iter_mut().for_each(Entries::commit);
            return outcome;
        }
        let mut undone = Vec::new();
        if let (Some(events), Some((list_len, changes_len))) = (&mut *self.events, earlier) {
            undone = events.list.split_off(list_len);
            events.changes.truncate(changes_len);
            events.has_flushed = false;
        }
        let slots = nested.locked.iter_mut();
        match trial {
            None => slots.for_each(|entries| entries.rollback(self.now)),
            Some(trial) => {
                trial.effects = slots.map(|entries| entries.end_trial(self.now)).collect();
                trial.events = undone;
                // The rollback has restored the stubs.
                self.load_state.iter_mut().for_each(|it| it.forget_loaded());
            }
        }
        outcome
    }

    /// Returns whether the running script or transaction has run a write command.
    pub fn has_written(&self) -> bool {
        self.nested.as_deref().is_some_and(|nested| nested.progress.has_written)
    }

    /// Returns the state of the running script or transaction; an error outside of [`atomically`](Self::atomically).
    pub(crate) fn nested(&mut self) -> Result<&mut NestedState<'a>, Error> {
        self.nested
            .as_deref_mut()
            .ok_or_else(|| Error::other("ERR scripts and transactions cannot run here"))
    }

    /// Returns the text of INFO for the running script.
    pub(crate) fn info(&mut self, args: Args<'_>) -> Result<String, Error> {
        let supervisor = self.nested()?.supervisor;
        supervisor.info(args, self.db, &self.locked)
    }

    /// Returns the reply to WAIT for the running script.
    pub(crate) fn synchronous_replicas(&mut self) -> Result<usize, Error> {
        let supervisor = self.nested()?.supervisor;
        Ok(supervisor.synchronous_replicas(&self.locked))
    }

    /// Runs a write command of a script or a transaction, whose `keys` are in one slot, and notes its growth.
    pub(crate) fn nested_write<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        run: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let longest = keys.max_by_key(|key| key.len());
        let index = longest.map_or(0, |key| self.index(key));
        // For blocked clients each change is kept until the end, with a copy of its key. Its events are counted by `note_events`.
        let keeps_changes = self.locked.get_mut(index).is_some_and(Entries::collects_changes);
        let change_bytes =
            u64::from(keeps_changes) * (RECORD_BYTES + longest.map_or(0, <[u8]>::len)) as u64;
        let bytes = |cx: &Self| {
            let bytes = |it: &Entries<'_>| {
                it.sequence()
                    .wrapping_mul(change_bytes)
                    .wrapping_add(it.entry_bytes() + it.undo_bytes())
            };
            cx.locked.get(index).map_or(0, bytes)
        };
        let before = bytes(self);
        let hits = self.hits;
        let misses = self.misses;
        let outcome = run(self);
        // As in Redis, only the lookups of reads count.
        (self.hits, self.misses) = (hits, misses);
        let grown_bytes = bytes(self).wrapping_sub(before) as i64;
        let progress = &mut self.nested()?.progress;
        progress.has_written = true;
        progress.grown_bytes += grown_bytes;
        outcome
    }

    /// Adds the keyspace events of a command of a script or a transaction, which take memory until the commit.
    pub(crate) fn note_events(&mut self, spec: &Spec, args: Args<'_>) {
        let before = self.events.as_ref().map_or(0, |events| events.list.len());
        self.add_events(spec, args);
        if let (Some(events), Some(nested)) = (&*self.events, &mut *self.nested) {
            let bytes: usize =
                events.list[before..].iter().map(|it| RECORD_BYTES + it.key.len()).sum();
            nested.progress.grown_bytes += bytes as i64;
        }
    }
}
