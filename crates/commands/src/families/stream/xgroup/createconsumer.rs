//! XGROUP CREATECONSUMER key group consumer
//!
//! Makes a consumer of a group, which reading does as well. Answers 0 when there is one with this name.
//!
//! > XGROUP CREATE orders cooks $ MKSTREAM
//! OK
//! > XGROUP CREATECONSUMER orders cooks ann
//! (integer) 1
//! > XGROUP CREATECONSUMER orders cooks ann
//! (integer) 0

use annulet_store::value::{Stream, StreamEdit};

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xgroup|createconsumer",
    summary: "Creates a consumer of a group.",
    since: "6.2.0",
    group: Group::Stream,
    arity: Arity::Exactly(5),
    keys: Keys::At(2),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::INSERT),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("xgroup-createconsumer"), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(2);
    let group = args.at(3);
    let consumer = args.at(4);
    let seen = cx.now();
    super::check_group(cx, key, group)?;
    let mut stream = cx.edit::<Stream>(key)?;
    let is_new = stream.view().group(group).is_some_and(|group| group.consumer(consumer).is_none());
    if is_new {
        stream.apply(StreamEdit::SetConsumer { group, consumer, seen, active: None });
    }
    reply.integer(is_new.into());
    Ok(())
}
