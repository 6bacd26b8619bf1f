//! LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]
//!
//! The longest common subsequence of two strings: the longest text that either becomes when some of its bytes are removed.
//!
//! - `LEN`: only its length.
//! - `IDX`: its length and its ranges in both strings, the last one first. `MINMATCHLEN` leaves out shorter ranges,
//!   `WITHMATCHLEN` adds the length of each.
//!
//! The time grows with the product of both lengths.
//!
//! > MSET {t}1 ohmytext {t}2 mynewtext
//! OK
//! > LCS {t}1 {t}2
//! "mytext"
//! > LCS {t}1 {t}2 LEN
//! (integer) 6
//! > LCS {t}1 {t}2 LEN IDX
//! (error) ERR If you want both the length and indexes, please just use IDX.

mod subsequence;

use std::sync::Arc;

use self::subsequence::Match;
use crate::api::context::OwnedValue;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "lcs",
    summary: "Returns the longest common subsequence of two strings.",
    since: "7.0.0",
    group: Group::String,
    arity: Arity::AtLeast(3),
    keys: Keys::Two(Flags::READ.and(Flags::ACCESS), Flags::READ.and(Flags::ACCESS)),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

/// The options of a request.
struct LcsOptions {
    format: ReplyFormat,
    min_length: i64,
    with_length: bool,
}

enum ReplyFormat {
    Text,
    Length,
    Ranges,
}

impl LcsOptions {
    /// Reads the options of LCS. As in Redis, an error in them is reported after one about the keys.
    ///
    /// # Errors
    /// Unknown options, options without values, options that exclude each other.
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let mut length = false;
        let mut ranges = false;
        let mut min_length = 0;
        let mut with_length = false;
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
        let format = match (length, ranges) {
            (true, true) => return Err(Error::LengthAndRanges),
            (true, false) => ReplyFormat::Length,
            (false, true) => ReplyFormat::Ranges,
            (false, false) => ReplyFormat::Text,
        };
        Ok(Self { format, min_length, with_length })
    }
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut string = |at| match cx.cloned(args.at(at)) {
        Some((OwnedValue::Shared(value), _)) => Ok(value),
        Some((OwnedValue::Copied(value), _)) => Ok(Arc::new(value)),
        Some((OwnedValue::Collection(_), _)) => Err(Error::NotAString),
        None => Ok(Arc::default()),
    };
    let a = string(1)?;
    let b = string(2)?;
    let options = LcsOptions::parse(args)?;
    cx.budget(Cost::LcsCells(subsequence::cells(a.len(), b.len())?))?;
    let mut matches = subsequence::find(&a, &b);
    let length = matches.iter().map(|found| found.length as i64).sum();
    match options.format {
        ReplyFormat::Length => reply.integer(length),
        ReplyFormat::Text => {
            let parts = matches.iter().rev().map(|found| &a[found.a_start..][..found.length]);
            reply.bulk(&parts.collect::<Vec<_>>().concat());
        }
        ReplyFormat::Ranges => {
            matches.retain(|found| found.length as i64 >= options.min_length);
            reply.map(2);
            reply.bulk(b"matches");
            reply.array(matches.len());
            matches.iter().for_each(|found| write_match(found, options.with_length, reply));
            reply.integer_field("len", length);
        }
    }
    Ok(())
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
