//! Where the keys of a command are among its arguments.

use std::iter::FusedIterator;

use annulet_resp::{Args, parse_integer};

use crate::flags::Flags;

/// The words of a request: the name of its command, then the arguments.
pub trait ArgList: Copy {
    /// Returns the number of words.
    fn count(&self) -> usize;

    /// Returns the word at `index`, which must be less than their number.
    fn word(&self, index: usize) -> &[u8];
}

impl ArgList for Args<'_> {
    #[inline]
    fn count(&self) -> usize {
        self.len()
    }

    #[inline]
    fn word(&self, index: usize) -> &[u8] {
        self.at(index)
    }
}

/// Where the keys of a command are among its arguments. Argument 0 is the name.
///
/// The command's [`Flags`] say what is done to the keys, unless a variant says otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys {
    /// No keys: PING.
    None,
    /// One key, at this position: GET.
    At(u8),
    /// Two keys, at positions 1 and 2, with flags of their own: RENAME, LMOVE, SMOVE.
    Two(Flags, Flags),
    /// A key at `first` and at every `step`-th argument after it, to the last argument: DEL, MSET.
    Every {
        /// Position of the first key.
        first: u8,
        /// Distance from one key to the next.
        step: u8,
    },
    /// All arguments but the name and the last: BLPOP.
    AllButLast,
    /// The argument at this position says how many keys follow it: ZUNION and LMPOP (1), EVAL and BLMPOP (2).
    Counted(u8),
    /// The argument at position 1 says how many pairs of a key and a value follow it: MSETEX.
    CountedPairs,
    /// The result goes to the key at this position, all arguments after it are keys that are read: SINTERSTORE (1),
    /// BITOP (2). The command's flags concern the result.
    Into(u8),
    /// No keys. COMMAND INFO shows the channels from position 1 on, which decide the slot in Redis Cluster: SPUBLISH, and
    /// SSUBSCRIBE with `many` of them.
    Channels {
        /// Whether all arguments are channels, not the first alone.
        many: bool,
    },
    /// The result goes to the key at position 1, the argument at position 2 says how many keys follow that are read:
    /// ZUNIONSTORE. The command's flags concern the result.
    IntoCounted,
    /// The first half of the arguments after the option STREAMS: XREAD (1), XREADGROUP (4). COMMAND INFO says that it is at
    /// this position or after it. The keys are read, whatever the command's flags are.
    Streams(u8),
    /// The key at position 1 is read: SORT_RO. With `stores`, the command's flags concern the key after the option STORE: SORT.
    Sort {
        /// Whether there is an option STORE.
        stores: bool,
    },
    /// The key at position 1 is read. The command's flags concern the keys after the options STORE and STOREDIST, which are
    /// searched from this position on: GEORADIUS (6), GEORADIUSBYMEMBER (5).
    Radius(u8),
}

impl Keys {
    /// Returns the positions of the keys in a request, ascending. There are none when the arguments are invalid, such as a
    /// number of keys that exceeds them: the command then runs without keys and answers the error.
    #[inline]
    pub fn positions(self, words: impl ArgList) -> KeyPositions {
        let len = words.count();
        match self {
            Self::None => KeyPositions::NONE,
            Self::At(position) => {
                KeyPositions::range(position.into(), len.min(position as usize + 1))
            }
            Self::Two(..) => KeyPositions::range(1, len.min(3)),
            Self::Every { first, step } => {
                KeyPositions::range(first.into(), len).every(step.into())
            }
            Self::Counted(count) => counted(words, count.into(), 1),
            _ => self.searched(words),
        }
    }

    /// Returns the position of the first key in a request.
    #[inline]
    pub fn first(self, words: impl ArgList) -> Option<usize> {
        match self {
            Self::At(position) => Some(position.into()).filter(|first| *first < words.count()),
            _ => self.positions(words).next(),
        }
    }

    /// Returns whether every request has exactly one key.
    pub const fn is_single(self) -> bool {
        matches!(self, Self::At(_))
    }

    /// Returns the positions for commands whose keys depend on their arguments.
    #[inline(never)]
    fn searched(self, words: impl ArgList) -> KeyPositions {
        let len = words.count();
        match self {
            Self::None
            | Self::At(_)
            | Self::Two(..)
            | Self::Every { .. }
            | Self::Counted(_)
            | Self::Channels { .. } => KeyPositions::NONE,
            Self::AllButLast => KeyPositions::range(1, len.saturating_sub(1)),
            Self::CountedPairs => counted(words, 1, 2),
            Self::Into(destination) => KeyPositions::range(destination.into(), len),
            Self::IntoCounted => match counted(words, 2, 1) {
                sources if sources.len() > 0 => sources.after_first(len),
                nothing => nothing,
            },
            Self::Streams(_) => streams(words),
            Self::Sort { stores: false } => KeyPositions::range(1, len.min(2)),
            Self::Sort { stores: true } => destinations(words, 2).after_first(len),
            Self::Radius(from) => destinations(words, from.into()).after_first(len),
        }
    }
}

/// Returns the keys that follow their number, which is the argument at `count`. Each key takes `step` arguments.
#[inline]
fn counted(words: impl ArgList, count: usize, step: usize) -> KeyPositions {
    if count >= words.count() {
        return KeyPositions::NONE;
    }
    let first = count + 1;
    let len = parse_integer(words.word(count)).unwrap_or(0);
    match usize::try_from(len) {
        Ok(len) if len <= (words.count() - first) / step => {
            KeyPositions::range(first, first + len * step).every(step as u32)
        }
        _ => KeyPositions::NONE,
    }
}

/// Returns the first half of the arguments after STREAMS. Values of other options are skipped, since they may have the same text.
fn streams(words: impl ArgList) -> KeyPositions {
    let len = words.count();
    let mut at = 1;
    while at < len {
        let is = |option: &[u8]| words.word(at).eq_ignore_ascii_case(option);
        at += if is(b"streams") {
            break;
        } else if is(b"group") {
            3
        } else if is(b"count") || is(b"block") {
            2
        } else {
            1
        };
    }
    let first = len.min(at + 1);
    KeyPositions::range(first, first + (len - first) / 2)
}

/// Returns the keys after the last STORE and the last STOREDIST. Values of other options are skipped, since they may have the
/// same text.
fn destinations(words: impl ArgList, from: usize) -> KeyPositions {
    let mut store = None;
    let mut store_distances = None;
    let mut at = from;
    while at + 1 < words.count() {
        let is = |option: &[u8]| words.word(at).eq_ignore_ascii_case(option);
        at += if is(b"store") {
            store = Some(at + 1);
            2
        } else if is(b"storedist") {
            store_distances = Some(at + 1);
            2
        } else if is(b"by") || is(b"get") || is(b"count") {
            2
        } else if is(b"limit") {
            3
        } else {
            1
        };
    }
    let Some(last) = store.max(store_distances) else { return KeyPositions::NONE };
    let first = store.unwrap_or(last).min(store_distances.unwrap_or(last));
    // One key, or two at some distance.
    KeyPositions::range(first, last + 1).every((last - first).max(1) as u32)
}

/// The positions of the keys of one request: an optional separate one, then some at equal distances.
#[derive(Clone, Debug)]
pub struct KeyPositions {
    /// The separate position; 0 if there is none, since argument 0 is the command's name.
    apart: u32,
    next: u32,
    step: u32,
    left: u32,
}

/// A request has fewer words than a `u32` can count.
impl KeyPositions {
    const NONE: Self = Self { apart: 0, next: 0, step: 1, left: 0 };

    #[inline]
    fn range(first: usize, end: usize) -> Self {
        Self { apart: 0, next: first as u32, step: 1, left: end.saturating_sub(first) as u32 }
    }

    /// Keeps the first of these positions and every `step`-th one after it.
    #[inline]
    fn every(self, step: u32) -> Self {
        let left = if step == 1 { self.left } else { self.left.div_ceil(step) };
        Self { step, left, ..self }
    }

    /// Puts position 1 before these positions, if the request has it.
    fn after_first(self, len: usize) -> Self {
        Self { apart: u32::from(len > 1), ..self }
    }
}

impl Iterator for KeyPositions {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        if self.apart != 0 {
            return Some(std::mem::take(&mut self.apart) as usize);
        }
        self.left = self.left.checked_sub(1)?;
        let position = self.next;
        self.next = self.next.wrapping_add(self.step);
        Some(position as usize)
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = self.left as usize + usize::from(self.apart != 0);
        (len, Some(len))
    }
}

impl ExactSizeIterator for KeyPositions {}
impl FusedIterator for KeyPositions {}

#[cfg(test)]
mod tests;
