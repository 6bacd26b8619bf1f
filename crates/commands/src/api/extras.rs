//! The part of a command's row that only few commands need.

use annulet_catalogue::Flags;
use annulet_resp::Args;

use crate::api::events::{EventRule, MissRule};
use crate::api::replay::DeadlineRule;
use crate::api::spec::{KeysRun, Plan};
use crate::util::rdb::CommandArgs;

/// A command's optional rules for key access, spilled values, events and imports. A row that inherits from another row also inherits its extras.
///
/// A row refers to its extras and does not contain them, so that the rows which every request reads stay small.
pub(crate) struct Extras {
    /// Returns what a request does to its key. Every command with [`Flags::VARIABLE`] has this function.
    pub(crate) key_access: Option<fn(Args<'_>) -> Flags>,
    /// Returns whether a request looks at the values of its keys, for a command whose options decide that.
    pub(crate) needs_values: Option<fn(Args<'_>) -> bool>,
    /// Runs a command without keys in a script or a transaction, where there is no session. `None` if it needs the session.
    pub(crate) without_session: Option<KeysRun>,
    /// The events for the keys that the command has changed.
    pub(crate) events: EventRule,
    /// When the command reports a key that does not exist.
    pub(crate) misses: MissRule,
    /// Where the command takes a deadline. An import suspends that deadline.
    pub(crate) deadline: DeadlineRule,
    /// Implements [`Spec::adapt_replicated`](crate::Spec::adapt_replicated) for a command that cannot run as Redis replicates it.
    pub(crate) adapt_replicated: Option<fn(&mut CommandArgs<'_>)>,
    /// Runs the command with keys of several slots. Without it, the command is split, or its sources are fetched to one slot.
    pub(crate) plan: Option<Plan>,
    /// What the command needs of sources in other slots.
    pub(crate) sources: SourceRule,
}

/// What a command such as SUNIONSTORE needs of its sources in other slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceRule {
    /// The command needs the whole values, as SUNION does.
    Whole,
    /// The result has only members that are in every source, as in SINTER.
    Intersection,
    /// The result has only members of the first source, as in SDIFF.
    Difference,
    /// The command replaces its destination with a sorted set that depends on one source only, and replies with the size of that
    /// set, as ZRANGESTORE does.
    Selection,
}

impl Extras {
    /// The extras of a command that has none.
    pub(crate) const NONE: Self = Self {
        key_access: None,
        needs_values: None,
        without_session: None,
        events: EventRule::LikeCommand,
        misses: MissRule::UnlessWrite,
        deadline: DeadlineRule::None,
        adapt_replicated: None,
        plan: None,
        sources: SourceRule::Whole,
    };
}
