//! Where keys are and what is done to them, in the terms of the key specifications that COMMAND INFO shows.

use annulet_catalogue::{Flags, Keys};
use annulet_resp::Args;

use crate::api::spec::Spec;

/// One way to find keys: where to begin, how to continue, and what the command does to the keys found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeySpec {
    pub(crate) access: Flags,
    pub(crate) begin: BeginSearch,
    pub(crate) find: FindKeys,
}

/// Where the search for keys begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BeginSearch {
    /// At this position in the request.
    Index(u8),
    /// After this keyword, which is searched from a position on.
    Keyword(&'static str, u8),
    /// Only the command knows.
    Unknown,
}

/// Which arguments are keys, from where the search has begun.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FindKeys {
    /// Arguments at equal distances.
    Range {
        /// The last key, counted from the first one, or from the end of the request when negative.
        last: i8,
        /// Distance from one key to the next.
        step: u8,
        /// Above 1: only this part of the rest has keys.
        limit: u8,
    },
    /// The first argument says how many keys follow it.
    Counted {
        /// Distance from one key to the next.
        step: u8,
    },
    /// Only the command knows.
    Unknown,
}

impl KeySpec {
    /// Returns the position of the first key, of the last (negative: from the end), and their distance, unless the arguments
    /// decide.
    pub(crate) fn range(&self) -> Option<(i64, i64, i64)> {
        match (self.begin, self.find) {
            (BeginSearch::Index(first), FindKeys::Range { last, step, .. }) => {
                let first = i64::from(first);
                let last = i64::from(last);
                Some((first, if last < 0 { last } else { first + last }, step.into()))
            }
            _ => None,
        }
    }
}

/// The flags of keys that a command only reads.
const READ: Flags = Flags::READ.and(Flags::ACCESS);

const UNKNOWN: KeySpec =
    KeySpec { access: READ, begin: BeginSearch::Unknown, find: FindKeys::Unknown };

impl KeySpec {
    /// Returns all ways to find keys, in the order of COMMAND INFO; `flags` are those of the command.
    pub(crate) fn all(keys: Keys, flags: Flags) -> Vec<Self> {
        let range = |access, first, last, step| KeySpec {
            access,
            begin: BeginSearch::Index(first),
            find: FindKeys::Range { last, step, limit: 0 },
        };
        let one = |access, position| range(access, position, 0, 1);
        let counted = |access, position, step| KeySpec {
            access,
            begin: BeginSearch::Index(position),
            find: FindKeys::Counted { step },
        };
        let option = |word, from| KeySpec {
            access: flags,
            begin: BeginSearch::Keyword(word, from),
            find: FindKeys::Range { last: 0, step: 1, limit: 0 },
        };
        match keys {
            Keys::None => vec![],
            Keys::At(position) => vec![one(flags, position)],
            Keys::Two(first, second) if first == second => vec![range(first, 1, 1, 1)],
            Keys::Two(first, second) => vec![one(first, 1), one(second, 2)],
            Keys::Every { first, step } => vec![range(flags, first, -1, step)],
            Keys::AllButLast => vec![range(flags, 1, -2, 1)],
            Keys::Counted(position) => vec![counted(flags, position, 1)],
            Keys::CountedPairs => vec![counted(flags, 1, 2)],
            Keys::Channels { many: false } => vec![one(Flags::NOT_KEY, 1)],
            Keys::Channels { many: true } => vec![range(Flags::NOT_KEY, 1, -1, 1)],
            Keys::Into(position) => vec![one(flags, position), range(READ, position + 1, -1, 1)],
            Keys::IntoCounted => vec![one(flags, 1), counted(READ, 2, 1)],
            Keys::Streams(from) => vec![KeySpec {
                access: READ,
                begin: BeginSearch::Keyword("STREAMS", from),
                find: FindKeys::Range { last: -1, step: 1, limit: 2 },
            }],
            Keys::Sort { stores: false } => vec![one(READ, 1), UNKNOWN],
            Keys::Sort { stores: true } => {
                vec![one(READ, 1), UNKNOWN, KeySpec { access: flags, ..UNKNOWN }]
            }
            Keys::Radius(from) => {
                vec![one(READ, 1), option("STORE", from), option("STOREDIST", from)]
            }
        }
    }

    /// Returns the flags of the key with this index among all keys of a request.
    pub(crate) fn access(spec: &Spec, args: Args<'_>, index: usize) -> Flags {
        if spec.flags.contains(Flags::VARIABLE)
            && let Some(key_access) = spec.extras.key_access
        {
            return key_access(args);
        }
        match spec.keys {
            Keys::Two(first, _) if index == 0 => first,
            Keys::Two(_, second) => second,
            Keys::Into(_) | Keys::IntoCounted if index > 0 => READ,
            Keys::Sort { .. } | Keys::Radius(_) if index == 0 => READ,
            Keys::Streams(_) => READ,
            _ => spec.flags,
        }
    }
}
