//! XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]
//!
//! Gives entries of a consumer group that have been pending for long to another consumer, from an id on. Answers the id to continue with
//! (`0-0` at the end), the entries, and the ids of those that were deleted from the stream and are pending no longer.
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
//! > XAUTOCLAIM orders cooks bob 0 0
//! 1) "0-0"
//! 2) 1) 1) "1-0"
//!       2) 1) "item"
//!          2) "tea"
//! 3) (empty array)

use annulet_store::value::{Stream, StreamDelivery, StreamId, StreamView};

use super::xclaim::{Claims, idle_min, is_idle, write_claimed};
use super::{ids, replies, report_consumer};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xautoclaim",
    summary: "Assigns entries that have been pending for long to another consumer.",
    since: "6.2.0",
    group: Group::Stream,
    arity: Arity::AtLeast(6),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::DELETE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Silent, ..Extras::NONE },
};

/// Entries of one call unless it says otherwise.
const COUNT: usize = 100;
/// The highest COUNT: what fits 64 bits, times 16.
const COUNT_MAX: i64 = i64::MAX / 16;
/// Pending entries that are examined for each one of COUNT, at most.
const ATTEMPTS_PER_ENTRY: usize = 10;

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let request = XautoclaimArgs::parse(args)?;
    let key = args.at(1);
    let group = args.at(2);
    let consumer = args.at(3);
    let now = cx.now();
    if cx.view::<Stream>(key)?.and_then(|stream| stream.group(group)).is_none() {
        return Err(replies::no_group(key, group));
    }
    cx.budget_members::<Stream>(key, Cost::PendingEntries, |stream| {
        request.count.min(super::pending_len(stream, group))
    })?;
    report_consumer(cx, key, group, consumer);
    let mut stream = cx.edit::<Stream>(key)?;
    let (claimed, deleted, next) = request.find(stream.view(), group, now);
    reply.array(3);
    replies::id(next, reply);
    write_claimed(stream.view(), &claimed, request.is_just_id, reply);
    replies::ids(&deleted, reply);
    reply.check_room(0)?;
    Claims { group, consumer, claimed, deleted }.apply(now, |edit| {
        stream.apply(edit);
    });
    Ok(())
}

/// The arguments after the consumer.
struct XautoclaimArgs {
    idle_min: u64,
    start: StreamId,
    count: usize,
    is_just_id: bool,
}

impl XautoclaimArgs {
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let idle_min = idle_min(args.at(4), "XAUTOCLAIM")?;
        let start = ids::parse_start(args.at(5))?;
        let mut request = Self { idle_min, start, count: COUNT, is_just_id: false };
        let mut options = args.iter().skip(6);
        while let Some(option) = options.next() {
            if option.eq_ignore_ascii_case(b"justid") {
                request.is_just_id = true;
                continue;
            }
            let value = options.next().filter(|_| option.eq_ignore_ascii_case(b"count"));
            let count = parse_integer(value.ok_or(Error::Syntax)?);
            let count = count.filter(|count| (1..=COUNT_MAX).contains(count));
            let count = count.ok_or_else(|| Error::other("ERR COUNT must be > 0"))?;
            request.count = count as usize;
        }
        Ok(request)
    }

    /// Finds the entries that are claimed, those that are pending and deleted, and where the next call continues.
    fn find(
        &self,
        stream: StreamView<'_>,
        group: &[u8],
        now: UnixMillis,
    ) -> (Vec<StreamDelivery>, Vec<StreamId>, StreamId) {
        let mut claimed = Vec::new();
        let mut deleted = Vec::new();
        let Some(group) = stream.group(group) else { return (claimed, deleted, StreamId::MIN) };
        let deliveries = group.deliveries(self.start, StreamId::MAX);
        for (looked_at, (delivery, _)) in deliveries.enumerate() {
            let is_full = claimed.len() + deleted.len() >= self.count;
            if is_full || looked_at >= self.count.saturating_mul(ATTEMPTS_PER_ENTRY) {
                return (claimed, deleted, delivery.id);
            }
            if stream.get(delivery.id).is_none() {
                deleted.push(delivery.id);
            } else if is_idle(delivery, self.idle_min, now) {
                let count = delivery.count + u64::from(!self.is_just_id);
                claimed.push(StreamDelivery { time: now, count, ..delivery });
            }
        }
        (claimed, deleted, StreamId::MIN)
    }
}
