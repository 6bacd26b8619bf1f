//! XRANGE key start end [COUNT count], XREVRANGE key end start [COUNT count]
//!
//! The entries of a stream from one id to another, in order or back. `-` and `+` are the lowest and the highest id, `(` excludes
//! the id after it, and an id without a sequence number stands for the whole millisecond.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XADD orders 2 item milk
//! "2-0"
//! > XRANGE orders - + COUNT 1
//! 1) 1) "1-0"
//!    2) 1) "item"
//!       2) "tea"
//! > XREVRANGE orders + (1
//! 1) 1) "2-0"
//!    2) 1) "item"
//!       2) "milk"

use annulet_store::value::Stream;

use super::{ids, replies};
use crate::api::prelude::*;

pub(crate) const XRANGE: Spec = Spec {
    name: "xrange",
    summary: "Returns the entries of a stream from one id to another.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(4),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| range(cx, args, reply, false)),
    extras: &Extras::NONE,
};

pub(crate) const XREVRANGE: Spec = Spec {
    name: "xrevrange",
    summary: "Returns a range of stream entries, the newest first.",
    run: Run::Keys(|cx, args, reply| range(cx, args, reply, true)),
    ..XRANGE
};

fn range(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    is_reversed: bool,
) -> Outcome {
    let (start, end) = if is_reversed { (3, 2) } else { (2, 3) };
    let range = ids::parse_range(args.at(start), args.at(end))?;
    let count = parse_count(args)?;
    let (first, last) = range.into_inner();
    cx.budget_members::<Stream>(args.at(1), Cost::Lookups, |stream| {
        super::estimate_range(stream, first, last).min(count.unwrap_or(usize::MAX))
    })?;
    let Some(stream) = cx.view::<Stream>(args.at(1))? else {
        reply.array(0);
        return Ok(());
    };
    match count {
        Some(0) => reply.null_array(),
        _ if is_reversed => {
            let entries = stream.range_back(first, last);
            replies::entries(entries.take(count.unwrap_or(usize::MAX)), reply);
        }
        _ => {
            let entries = stream.range(first, last);
            replies::entries(entries.take(count.unwrap_or(usize::MAX)), reply);
        }
    }
    Ok(())
}

/// Reads the last COUNT; a negative one is 0.
fn parse_count(args: Args<'_>) -> Result<Option<usize>, Error> {
    let mut count = None;
    let mut at = 4;
    while at < args.len() {
        let value = args.get(at + 1).filter(|_| args.at(at).eq_ignore_ascii_case(b"count"));
        let value = parse_integer(value.ok_or(Error::Syntax)?).ok_or(Error::NotAnInteger)?;
        (count, at) = (Some(value.max(0) as usize), at + 2);
    }
    Ok(count)
}
