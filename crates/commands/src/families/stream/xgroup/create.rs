//! XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD entries-read]
//!
//! Makes a consumer group that reads the entries after an id; `$` is the last one.
//!
//! - `MKSTREAM`: the stream is made, too, when there is none.
//! - `ENTRIESREAD`: how many entries the stream had up to there, for XINFO.
//!
//! > XGROUP CREATE orders cooks $ MKSTREAM
//! OK
//! > XGROUP CREATE orders cooks 0
//! (error) BUSYGROUP Consumer Group name already exists

use annulet_store::value::{Stream, StreamEdit};

use super::GroupPosition;
use crate::api::prelude::*;
use crate::families::stream::ids;

pub(crate) const SPEC: Spec = Spec {
    name: "xgroup|create",
    summary: "Creates a consumer group.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(5),
    keys: Keys::At(2),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::INSERT),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("xgroup-create"), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let position = GroupPosition::parse(args, true)?;
    let key = args.at(2);
    let group = args.at(3);
    if !position.is_made {
        super::stream(cx, key)?;
    }
    let mut stream = cx.edit::<Stream>(key)?;
    let last_id = position.id(stream.view().last_id(), ids::parse)?;
    if stream.view().group(group).is_some() {
        return Err(Error::other("BUSYGROUP Consumer Group name already exists"));
    }
    let entries_read = position.entries_read;
    stream.apply(StreamEdit::SetGroup { group, last_id, entries_read });
    reply.ok();
    Ok(())
}
