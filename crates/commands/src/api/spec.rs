//! A row of the command table: how a command is called, which keys it touches, and what runs it.

use annulet_catalogue::{Flags, Keys};
use annulet_resp::{Args, Error, OwnedArgs, Reply};
use annulet_store::Db;

use crate::api::blocking::WakeCondition;
use crate::api::context::{Context, SlotContext};
use crate::api::extras::Extras;
use crate::api::group::Group;
use crate::api::node_command::NodeCommand;
use crate::api::partial_result::PartialResult;
use crate::api::session::SessionContext;
use crate::util::glob::Glob;

/// The description of one command. Routing, arity checks, `COMMAND` and the documentation read it.
#[derive(Clone, Copy)]
pub struct Spec {
    /// Lower case; a subcommand is called `container|subcommand`.
    pub name: &'static str,
    /// One sentence for `COMMAND DOCS` and `HELP`.
    pub summary: &'static str,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// The group of the command in Redis's documentation.
    pub group: Group,
    /// How many arguments the command takes, its name included.
    pub arity: Arity,
    /// Where the command's keys are.
    pub keys: Keys,
    /// What the command does and when it may run.
    pub flags: Flags,
    /// The function that runs the command, by what it needs.
    pub run: Run,
    /// What sets the command apart from most others.
    pub(crate) extras: &'static Extras,
}

/// The result of a command. After an error the caller drops the written reply and answers the error.
pub type Outcome = Result<(), Error>;

/// Runs a command without keys, on the node to which the client is connected.
pub type SessionRun = fn(&mut SessionContext<'_>, Args<'_>, &mut Reply<'_>) -> Outcome;

/// Runs a command while the slots of its keys are locked.
pub type KeysRun = fn(&mut Context<'_>, Args<'_>, &mut Reply<'_>) -> Outcome;

/// Runs a command of an interactive transaction through [calls](Context::call_owners) that each stay within one slot.
pub(crate) type Plan = fn(&mut Context<'_>, &Spec, Args<'_>, &mut Reply<'_>) -> Outcome;

/// Runs a command on a part of one slot, no longer than other commands, and adds to the result. Returns where the next call on
/// the slot continues, which is not 0, or `None` at the end of the slot. The slot is unlocked between calls.
pub type SlotRun = fn(&mut SlotContext<'_>, Args<'_>, &mut PartialResult) -> Option<u64>;

/// Checks the arguments of a command before it runs; returns its pattern, if it has one, with which the DataNode compares
/// candidates (see [`PartialResult::compare`]).
pub type SlotsCheck = for<'a> fn(Args<'a>) -> Result<Option<Glob<'a>>, Error>;

/// The slots that a command on the whole cluster has to lock. For the other slots the DataNode reads its key counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotSelection {
    /// Every slot.
    All,
    /// The slots that have keys of the database.
    Occupied,
    /// No slot, because the command only adds the number of keys to [`PartialResult::count`].
    CountOnly,
    /// One slot, chosen at random in proportion to its keys. If that slot yields no item, the other slots follow.
    Random,
}

/// How to run a command, by what it needs.
#[derive(Clone, Copy)]
pub enum Run {
    /// No keys; runs on the node to which the client is connected.
    Session(SessionRun),
    /// Runs like `Session`, but the DataNode adds steps of its own before or after the function, or replaces the function.
    Node(NodeCommand, SessionRun),
    /// Runs on the slot of its keys. With keys of several slots, it runs as an interactive transaction, unless one node can
    /// change them all at once.
    Keys(KeysRun),
    /// Keys in any slots. The caller may split the command by owner (each key with the arguments up to the next one), run each
    /// part, and merge the replies. On one slot it runs like `Keys`.
    Split {
        /// Runs one part.
        run: KeysRun,
        /// How to merge the replies of the parts.
        merge: MergePolicy,
    },
    /// Runs once per slot of the whole cluster.
    Slots {
        /// Checks the arguments before anything runs.
        check: SlotsCheck,
        /// The slots on which `slot` has to run.
        selection: SlotSelection,
        /// Runs the command on one slot, part by part.
        slot: SlotRun,
        /// Writes the reply from the results of all slots. `None`: the reply is an array of all items, which the DataNode may
        /// send part by part.
        finish: Option<fn(&PartialResult, Args<'_>, &mut Reply<'_>)>,
    },
    /// Runs like `Keys`. After a null reply the client waits, if it has given a timeout.
    Blocking(BlockingSpec),
    /// Run by the DataNode, which keeps the queue of a transaction.
    Transaction(Transaction),
    /// Run by the DataNode, which knows the subscribers.
    PubSub(PubSub),
    /// Visits the slots in ascending order, some with each call: see [`ScanArgs`](crate::ScanArgs).
    Scan,
}

/// A command that may wait for an element in one of its keys.
#[derive(Clone, Copy)]
pub struct BlockingSpec {
    /// Runs the command without waiting.
    pub run: KeysRun,
    /// The timeout in milliseconds: 0 for none, `None` if the command does not wait.
    pub timeout: fn(Args<'_>) -> Result<Option<u64>, Error>,
    /// Replaces arguments that depend on the time of the request, such as the `$` of XREAD, before the command waits.
    pub pin: Option<fn(&mut Context<'_>, Args<'_>) -> OwnedArgs>,
    /// What the command waits for.
    pub awaits: WakeCondition,
}

/// What a command does with channels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PubSub {
    /// Subscribes to channels.
    Subscribe(ChannelKind),
    /// Unsubscribes from channels.
    Unsubscribe(ChannelKind),
    /// Publishes a message.
    Publish(ChannelKind),
    /// Lists channels that have subscribers.
    Channels(ChannelKind),
    /// Counts the subscribers of channels.
    Count(ChannelKind),
    /// Counts the subscribed patterns.
    Patterns,
}

/// The kind of a subscription.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ChannelKind {
    /// A channel by its name.
    Named,
    /// All channels whose names match a pattern.
    Pattern,
    /// A sharded channel by its name. Sharded channels are separate from the others.
    Sharded,
    /// The lines of MONITOR. No command of pub/sub has this kind, so none can read or publish them.
    Monitor,
    /// The changes of all keys with a prefix, for CLIENT TRACKING. Internal, like [`Self::Monitor`].
    Tracking,
    /// The invalidations that are redirected to one client. Internal, like [`Self::Monitor`].
    Redirect,
}

/// The commands that control a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transaction {
    /// MULTI: starts to queue commands.
    Multi,
    /// EXEC: runs the queued commands.
    Exec,
    /// DISCARD: drops the queued commands.
    Discard,
    /// WATCH: the next EXEC runs only if the given keys have not changed.
    Watch,
    /// UNWATCH: stops watching all keys.
    Unwatch,
}

/// How many arguments a command takes, its name included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arity {
    /// Exactly this number of arguments.
    Exactly(u8),
    /// At least this number of arguments.
    AtLeast(u8),
    /// At least this number of arguments, with pairs after the name.
    Pairs(u8),
}

impl Arity {
    /// Returns whether a request may have `args_len` arguments, its name included.
    pub const fn accepts(self, args_len: usize) -> bool {
        match self {
            Self::Exactly(count) => args_len == count as usize,
            Self::AtLeast(min) => args_len >= min as usize,
            Self::Pairs(min) => args_len >= min as usize && args_len % 2 == 1,
        }
    }

    /// Returns the arity as Redis shows it: negative when there may be more arguments.
    pub const fn as_redis(self) -> i64 {
        match self {
            Self::Exactly(count) => count as i64,
            Self::AtLeast(min) | Self::Pairs(min) => -(min as i64),
        }
    }
}

impl Spec {
    /// Returns whether the command may change keys.
    #[inline]
    pub const fn is_write(&self) -> bool {
        self.flags.contains(Flags::WRITE) || self.is_script() && !self.flags.contains(Flags::READ)
    }

    /// Returns whether identical requests that are forwarded together may run once, and all get that reply. This holds for
    /// GET, HGETALL and most other reads of named keys. It does not hold for SRANDMEMBER or for scripts.
    #[inline]
    pub const fn is_coalescable(&self) -> bool {
        self.flags.contains(Flags::READ)
            && !self.flags.contains(Flags::NO_COALESCING)
            && !self.runs_other_commands()
            && !matches!(self.keys, Keys::None)
    }

    /// Returns whether the command's reply depends only on the value of its one key, so that a near cache may keep the reply. Reads of
    /// hashes count, although they depend on the time too if a field has a deadline.
    #[inline]
    pub const fn is_near_cacheable(&self) -> bool {
        self.is_coalescable()
            && self.keys.is_single()
            && matches!(
                self.group,
                Group::String
                    | Group::Bitmap
                    | Group::Hash
                    | Group::List
                    | Group::Set
                    | Group::SortedSet
                    | Group::Geo
            )
    }

    /// Returns whether the command may change keys or publish a message.
    pub const fn has_effects(&self) -> bool {
        self.is_write()
            || self.flags.contains(Flags::MAY_REPLICATE)
            || matches!(self.run, Run::PubSub(PubSub::Publish(_)))
    }

    /// Returns whether the command runs a script.
    #[inline]
    pub const fn is_script(&self) -> bool {
        matches!(self.group, Group::Scripting) && !matches!(self.keys, Keys::None)
    }

    /// Returns whether the command's time depends only on the length of its arguments: it is fast, or sets one key. RESTORE is
    /// not short, since what it decodes may be compressed.
    #[inline]
    pub const fn is_short(&self) -> bool {
        let sets = self.flags.contains(Flags::OVERWRITE) || self.flags.contains(Flags::VARIABLE);
        let sets = sets && !self.flags.contains(Flags::DANGEROUS);
        self.flags.contains(Flags::FAST) || (sets && self.keys.is_single())
    }

    /// Returns the part of the name after the bar: `list` of `client|list`; empty for a command that is no subcommand.
    pub(crate) fn subcommand_name(&self) -> &'static str {
        self.name.split_once('|').map_or("", |(_, name)| name)
    }

    /// Returns whether the command only reads the values of its keys, and takes longer for larger ones.
    pub const fn reads_whole_values(&self) -> bool {
        let has_more =
            self.flags.contains(Flags::MAY_REPLICATE) || self.flags.contains(Flags::SORTS);
        self.flags.contains(Flags::READ.and(Flags::ACCESS))
            && !self.is_short()
            && !has_more
            && !matches!(self.group, Group::Scripting)
    }

    /// Returns whether the command is a script or a transaction, if it has keys.
    #[inline]
    pub const fn runs_other_commands(&self) -> bool {
        matches!(self.group, Group::Scripting | Group::Transactions)
    }

    /// Returns whether the command may remove data that is then only in its reply, or wait for such data. Scripts and
    /// transactions may.
    #[inline]
    pub const fn may_pop(&self) -> bool {
        self.flags.contains(Flags::ACCESS.and(Flags::DELETE))
            || self.flags.contains(Flags::BLOCKING)
            || self.runs_other_commands()
    }

    /// Returns whether [`run`](crate::run) runs the command in `db`. An unsharded database is one slot, so KEYS and the like are atomic
    /// there.
    pub fn runs_on_locked_slots(&self, db: Db) -> bool {
        match self.run {
            Run::Keys(_) | Run::Split { .. } | Run::Blocking(_) => true,
            Run::Slots { .. } => db.is_unsharded() && !self.flags.contains(Flags::ALL_DATABASES),
            Run::Session(_) | Run::Node(..) | Run::Scan | Run::Transaction(_) | Run::PubSub(_) => {
                false
            }
        }
    }

    /// Returns whether a request may use keys that are none of its [key arguments](Self::keys): by a pattern, or in another database.
    pub fn may_name_other_keys(&self, args: Args<'_>) -> bool {
        self.flags.intersects(Flags::MOVES_TO_DATABASE.and(Flags::SORTS))
            // Only the option DB makes COPY this long.
            || self.flags.contains(Flags::COPIES_TO_DATABASE) && args.len() > 4
    }

    /// Returns whether a request cannot be sent as it is to the owner of one slot, because it may use keys outside that slot.
    pub fn needs_plan(&self, args: Args<'_>, db: Db) -> bool {
        let mut slots = self.keys.positions(args).map(|at| db.slot_of(args.at(at)));
        self.may_name_other_keys(args)
            || matches!(self.run, Run::Slots { .. } | Run::Scan)
            || slots.len() > 1 && slots.next().is_some_and(|first| slots.any(|it| it != first))
    }

    /// Returns which command this is, if its row has [`Run::Node`].
    pub const fn node_command(&self) -> Option<NodeCommand> {
        match self.run {
            Run::Node(command, _) => Some(command),
            _ => None,
        }
    }

    /// Returns whether the command is FLUSHDB or FLUSHALL.
    pub fn is_flush(&self) -> bool {
        self.flags.contains(Flags::FLUSH)
    }

    /// Returns whether the command takes its first key, or an element of it, to another key.
    pub fn is_move(&self) -> bool {
        use super::events::EventRule::{ListMove, Move, Rename, SetMove};
        matches!(self.extras.events, Rename | Move | ListMove | SetMove)
    }

    /// Returns whether a batch of parsed requests must end after this one.
    pub const fn ends_batch(&self) -> bool {
        self.flags.contains(Flags::ENDS_BATCH)
    }

    /// Refuses a request with the wrong number of arguments; `args_len` counts the name.
    pub fn check_arity(&self, args_len: usize) -> Outcome {
        if self.arity.accepts(args_len) { Ok(()) } else { Err(self.wrong_arity()) }
    }

    /// Returns the error for a request with the wrong number of arguments.
    pub const fn wrong_arity(&self) -> Error {
        Error::WrongArity { command: self.name }
    }

    /// Returns the access categories of the command in Redis's order, without the `@`.
    pub fn categories(&self) -> impl Iterator<Item = &'static str> + Clone {
        self.memberships().into_iter().filter(|(belongs, _)| *belongs).map(|(_, name)| name)
    }

    /// Returns all access categories, each with whether the command belongs to it.
    pub(crate) fn memberships(&self) -> [(bool, &'static str); 21] {
        let has = |flag| self.flags.contains(flag);
        // A container is in no category of a group; its subcommands are.
        // Groups that are not named here have categories that are flags of the single command.
        let is_in = |group| self.group == group && !has(Flags::CONTAINER);
        let sorts = has(Flags::SORTS);
        [
            (has(Flags::KEYSPACE), "keyspace"),
            (has(Flags::READ) && self.group != Group::Scripting, "read"),
            (has(Flags::WRITE), "write"),
            (sorts || is_in(Group::Set), "set"),
            (sorts || is_in(Group::SortedSet), "sortedset"),
            (sorts || is_in(Group::List), "list"),
            (is_in(Group::Hash), "hash"),
            (is_in(Group::String), "string"),
            (is_in(Group::Bitmap), "bitmap"),
            (is_in(Group::HyperLogLog), "hyperloglog"),
            (is_in(Group::Geo), "geo"),
            (is_in(Group::Stream), "stream"),
            (has(Flags::PUBSUB), "pubsub"),
            (has(Flags::ADMIN) || has(Flags::CALLED_ADMIN), "admin"),
            (has(Flags::FAST), "fast"),
            (!has(Flags::FAST), "slow"),
            (has(Flags::BLOCKING), "blocking"),
            (has(Flags::DANGEROUS) || has(Flags::ADMIN), "dangerous"),
            (has(Flags::CONNECTION), "connection"),
            (is_in(Group::Transactions), "transaction"),
            (is_in(Group::Scripting), "scripting"),
        ]
    }
}

/// How the replies of the parts of a command become one reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MergePolicy {
    /// Integers that are added.
    Sum,
    /// `+OK` when every part said so.
    Ok,
    /// Arrays with one element per key, put together in the order of the request's keys.
    Values,
}
