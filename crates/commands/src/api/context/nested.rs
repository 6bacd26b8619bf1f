//! What scripts and transactions have besides their slots: limits, since they keep the slots locked whatever they call, and
//! what is done with their commands at the end.

use annulet_catalogue::Flags;
use annulet_resp::Error;
use annulet_store::Entries;

use super::Context;
use crate::api::dispatcher::Dispatcher;
use crate::api::script_cache::ScriptCache;
use crate::api::spec::{ChannelKind, Outcome, Spec};

/// Short commands of a script or a transaction between two looks at the clock, which cost as much as such a command.
const SHORT_COMMANDS_PER_LOOK: u32 = 16;
/// Most bytes of messages that a script or a transaction publishes.
const MESSAGES_BYTES_MAX: usize = 64 * 1024 * 1024;

#[derive(Default)]
pub(super) struct NestedState<'a> {
    dispatcher: Option<&'a dyn Dispatcher>,
    scripts: Option<&'a ScriptCache>,
    /// Whether a write command has begun.
    has_written: bool,
    /// The time that TIME returns, in microseconds since the epoch; 0 if it was not set.
    now_micros: u64,
    allowance: Option<ExecutionLimits>,
    /// Number of short commands that have run.
    short: u32,
    messages: Vec<PubSubMessage>,
    receivers: Option<&'a dyn ReceiverCounter>,
    /// Length of the messages in bytes.
    messages_bytes: usize,
    calls: Vec<NestedCallStats>,
}

/// How long a script or a transaction may compute, and how much memory it may take.
#[derive(Clone, Copy, Debug)]
pub struct ExecutionLimits {
    /// Whether the node was above its memory limit at the start, and could evict nothing.
    pub is_out_of_memory: bool,
    /// The memory of the entries of its slots, in bytes, above which it is stopped so that the node stays alive.
    pub entry_bytes_max: u64,
    /// Returns the time for which this thread has computed, in microseconds.
    pub clock: fn() -> u64,
    /// The time on that clock at which the script or the transaction began.
    pub began_micros: u64,
    /// How long it may compute until no further command runs.
    pub micros_max: u64,
    /// Returns 64 random bits.
    pub random: fn() -> u64,
}

/// The calls of one command within a transaction or a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NestedCallStats {
    /// The command's [number](crate::number).
    pub number: usize,
    /// How often the command was called.
    pub count: u64,
    /// How often the command failed with which code.
    pub errors: Vec<(String, u64)>,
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

/// Knows the subscribers of the cluster.
pub trait ReceiverCounter {
    /// Returns the number of subscriptions that would get the message now.
    fn receivers(&self, message: &PubSubMessage) -> u64;
}

impl<'a> Context<'a> {
    /// Limits a script or a transaction. `now_micros` is the time that TIME returns, in microseconds since the epoch.
    pub fn limit(&mut self, allowance: ExecutionLimits, now_micros: u64) {
        let nested = self.nested();
        (nested.allowance, nested.now_micros) = (Some(allowance), now_micros);
    }

    /// Provides what scripts and transactions need to run other commands. Without it they are refused.
    pub fn enable_nested_calls(
        &mut self,
        dispatcher: &'a dyn Dispatcher,
        scripts: &'a ScriptCache,
    ) {
        let nested = self.nested();
        (nested.dispatcher, nested.scripts) = (Some(dispatcher), Some(scripts));
    }

    /// Returns the command table.
    pub(crate) fn dispatcher(&mut self) -> Result<&'a dyn Dispatcher, Error> {
        self.nested().dispatcher.ok_or_else(not_enabled)
    }

    /// Returns the script cache of the node.
    pub(crate) fn scripts(&mut self) -> Result<&'a ScriptCache, Error> {
        self.nested().scripts.ok_or_else(not_enabled)
    }

    fn nested(&mut self) -> &mut NestedState<'a> {
        self.nested.get_or_insert_default()
    }

    fn allowance(&self) -> Option<ExecutionLimits> {
        self.nested.as_ref()?.allowance
    }

    /// Returns what TIME in a script returns, in microseconds since the epoch.
    pub(crate) fn now_micros(&self) -> u64 {
        let now_micros = self.nested.as_ref().map_or(0, |nested| nested.now_micros);
        now_micros.max(self.now.0.saturating_mul(1000))
    }

    /// Returns the memory of the entries of all locked slots, in bytes.
    pub fn entry_bytes(&self) -> u64 {
        self.locked.iter().map(Entries::entry_bytes).sum()
    }

    /// Returns a seed for the random numbers of a script.
    pub(crate) fn random_seed(&self) -> u64 {
        self.allowance().map_or(self.now.0, |it| (it.random)())
    }

    /// Returns whether the time of the script or the transaction is over.
    pub(crate) fn is_time_over(&self) -> bool {
        self.allowance().is_some_and(|it| self.computed_micros() > it.micros_max)
    }

    /// Returns for how long the script or the transaction has computed, in microseconds; 0 if that is not measured.
    pub(crate) fn computed_micros(&self) -> u64 {
        self.allowance().map_or(0, |it| (it.clock)().saturating_sub(it.began_micros))
    }

    /// Returns whether the script or the transaction has time for one more command.
    pub(crate) fn has_time_for(&mut self, spec: &Spec) -> bool {
        let nested = self.nested();
        nested.short = nested.short.wrapping_add(spec.is_short().into());
        let looks = !spec.is_short() || nested.short.is_multiple_of(SHORT_COMMANDS_PER_LOOK);
        !looks || !self.is_time_over()
    }

    /// Returns whether commands that need memory are refused: the node is full, and nothing has been written yet. After
    /// its first write a script or a transaction is admitted, since a refusal would leave it half applied.
    pub(crate) fn is_out_of_memory(&mut self) -> bool {
        !self.nested().has_written && self.allowance().is_some_and(|it| it.is_out_of_memory)
    }

    /// Must be called before each write command of a script or a transaction.
    ///
    /// # Errors
    /// When the command needs memory, and the earlier ones have exceeded [`ExecutionLimits::entry_bytes_max`].
    pub(crate) fn begin_write(&mut self, spec: &Spec) -> Outcome {
        self.nested().has_written = true;
        let is_exceeded = |it: ExecutionLimits| self.entry_bytes() > it.entry_bytes_max;
        if spec.flags.contains(Flags::DENY_OOM) && self.allowance().is_some_and(is_exceeded) {
            let text = "OOM the script or transaction has written far beyond 'maxmemory'; its earlier writes stay. Write less at a time";
            return Err(Error::Other(text.to_owned()));
        }
        Ok(())
    }

    /// Sets what counts the receivers for PUBLISH in a script or a transaction. Without it there are none.
    pub fn count_receivers_with(&mut self, counter: &'a dyn ReceiverCounter) {
        self.nested().receivers = Some(counter);
    }

    /// Queues a message, to be published at the end. Returns the number of its receivers.
    ///
    /// # Errors
    /// When the messages take too much memory.
    pub(crate) fn publish(&mut self, message: PubSubMessage) -> Result<u64, Error> {
        let nested = self.nested();
        nested.messages_bytes +=
            size_of::<PubSubMessage>() + message.channel.len() + message.text.len();
        if nested.messages_bytes > MESSAGES_BYTES_MAX {
            let text = format!(
                "ERR a script or a transaction publishes at most {MESSAGES_BYTES_MAX} bytes"
            );
            return Err(Error::Other(text));
        }
        let receivers = nested.receivers.map_or(0, |it| it.receivers(&message));
        nested.messages.push(message);
        Ok(receivers)
    }

    /// Counts a call of the command with this [number](crate::number) within a transaction or a script.
    pub(crate) fn note_call(&mut self, number: usize, outcome: &Outcome) {
        let all = &mut self.nested().calls;
        let place = all.iter().position(|calls| calls.number == number);
        let place = place.unwrap_or_else(|| {
            all.push(NestedCallStats { number, count: 0, errors: Vec::new() });
            all.len() - 1
        });
        let calls = &mut all[place];
        calls.count += 1;
        if let Err(error) = outcome {
            let code = error.code();
            match calls.errors.iter_mut().find(|(known, _)| *known == code) {
                Some((_, count)) => *count += 1,
                None => calls.errors.push((code, 1)),
            }
        }
    }

    /// Takes what the script or the transaction that has run leaves: the messages that are to be published, and the
    /// calls of its commands.
    #[inline]
    pub fn take_nested(&mut self) -> Option<(Vec<PubSubMessage>, Vec<NestedCallStats>)> {
        self.nested.take().map(|nested| (nested.messages, nested.calls))
    }
}

fn not_enabled() -> Error {
    Error::Other("ERR scripts and transactions cannot run here".to_owned())
}
