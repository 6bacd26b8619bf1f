//! XGROUP SETID key group id|$ [ENTRIESREAD entries-read]
//!
//! Sets the last id that a consumer group has read; `$` is the last one of the stream.
//!
//! > XGROUP CREATE orders cooks $ MKSTREAM
//! OK
//! > XGROUP SETID orders cooks 0
//! OK
//! > XGROUP SETID orders waiters 0
//! (error) NOGROUP No such consumer group 'waiters' for key name 'orders'

use annulet_store::value::{Stream, StreamEdit};

use super::GroupPosition;
use crate::api::prelude::*;
use crate::families::stream::ids;

pub(crate) const SPEC: Spec = Spec {
    name: "xgroup|setid",
    summary: "Sets the last id that a consumer group has read.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(5),
    keys: Keys::At(2),
    flags: Flags::WRITE.and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("xgroup-setid"), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let position = GroupPosition::parse(args, false)?;
    let key = args.at(2);
    let group = args.at(3);
    super::check_group(cx, key, group)?;
    let mut stream = cx.edit::<Stream>(key)?;
    let last_id = position.id(stream.view().last_id(), ids::parse_bound)?;
    let entries_read = position.entries_read;
    stream.apply(StreamEdit::SetGroup { group, last_id, entries_read });
    reply.ok();
    Ok(())
}
