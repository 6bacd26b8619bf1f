//! XINFO GROUPS key
//!
//! The consumer groups of a stream: how many consumers each has, how much is pending, and how far it has read.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XINFO GROUPS orders
//! (empty array)
//! > XINFO GROUPS nobody
//! (error) ERR no such key

use annulet_store::value::Stream;

use super::{number_or_null, view};
use crate::api::prelude::*;
use crate::families::stream::{lag, replies};

pub(crate) const SPEC: Spec = Spec {
    name: "xinfo|groups",
    summary: "Returns the consumer groups of a stream.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::Exactly(3),
    keys: Keys::At(2),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.budget_members::<Stream>(args.at(2), Cost::Lookups, |stream| stream.groups_len())?;
    let stream = view(cx, args.at(2))?;
    reply.array(stream.groups_len());
    for group in stream.groups() {
        reply.map(6);
        reply.bulk_field("name", group.name());
        reply.integer_field("consumers", group.consumers_len() as i64);
        reply.integer_field("pending", group.pending_len() as i64);
        reply.bulk(b"last-delivered-id");
        replies::id(group.last_id(), reply);
        number_or_null("entries-read", group.entries_read(), reply);
        number_or_null("lag", lag::lag(stream, group), reply);
    }
    Ok(())
}
