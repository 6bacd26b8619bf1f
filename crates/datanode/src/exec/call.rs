//! A command on keys, as the unit of execution runs it.

use annulet_commands::{BlockingSpec, EventClass, Flags, Group, Keys, KeysRun, Run, Spec, TABLE};
use annulet_resp::Args;
use annulet_ring::Slot;
use smallvec::SmallVec;

use crate::state::node::Node;

/// A command of any kind that works on keys.
#[derive(Clone, Copy)]
pub(crate) struct KeysCommand {
    pub(super) run: KeysRun,
    pub(crate) write: bool,
    /// The command may need more memory: a full node has to [admit](Self::admitted) it.
    pub(crate) grows: bool,
    /// Whether the script or transaction runs although the node is full, and has to refuse its own commands.
    pub(super) is_out_of_memory: bool,
    /// Whether the command may take long even if it has few arguments. Then the time for which it locks its slots is measured.
    pub(crate) is_measured: bool,
    /// The command may run on copies of the values of its keys.
    pub(crate) reads_whole_values: bool,
    /// Whether it runs other commands: a script or a transaction.
    pub(super) runs_others: bool,
    /// Whether it ends before it has changed anything if it would take long.
    pub(super) may_be_put_off: bool,
    /// The command's index in the table of commands.
    pub(crate) number: usize,
    /// The connection that has sent the command; 0: another node.
    pub(crate) client: u64,
}

impl KeysCommand {
    /// `None` when the command does not work on the keys among its arguments.
    pub(crate) fn of(spec: &Spec) -> Option<Self> {
        match spec.run {
            Run::Keys(run) | Run::Split { run, .. } | Run::Blocking(BlockingSpec { run, .. }) => {
                let is_measured = !spec.is_short();
                let number = annulet_commands::number(spec);
                let may_wait = matches!(spec.run, Run::Blocking(_));
                let runs_others = matches!(spec.group, Group::Scripting | Group::Transactions);
                Some(Self {
                    run,
                    write: spec.is_write(),
                    grows: runs_others || spec.flags.contains(Flags::DENY_OOM),
                    is_out_of_memory: false,
                    is_measured,
                    reads_whole_values: !may_wait && spec.reads_whole_values(),
                    runs_others,
                    may_be_put_off: runs_others || matches!(spec.run, Run::Keys(_)),
                    number,
                    client: 0,
                })
            }
            Run::Session(_)
            | Run::Slots { .. }
            | Run::Scan
            | Run::Transaction(_)
            | Run::PubSub(_) => None,
        }
    }

    /// Returns the command with the number of the connection that has sent it.
    pub(crate) fn sent_by(self, client: u64) -> Self {
        Self { client, ..self }
    }

    /// Returns whether the command may publish messages or events, and has to wait because a queue for them is full.
    #[inline]
    pub(crate) fn is_throttled(self, node: &Node) -> bool {
        let events = &node.key_events;
        let has_events =
            || events.is_on() && (self.write || events.classes().contains(EventClass::Miss));
        node.channels.is_full() && (self.runs_others || has_events())
    }

    /// Returns the command for a thread on which it may take long.
    pub(crate) fn at_any_length(self) -> Self {
        Self { may_be_put_off: false, ..self }
    }

    /// Returns whether the command takes long because it has very many arguments.
    #[cold]
    pub(crate) fn has_many(self, args: Args<'_>) -> bool {
        let spec = TABLE[self.number];
        self.may_be_put_off && spec.keys.is_single() && spec.is_slow_with(args.len())
    }

    /// Returns whether the command occupies its slots if it takes long: what it changes depends on what its keys hold. Others run on
    /// copies.
    pub(crate) fn occupies(self) -> bool {
        let overwrites = || match TABLE[self.number].keys {
            Keys::Into(_) | Keys::IntoCounted | Keys::Radius(_) | Keys::Sort { .. } => true,
            _ => TABLE[self.number].flags.contains(Flags::OVERWRITE),
        };
        // The patterns of SORT name keys that a snapshot of its arguments lacks.
        let sorts = TABLE[self.number].flags.contains(Flags::SORTS);
        sorts || self.runs_others || self.write && !overwrites()
    }

    /// Returns which of its keys the command stores its result in, if it stores one: the first, and for GEORADIUS and SORT the last.
    pub(crate) fn stored_key(self, args: Args<'_>) -> Option<usize> {
        let keys = TABLE[self.number].keys;
        match keys {
            _ if !self.write => None,
            Keys::Radius(_) | Keys::Sort { .. } => {
                Some(keys.positions(args).count()).filter(|count| *count > 1).map(|count| count - 1)
            }
            _ => Some(0),
        }
    }

    /// Returns the command as it runs after eviction, or `None` if it is refused with `-OOM`. `has_room` says whether the node is
    /// below its limit now. Scripts and transactions decide themselves, before their first write.
    pub(crate) fn admitted(self, has_room: bool) -> Option<Self> {
        let command = Self { grows: false, is_out_of_memory: !has_room, ..self };
        (has_room || self.runs_others).then_some(command)
    }
}

/// Slots of a command, in ascending order without duplicates.
pub(crate) type Slots = SmallVec<[Slot; 2]>;
