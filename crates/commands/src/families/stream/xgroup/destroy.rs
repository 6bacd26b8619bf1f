//! XGROUP DESTROY key group
//!
//! Removes a consumer group with all that is pending in it.
//!
//! > XGROUP CREATE orders cooks $ MKSTREAM
//! OK
//! > XGROUP DESTROY orders cooks
//! (integer) 1
//! > XGROUP DESTROY orders cooks
//! (integer) 0

use annulet_store::value::{Stream, StreamEdit};

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xgroup|destroy",
    summary: "Removes a consumer group.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::Exactly(4),
    keys: Keys::At(2),
    flags: Flags::WRITE.and(Flags::DELETE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("xgroup-destroy"), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(2);
    let group = args.at(3);
    let freed = super::stream(cx, key)?
        .group(group)
        .map_or(0, |group| group.pending_len() as usize + group.consumers_len());
    cx.budget(Cost::Members(freed))?;
    let removed = cx.edit::<Stream>(key)?.apply(StreamEdit::RemoveGroup { group });
    if removed == 0 {
        cx.discard_change_events();
    }
    reply.integer(removed as i64);
    Ok(())
}
