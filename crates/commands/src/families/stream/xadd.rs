//! XADD key [NOMKSTREAM] [KEEPREF] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]
//!
//! Appends an entry to a stream, which is created when there is none, and answers its id.
//!
//! - `*`: the id is the time in milliseconds and a sequence number; `5-*`: only the sequence number is chosen.
//! - `NOMKSTREAM`: null when there is no stream.
//! - `MAXLEN`, `MINID`: old entries go, as with XTRIM.
//!
//! > XADD orders 5-1 item tea cups 2
//! "5-1"
//! > XADD orders 5-* item milk
//! "5-2"
//! > XADD orders MAXLEN 1 6 item sugar
//! "6-0"
//! > XLEN orders
//! (integer) 1
//! > XADD nobody NOMKSTREAM * item tea
//! (nil)
//! > XADD orders 5-3 item salt
//! (error) ERR The ID specified in XADD is equal or smaller than the target stream top item

use annulet_store::value::{Stream, StreamEdit, StreamFields, StreamId};
use smallvec::SmallVec;

use super::trimming::{TrimOptions, drop_limit};
use super::{ids, replies};
use crate::api::events::EventClass;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xadd",
    summary: "Appends an entry to a stream.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(5),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras { adapt_replicated: Some(drop_limit), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let XaddArgs { trimming, creates_stream, id, fields } = XaddArgs::parse(args)?;
    let key = args.at(1);
    let now = cx.now();
    if !creates_stream && cx.view::<Stream>(key)?.is_none() {
        reply.null();
        return Ok(());
    }
    trimming.budget(cx, key)?;
    let step = cx.stream_node_max_entries();
    let mut stream = cx.edit::<Stream>(key)?;
    let id = id.after(stream.view().last_id(), now)?;
    let fields: SmallVec<&[u8], 16> = (fields..args.len()).map(|at| args.at(at)).collect();
    stream.apply(StreamEdit::Add { id, fields: StreamFields::given(&fields) });
    if let Some(last) = trimming.last_to_trim(stream.view(), step) {
        stream.remove(stream.view().about_before(last), StreamEdit::Trim { last });
        drop(stream);
        cx.report_event(EventClass::Stream, "xtrim", key);
    }
    replies::id(id, reply);
    Ok(())
}

/// The arguments after the key.
struct XaddArgs {
    trimming: TrimOptions,
    /// Whether a missing stream is created.
    creates_stream: bool,
    id: NewId,
    /// Position of the first field.
    fields: usize,
}

/// The id of the new entry.
enum NewId {
    /// `*`
    Time,
    /// `ms-*`
    Next(u64),
    Given(StreamId),
}

impl XaddArgs {
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let mut trimming = TrimOptions::default();
        let mut creates_stream = true;
        let mut at = 2;
        let id = loop {
            let option = args.get(at).unwrap_or(b"*");
            if option == b"*" {
                break NewId::Time;
            }
            if let Some(next) = trimming.parse_option(args, at)? {
                at = next;
            } else if option.eq_ignore_ascii_case(b"nomkstream") {
                (creates_stream, at) = (false, at + 1);
            } else {
                break NewId::parse(option)?;
            }
        };
        trimming.check(false)?;
        let fields = at + 1;
        if args.len() < fields + 2 || (args.len() - fields) % 2 == 1 {
            return Err(SPEC.wrong_arity());
        }
        if matches!(id, NewId::Given(StreamId::MIN)) {
            let problem = "ERR The ID specified in XADD must be greater than 0-0";
            return Err(Error::other(problem));
        }
        Ok(Self { trimming, creates_stream, id, fields })
    }
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self, Error> {
        match ids::halves(text)? {
            (ms, Some(b"*")) => Ok(Self::Next(ids::number(ms)?)),
            _ => Ok(Self::Given(ids::parse(text, 0)?)),
        }
    }

    /// Returns the id of a new entry in a stream that ends with `last`.
    fn after(self, last: StreamId, now: UnixMillis) -> Result<StreamId, Error> {
        let Some(next) = last.next() else {
            let problem =
                "ERR The stream has exhausted the last possible ID, unable to add more items";
            return Err(Error::other(problem));
        };
        let id = match self {
            Self::Time => next.max(StreamId::new(now.0, 0)),
            Self::Next(ms) if ms == last.ms && next.ms == ms => next,
            Self::Next(ms) => StreamId::new(ms, 0),
            Self::Given(id) => id,
        };
        if id <= last {
            let problem = "equal or smaller than the target stream top item";
            return Err(Error::Other(format!("ERR The ID specified in XADD is {problem}")));
        }
        Ok(id)
    }
}
