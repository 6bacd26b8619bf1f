//! LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]
//!
//! The longest common subsequence of two strings: the longest text that either becomes when some of its bytes are removed.
//!
//! - `LEN`: only its length.
//! - `IDX`: its length and its ranges in both strings, the last one first. `MINMATCHLEN` leaves out shorter ranges,
//!   `WITHMATCHLEN` adds the length of each.
//!
//! The time grows with the product of both lengths. So the DataNode reads the values as MGET does, and compares them step by
//! step when no slot is locked.
//!
//! > MSET {t}1 ohmytext {t}2 mynewtext
//! OK
//! > LCS {t}1 {t}2
//! "mytext"
//! > LCS {t}1 {t}2 LEN
//! (integer) 6
//! > LCS {t}1 {t}2 LEN IDX
//! (error) ERR If you want both the length and indexes, please just use IDX.

mod comparison;

use annulet_resp::OwnedArgs;

pub use self::comparison::Comparison;
use self::comparison::Match;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "lcs",
    summary: "The longest common subsequence of two strings.",
    since: "7.0.0",
    group: Group::String,
    arity: Arity::AtLeast(3),
    keys: Keys::Two(Flags::READ.and(Flags::ACCESS), Flags::READ.and(Flags::ACCESS)),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Lcs,
};

/// The options of a request.
pub struct Lcs {
    answer: Answer,
    min_length: i64,
    with_length: bool,
}

#[derive(PartialEq)]
enum Answer {
    Text,
    Length,
    Ranges,
}

/// *strings key [key ...], from node to node: as MGET, but a key that holds something else is an error.
pub(crate) static STRINGS: Spec = Spec {
    name: "*strings",
    summary: "Reads strings for a command of another node's client.",
    since: "7.2.0",
    group: Group::String,
    arity: Arity::AtLeast(2),
    keys: Keys::Every { first: 1, step: 1 },
    flags: Flags::READ,
    run: Run::Split {
        run: |cx, args, reply| {
            reply.array(args.len() - 1);
            for key in args.iter().skip(1) {
                cx.reply_string(key, reply).map_err(|_| Error::NotAString)?;
            }
            Ok(())
        },
        merge: Merge::Values,
    },
};

impl Lcs {
    /// Reads the options of LCS. As in Redis, an error in them is reported after one about the keys.
    ///
    /// # Errors
    /// Unknown options, options without values, options that exclude each other.
    pub fn parse(args: Args<'_>) -> Result<Self, Error> {
        let (mut length, mut ranges, mut min_length, mut with_length) = (false, false, 0, false);
        let mut options = args.iter().skip(3);
        while let Some(option) = options.next() {
            match option.to_ascii_lowercase().as_slice() {
                b"len" => length = true,
                b"idx" => ranges = true,
                b"withmatchlen" => with_length = true,
                b"minmatchlen" => {
                    let number = options.next().ok_or(Error::Syntax)?;
                    min_length = parse_integer(number).ok_or(Error::NotAnInteger)?;
                }
                _ => return Err(Error::Syntax),
            }
        }
        let answer = match (length, ranges) {
            (true, true) => return Err(Error::LengthAndRanges),
            (true, false) => Answer::Length,
            (false, true) => Answer::Ranges,
            (false, false) => Answer::Text,
        };
        Ok(Self { answer, min_length, with_length })
    }

    /// Returns the request that reads both values at one moment, from the arguments of LCS.
    pub fn request(args: Args<'_>) -> OwnedArgs {
        [STRINGS.name.as_bytes(), args.at(1), args.at(2)].into_iter().collect()
    }

    /// Begins to compare the values that were read, in the order of the keys; of a key that does not exist it is empty.
    ///
    /// # Errors
    /// Strings that are too long to be compared.
    pub fn compare(&self, a: Vec<u8>, b: Vec<u8>) -> Result<Comparison, Error> {
        Comparison::new(a, b, self.answer != Answer::Length)
    }

    /// Writes the reply, once the comparison is complete.
    pub fn write(&self, comparison: &Comparison, reply: &mut Reply<'_>) {
        match self.answer {
            Answer::Length => reply.integer(comparison.length() as i64),
            Answer::Text => reply.bulk(&comparison.text()),
            Answer::Ranges => {
                let is_long = |found: &&Match| found.length as i64 >= self.min_length;
                let matches = comparison.matches().iter().filter(is_long);
                reply.map(2);
                reply.bulk(b"matches");
                reply.array(matches.clone().count());
                matches.for_each(|found| write_match(found, self.with_length, reply));
                reply.bulk(b"len");
                reply.integer(comparison.length() as i64);
            }
        }
    }
}

fn write_match(found: &Match, with_length: bool, reply: &mut Reply<'_>) {
    reply.array(if with_length { 3 } else { 2 });
    for start in [found.a_start, found.b_start] {
        reply.array(2);
        reply.integer(start as i64);
        reply.integer((start + found.length - 1) as i64);
    }
    if with_length {
        reply.integer(found.length as i64);
    }
}
