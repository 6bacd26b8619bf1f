//! What `annulet import` has to know in order to run the commands that Redis and Valkey send to their replicas.

use annulet_catalogue::{Flags, Keys};
use annulet_resp::parse_integer;

use crate::api::expiry::ExpiryFormat;
use crate::api::group::Group;
use crate::api::spec::Spec;
use crate::api::value_condition::ValueCondition;
use crate::util::rdb::CommandArgs;

/// Where a command takes a deadline or a time to live.
#[derive(Clone, Copy)]
pub(crate) enum DeadlineRule {
    /// The command takes none.
    None,
    /// The argument after the key, as in EXPIRE.
    AfterKey(ExpiryFormat),
    /// The argument after the key, in milliseconds. 0 means no deadline, as in RESTORE.
    AfterKeyUnlessZero,
    /// The value of EX, PX, EXAT or PXAT. The options begin at this position.
    OptionFrom(usize),
    /// The value of EX, PX, EXAT or PXAT. The options follow a count and that many pairs, as in MSETEX.
    OptionAfterPairs,
}

/// The argument of a request that has a deadline or a time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadlineArgument {
    /// The index of the argument.
    pub position: usize,
    /// Its unit in milliseconds: 1 or 1000.
    pub unit_ms: i64,
    /// Whether it applies to fields of a hash, and not to keys.
    pub is_for_fields: bool,
}

impl Spec {
    /// Returns the argument with which a request sets a deadline, if it does. The request may end before that argument.
    pub fn deadline_argument(&self, words: &CommandArgs<'_>) -> Option<DeadlineArgument> {
        let (position, format) = match self.extras.deadline {
            DeadlineRule::None => return None,
            DeadlineRule::AfterKey(format) => (2, format),
            DeadlineRule::AfterKeyUnlessZero if **words.get(2)? == *b"0" => return None,
            DeadlineRule::AfterKeyUnlessZero => (2, ExpiryFormat::InMillis),
            DeadlineRule::OptionFrom(first) => deadline_option(words, first)?,
            DeadlineRule::OptionAfterPairs => deadline_option(words, end_of_list(words, 1, 2)?)?,
        };
        let unit_ms = match format {
            ExpiryFormat::InSeconds | ExpiryFormat::AtSeconds => 1000,
            ExpiryFormat::InMillis | ExpiryFormat::AtMillis => 1,
        };
        Some(DeadlineArgument { position, unit_ms, is_for_fields: self.group == Group::Hash })
    }

    /// Turns a command that a source has sent to its replicas into a request that has the same effect here.
    pub fn adapt_replicated(&self, words: &mut CommandArgs<'_>) {
        if let Some(adapt) = self.extras.adapt_replicated {
            adapt(words);
        }
    }

    /// Returns whether all arguments are keys that the command deletes, as with DEL.
    pub fn only_deletes_keys(&self) -> bool {
        self.only_deletes() && matches!(self.keys, Keys::Every { first: 1, step: 1 })
    }

    /// Returns whether a source may send the command by itself, because a key or a field has expired or was evicted.
    pub fn may_stem_from_expiry(&self) -> bool {
        self.only_deletes_keys() || self.only_deletes() && self.group == Group::Hash
    }

    fn only_deletes(&self) -> bool {
        self.flags.contains(Flags::DELETE) && !self.flags.contains(Flags::ACCESS)
    }
}

/// Returns the position and the format of the value of the last option that sets a deadline, which is the one that counts.
fn deadline_option(words: &CommandArgs<'_>, mut at: usize) -> Option<(usize, ExpiryFormat)> {
    let mut found = None;
    while let Some(option) = words.get(at).filter(|it| !it.eq_ignore_ascii_case(b"fields")) {
        found = ExpiryFormat::from_option(option).map(|format| (at + 1, format)).or(found);
        // The operand of an option such as IFEQ may look like an option.
        at += 1 + usize::from(ValueCondition::from_option(option).is_some());
    }
    found
}

/// Returns the position after a list that consists of a count at `count_at` and that many items of `item_words` arguments.
fn end_of_list(words: &CommandArgs<'_>, count_at: usize, item_words: usize) -> Option<usize> {
    let count = usize::try_from(parse_integer(words.get(count_at)?)?).ok()?;
    count.checked_mul(item_words)?.checked_add(count_at + 1).filter(|end| *end <= words.len())
}

/// Moves the list after FIELDS behind all options, since Redis 8 also takes options after it. Each field takes `WORDS` arguments.
pub(crate) fn move_fields_last<const WORDS: usize>(words: &mut CommandArgs<'_>) {
    if let Some(start) = (2..words.len()).find(|at| words[*at].eq_ignore_ascii_case(b"fields"))
        && let Some(end) = end_of_list(words, start + 1, WORDS)
    {
        words[start..].rotate_left(end - start);
    }
}
