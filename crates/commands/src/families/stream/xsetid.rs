//! XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]
//!
//! Sets the id after which a stream continues, and what it remembers of entries that it no longer has.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XSETID orders 7-5
//! OK
//! > XADD orders 7-* item milk
//! "7-6"
//! > XSETID orders 3
//! (error) ERR The ID specified in XSETID is smaller than the target stream top item

use annulet_store::value::{Stream, StreamEdit, StreamId, StreamView};

use super::ids;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xsetid",
    summary: "Sets the last id of a stream.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let request = XsetidArgs::parse(args)?;
    let stream = cx.view::<Stream>(args.at(1))?.ok_or(Error::NoSuchKey)?;
    request.check(stream)?;
    let edit = StreamEdit::SetCounters {
        last_id: request.last_id,
        entries_added: request.entries_added.unwrap_or(stream.entries_added()),
        max_deleted_id: request.max_deleted_id.unwrap_or(stream.max_deleted_id()),
    };
    cx.edit::<Stream>(args.at(1))?.apply(edit);
    reply.ok();
    Ok(())
}

/// The options after the key.
struct XsetidArgs {
    last_id: StreamId,
    entries_added: Option<u64>,
    max_deleted_id: Option<StreamId>,
}

impl XsetidArgs {
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let last_id = ids::parse(args.at(2), 0)?;
        let mut entries_added = None;
        let mut max_deleted_id = None;
        for at in (3..args.len()).step_by(2) {
            let option = args.at(at);
            let value = args.get(at + 1).ok_or(Error::Syntax)?;
            if option.eq_ignore_ascii_case(b"entriesadded") {
                let number = parse_integer(value).ok_or(Error::NotAnInteger)?;
                let number = u64::try_from(number);
                entries_added =
                    Some(number.map_err(|_| Error::other("ERR entries_added must be positive"))?);
            } else if option.eq_ignore_ascii_case(b"maxdeletedid") {
                let id = ids::parse(value, 0)?;
                if last_id < id {
                    return Err(too_small("the provided max_deleted_entry_id"));
                }
                max_deleted_id = Some(id).filter(|id| *id != StreamId::MIN);
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(Self { last_id, entries_added, max_deleted_id })
    }

    fn check(&self, stream: StreamView<'_>) -> Outcome {
        if self.last_id < stream.max_deleted_id() {
            return Err(too_small("current max_deleted_entry_id"));
        }
        let Some(last) = stream.last_entry() else { return Ok(()) };
        if self.last_id < last.id {
            return Err(too_small("the target stream top item"));
        }
        if self.entries_added.is_some_and(|added| added < stream.len()) {
            let problem = "smaller than the target stream length";
            return Err(Error::Other(format!(
                "ERR The entries_added specified in XSETID is {problem}"
            )));
        }
        Ok(())
    }
}

fn too_small(than: &str) -> Error {
    Error::Other(format!("ERR The ID specified in XSETID is smaller than {than}"))
}
