//! XGROUP DELCONSUMER key group consumer
//!
//! Removes a consumer of a group, and answers how many entries were pending with it. They are pending no longer.
//!
//! > XGROUP CREATE orders cooks $ MKSTREAM
//! OK
//! > XGROUP CREATECONSUMER orders cooks ann
//! (integer) 1
//! > XGROUP DELCONSUMER orders cooks ann
//! (integer) 0

use annulet_store::value::{Stream, StreamEdit};

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xgroup|delconsumer",
    summary: "Removes a consumer of a group.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::Exactly(5),
    keys: Keys::At(2),
    flags: Flags::WRITE.and(Flags::DELETE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("xgroup-delconsumer"), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(2);
    let group = args.at(3);
    let consumer = args.at(4);
    super::check_group(cx, key, group)?;
    cx.budget_members::<Stream>(key, Cost::Lookups, |stream| {
        let consumer = stream.group(group).and_then(|group| group.consumer(consumer));
        consumer.map_or(0, |consumer| consumer.pending_len() as usize)
    })?;
    let mut stream = cx.edit::<Stream>(key)?;
    let exists = stream.view().group(group).is_some_and(|group| group.consumer(consumer).is_some());
    let pending =
        if exists { stream.apply(StreamEdit::RemoveConsumer { group, consumer }) } else { 0 };
    reply.integer(pending as i64);
    Ok(())
}
