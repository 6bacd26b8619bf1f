//! XPENDING key group [[IDLE min-idle-time] start end count [consumer]]
//!
//! The entries that were delivered to consumers of a group and not acknowledged: their number, the first, the last, and how many each
//! consumer has; or, with a range, each with its consumer, the milliseconds since its last delivery and the number of deliveries.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XGROUP CREATE orders cooks 0
//! OK
//! > XREADGROUP GROUP cooks ann STREAMS orders >
//! 1) 1) "orders"
//!    2) 1) 1) "1-0"
//!          2) 1) "item"
//!             2) "tea"
//! > XPENDING orders cooks
//! 1) (integer) 1
//! 2) "1-0"
//! 3) "1-0"
//! 4) 1) 1) "ann"
//!       2) "1"
//! > XPENDING orders cooks - + 10 bob
//! (empty array)

use std::ops::RangeInclusive;

use annulet_store::value::{Stream, StreamGroup, StreamId};

use super::{ids, replies};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xpending",
    summary: "Returns the entries that a consumer group has not acknowledged.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let request = XpendingArgs::parse(args)?;
    let key = args.at(1);
    let name = args.at(2);
    let now = cx.now();
    cx.budget_members::<Stream>(key, Cost::Lookups, |stream| match &request {
        // IDLE may skip any number of entries.
        Some(request) if request.idle_min > 0 => super::pending_len(stream, name),
        Some(request) => super::pending_len(stream, name).min(request.count),
        None => stream.group(name).map_or(0, StreamGroup::consumers_len),
    })?;
    let group = cx.view::<Stream>(key)?.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| replies::no_group(key, name))?;
    match request {
        Some(request) => request.write(group, now, reply),
        None => write_summary(group, reply),
    }
    Ok(())
}

fn write_summary(group: &StreamGroup, reply: &mut Reply<'_>) {
    reply.array(4);
    reply.integer(group.pending_len() as i64);
    let first = group.deliveries(StreamId::MIN, StreamId::MAX).next();
    let (Some((first, _)), Some(last)) = (first, group.last_pending()) else {
        reply.null();
        reply.null();
        reply.null_array();
        return;
    };
    replies::id(first.id, reply);
    replies::id(last, reply);
    let busy = || group.consumers().filter(|consumer| consumer.pending_len() > 0);
    reply.array(busy().count());
    for consumer in busy() {
        reply.array(2);
        reply.bulk(consumer.name());
        reply.bulk(itoa::Buffer::new().format(consumer.pending_len()).as_bytes());
    }
}

/// The range of pending entries to show.
struct XpendingArgs<'a> {
    idle_min: i64,
    range: RangeInclusive<StreamId>,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> XpendingArgs<'a> {
    /// Reads the arguments; `None` when only the summary is wanted.
    fn parse(args: Args<'a>) -> Result<Option<Self>, Error> {
        match args.len() {
            3 => return Ok(None),
            6..=9 => {}
            _ => return Err(Error::Syntax),
        }
        let mut idle_min = 0;
        let mut at = 3;
        if args.at(3).eq_ignore_ascii_case(b"idle") {
            idle_min = parse_integer(args.at(4)).ok_or(Error::NotAnInteger)?;
            at = 5;
        }
        let count = parse_integer(args.get(at + 2).ok_or(Error::Syntax)?);
        let count = count.ok_or(Error::NotAnInteger)?.max(0) as usize;
        let range = ids::parse_range(args.at(at), args.at(at + 1))?;
        Ok(Some(Self { idle_min, range, count, consumer: args.get(at + 3) }))
    }

    fn write(&self, group: &StreamGroup, now: UnixMillis, reply: &mut Reply<'_>) {
        let idle = |time: UnixMillis| now.0.saturating_sub(time.0) as i64;
        let is_idle = |time| self.idle_min <= 0 || idle(time) >= self.idle_min;
        let first = *self.range.start();
        let last = *self.range.end();
        let found: Vec<_> = match self.consumer.map(|name| group.consumer(name)) {
            Some(None) => vec![],
            Some(Some(consumer)) => {
                let deliveries = group.deliveries_to(consumer, first, last);
                let deliveries = deliveries.filter(|delivery| is_idle(delivery.time));
                deliveries.map(|delivery| (delivery, consumer)).take(self.count).collect()
            }
            None => {
                let deliveries = group.deliveries(first, last);
                deliveries.filter(|(delivery, _)| is_idle(delivery.time)).take(self.count).collect()
            }
        };
        reply.array(found.len());
        for (delivery, consumer) in found {
            reply.array(4);
            replies::id(delivery.id, reply);
            reply.bulk(consumer.name());
            reply.integer(idle(delivery.time));
            reply.integer(delivery.count as i64);
        }
    }
}
