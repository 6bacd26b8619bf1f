//! XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]
//!
//! Gives pending entries of a consumer group to another consumer, if their last delivery was at least `min-idle-time`
//! milliseconds ago, and returns them. Those that were deleted from the stream are pending no longer.
//!
//! - `IDLE`, `TIME`: when they count as delivered, instead of now; `RETRYCOUNT`: how often, instead of once more.
//! - `FORCE`: entries that are not pending are claimed as well. `JUSTID`: only ids are returned, and the number of deliveries
//!   stays.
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
//! > XCLAIM orders cooks bob 0 1 JUSTID
//! 1) "1-0"
//! > XCLAIM orders cooks bob 60000 1
//! (empty array)

use std::collections::BTreeMap;

use annulet_store::value::{
    Stream, StreamDeliveries, StreamDelivery, StreamEdit, StreamId, StreamIds, StreamView,
};

use super::{ids, replies, report_consumer};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xclaim",
    summary: "Assigns pending entries of a consumer group to another consumer.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(6),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Silent, ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let name = args.at(2);
    let consumer = args.at(3);
    let now = cx.now();
    let group = cx.view::<Stream>(key)?.and_then(|stream| stream.group(name));
    let last_id = group.ok_or_else(|| replies::no_group(key, name))?.last_id();
    let request = XclaimArgs::parse(args, now)?;
    report_consumer(cx, key, name, consumer);
    let mut stream = cx.edit::<Stream>(key)?;
    let (claimed, deleted) = request.find(stream.view(), name, now);
    write_claimed(stream.view(), &claimed, request.is_just_id, reply);
    reply.check_room(0)?;
    if request.last_id > last_id {
        let entries_read = stream.view().group(name).and_then(|group| group.entries_read());
        let last_id = request.last_id;
        stream.apply(StreamEdit::SetGroup { group: name, last_id, entries_read });
    }
    Claims { group: name, consumer, claimed, deleted }.apply(now, |edit| {
        stream.apply(edit);
    });
    Ok(())
}

/// Writes the entries that were claimed, or only their ids.
pub(super) fn write_claimed(
    stream: StreamView<'_>,
    claimed: &[StreamDelivery],
    is_just_id: bool,
    reply: &mut Reply<'_>,
) {
    reply.array(claimed.len());
    for StreamDelivery { id, .. } in claimed {
        match stream.get(*id).filter(|_| !is_just_id) {
            Some(entry) => replies::entry(entry, reply),
            None => replies::id(*id, reply),
        }
    }
}

/// The changes to pending entries.
pub(super) struct Claims<'a> {
    pub(super) group: &'a [u8],
    pub(super) consumer: &'a [u8],
    /// Entries that are pending with the consumer from now on.
    pub(super) claimed: Vec<StreamDelivery>,
    /// Deleted entries, which are no longer pending.
    pub(super) deleted: Vec<StreamId>,
}

impl Claims<'_> {
    /// Passes the edits for these changes to `apply`.
    pub(super) fn apply(&self, now: UnixMillis, mut apply: impl FnMut(StreamEdit<'_>)) {
        let group = self.group;
        let consumer = self.consumer;
        let active = (!self.claimed.is_empty()).then_some(now);
        apply(StreamEdit::SetConsumer { group, consumer, seen: now, active });
        if !self.deleted.is_empty() {
            apply(StreamEdit::Acknowledge { group, ids: StreamIds::Given(&self.deleted) });
        }
        if !self.claimed.is_empty() {
            let deliveries = StreamDeliveries::Given(&self.claimed);
            apply(StreamEdit::Deliver { group, consumer, deliveries });
        }
    }
}

/// The arguments of XCLAIM after the name of the consumer.
struct XclaimArgs {
    idle_min: u64,
    ids: Vec<StreamId>,
    /// The time of delivery that the entries get.
    time: UnixMillis,
    count: Option<u64>,
    is_forced: bool,
    is_just_id: bool,
    last_id: StreamId,
}

impl XclaimArgs {
    fn parse(args: Args<'_>, now: UnixMillis) -> Result<Self, Error> {
        let mut request = Self {
            idle_min: idle_min(args.at(4), "XCLAIM")?,
            ids: (5..args.len()).map_while(|at| ids::parse(args.at(at), 0).ok()).collect(),
            time: now,
            count: None,
            is_forced: false,
            is_just_id: false,
            last_id: StreamId::MIN,
        };
        let mut options = args.iter().skip(5 + request.ids.len());
        while let Some(option) = options.next() {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            if is(b"force") {
                request.is_forced = true;
                continue;
            }
            if is(b"justid") {
                request.is_just_id = true;
                continue;
            }
            let unknown =
                || Error::Other(format!("ERR Unrecognized XCLAIM option '{}'", typed(option)));
            let value = options.next().ok_or_else(unknown)?;
            let number = |name: &str| {
                let problem = || format!("ERR Invalid {name} option argument for XCLAIM");
                parse_integer(value).ok_or_else(|| Error::Other(problem()))
            };
            // An invalid time counts as now, since clocks of clients differ.
            let time = |time: Option<i64>| match time.and_then(|time| u64::try_from(time).ok()) {
                Some(time) if time <= now.0 => UnixMillis(time),
                _ => now,
            };
            match () {
                () if is(b"idle") => {
                    request.time = time((now.0 as i64).checked_sub(number("IDLE")?));
                }
                () if is(b"time") => request.time = time(Some(number("TIME")?)),
                () if is(b"retrycount") => request.count = number("RETRYCOUNT")?.try_into().ok(),
                () if is(b"lastid") => request.last_id = ids::parse(value, 0)?,
                () => return Err(unknown()),
            }
        }
        Ok(request)
    }

    /// Finds the entries that are claimed, and those that are pending and deleted.
    fn find(
        &self,
        stream: StreamView<'_>,
        group: &[u8],
        now: UnixMillis,
    ) -> (Vec<StreamDelivery>, Vec<StreamId>) {
        let mut claimed = Vec::new();
        let mut deleted = Vec::new();
        // An id may be given twice: the second time it has been claimed already.
        let mut again = BTreeMap::new();
        for &id in &self.ids {
            let pending = stream.group(group).and_then(|group| group.delivery(id));
            if stream.get(id).is_none() {
                deleted.extend(pending.map(|_| id));
                continue;
            }
            let pending = again.get(&id).copied().or(pending.map(|(delivery, _)| delivery));
            let count = match pending {
                Some(delivery) if !is_idle(delivery, self.idle_min, now) => continue,
                Some(delivery) => delivery.count,
                None if self.is_forced => 1,
                None => continue,
            };
            let count = self.count.unwrap_or(count + u64::from(!self.is_just_id));
            let delivery = StreamDelivery { id, time: self.time, count };
            claimed.push(delivery);
            again.insert(id, delivery);
        }
        (claimed, deleted)
    }
}

/// Reads the minimum time since the last delivery, in milliseconds.
pub(super) fn idle_min(text: &[u8], command: &str) -> Result<u64, Error> {
    let problem = || Error::Other(format!("ERR Invalid min-idle-time argument for {command}"));
    Ok(parse_integer(text).ok_or_else(problem)?.max(0) as u64)
}

/// Returns whether the last delivery was at least `idle_min` milliseconds ago.
pub(super) fn is_idle(delivery: StreamDelivery, idle_min: u64, now: UnixMillis) -> bool {
    idle_min == 0 || now.0.saturating_sub(delivery.time.0) >= idle_min
}
