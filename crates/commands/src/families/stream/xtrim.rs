//! XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF]
//!
//! Removes the oldest entries of a stream and answers their number.
//!
//! - `MAXLEN`: the number of entries that remain; `MINID`: the lowest id that remains.
//! - `~`: faster, but more entries may remain: only whole pages of up to 100 entries are removed, and `LIMIT` entries at most.
//!   With a `stream-node-max-entries` below 100, multiples of that number are removed.
//! - `KEEPREF`, the default: the ids stay pending in consumer groups.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XADD orders 2 item milk
//! "2-0"
//! > XTRIM orders MAXLEN 1
//! (integer) 1
//! > XTRIM orders MINID ~ 3
//! (integer) 1

use annulet_store::value::{Stream, StreamEdit};

use super::trimming::{TrimOptions, drop_limit};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xtrim",
    summary: "Removes the oldest entries of a stream.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(4),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DELETE),
    run: Run::Keys(run),
    extras: &Extras { adapt_replicated: Some(drop_limit), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut trimming = TrimOptions::default();
    let mut at = 2;
    while at < args.len() {
        at = trimming.parse_option(args, at)?.ok_or(Error::Syntax)?;
    }
    trimming.check(true)?;
    trimming.budget(cx, args.at(1))?;
    let step = cx.stream_node_max_entries();
    let last =
        cx.view::<Stream>(args.at(1))?.and_then(|stream| trimming.last_to_trim(stream, step));
    let removed = match last {
        Some(last) => {
            let mut stream = cx.edit::<Stream>(args.at(1))?;
            stream.remove(stream.view().about_before(last), StreamEdit::Trim { last })
        }
        None => 0,
    };
    reply.integer(removed as i64);
    Ok(())
}
