//! XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id [id ...]
//!
//! Delivers entries of some streams to a consumer of a group, null when there are none.
//!
//! - `>`: entries that no consumer of the group has got yet. They are pending until XACK, or not at all with `NOACK`.
//! - an id: the entries after it that are pending with this consumer. Those that were deleted have no fields.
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
//! > XREADGROUP GROUP cooks bob STREAMS orders >
//! (nil)
//! > XACK orders cooks 1
//! (integer) 1
//! > XREADGROUP GROUP waiters ann STREAMS orders >
//! (error) NOGROUP No such key 'orders' or consumer group 'waiters' in XREADGROUP with GROUP option

use annulet_store::value::{
    Stream, StreamDeliveries, StreamDelivery, StreamEdit, StreamGroup, StreamId, StreamView,
};

use super::xread::{XreadArgs, begin_stream, begin_streams};
use super::{ids, lag, replies, report_consumer};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xreadgroup",
    summary: "Delivers entries of several streams to a consumer of a group.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(7),
    keys: Keys::Streams(4),
    flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::ACCESS),
    run: Run::Blocking(BlockingSpec {
        run,
        timeout: |args| super::xread::timeout(args, &SPEC),
        pin: None,
        awaits: WakeCondition::Change,
    }),
    extras: &Extras { events: EventRule::Silent, plan: Some(plans::streams), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let request = XreadArgs::parse(args, &SPEC)?;
    let Some((group, consumer)) = request.group else {
        return Err(Error::other("ERR Missing GROUP option for XREADGROUP"));
    };
    let mut streams = Vec::new();
    let mut total = 0;
    for (key, id) in request.streams(args) {
        if cx.view::<Stream>(key)?.and_then(|stream| stream.group(group)).is_none() {
            let problem = replies::no_group(key, group);
            return Err(Error::Other(format!("{problem} in XREADGROUP with GROUP option")));
        }
        let from = parse_from(id)?;
        // The cost of all streams is declared before the first one changes.
        cx.budget_members::<Stream>(key, Cost::Edits, |stream| {
            let available = stream.group(group).map_or(0, |group| match from {
                Some(_) => group.consumer(consumer).map_or(0, |it| it.pending_len() as usize),
                None => super::estimate_range(stream, group.last_id(), StreamId::MAX),
            });
            total += available.min(request.count);
            total
        })?;
        streams.push((key, from));
    }
    let now = cx.now();
    let mut found = Vec::new();
    let mut reply_bytes = 0;
    for (key, from) in streams {
        let Some(view) = cx.view::<Stream>(key)? else { continue };
        let Some(delivery) = Delivery::find(view, &request, from, now) else { continue };
        reply_bytes += delivery.entries.reply_bytes(key, view);
        if let Err(error) = reply.check_room(reply_bytes) {
            // New entries of earlier streams are delivered already. Those of this one stay for the next read.
            if found.iter().any(|(_, entries)| matches!(entries, DeliveredEntries::New(..))) {
                break;
            }
            return Err(error);
        }
        report_consumer(cx, key, group, consumer);
        let mut stream = cx.edit::<Stream>(key)?;
        let is_active = !delivery.pending.is_empty() && from.is_none();
        let active = is_active.then_some(now);
        stream.apply(StreamEdit::SetConsumer { group, consumer, seen: now, active });
        if let Some((last_id, entries_read)) = delivery.position {
            stream.apply(StreamEdit::SetGroup { group, last_id, entries_read });
        }
        if !delivery.pending.is_empty() {
            let deliveries = StreamDeliveries::Given(&delivery.pending);
            stream.apply(StreamEdit::Deliver { group, consumer, deliveries });
        }
        if !matches!(delivery.entries, DeliveredEntries::None) {
            found.push((key, delivery.entries));
        }
    }
    if found.is_empty() {
        reply.null_array();
        return Ok(());
    }
    begin_streams(found.len(), reply);
    for (key, entries) in found {
        begin_stream(key, reply);
        if let Some(stream) = cx.view::<Stream>(key)? {
            entries.write(stream, reply);
        }
    }
    Ok(())
}

/// Reads the id after which pending entries are wanted; `None` for new ones.
fn parse_from(id: &[u8]) -> Result<Option<StreamId>, Error> {
    match id {
        b">" => Ok(None),
        b"$" | b"+" => Err(Error::Other(format!(
            "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this \
             consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return \
             an empty result set.",
            id.escape_ascii()
        ))),
        // In Redis, the highest id means new entries as well.
        _ => ids::parse(id, 0).map(|id| (id != StreamId::MAX).then_some(id)),
    }
}

/// The entries of one stream for a consumer.
struct Delivery {
    entries: DeliveredEntries,
    /// Entries that are pending with the consumer from now on.
    pending: Vec<StreamDelivery>,
    /// The new progress of the group: its last entry, and the number of entries up to there.
    position: Option<(StreamId, Option<u64>)>,
}

/// The entries that are shown.
enum DeliveredEntries {
    None,
    /// All entries from one id to another.
    New(StreamId, StreamId),
    /// Entries with these ids, of which some may be deleted.
    Pending(Vec<StreamId>),
}

impl Delivery {
    /// Finds the entries for the consumer; `None` when there is no such group.
    fn find(
        stream: StreamView<'_>,
        request: &XreadArgs<'_>,
        from: Option<StreamId>,
        now: UnixMillis,
    ) -> Option<Self> {
        let (group, consumer) = request.group?;
        let group = stream.group(group)?;
        Some(match from {
            Some(id) => Self::pending(stream, group, consumer, id, request.count, now),
            None => Self::new(stream, group, request, now),
        })
    }

    /// Finds entries that no consumer has got yet.
    fn new(
        stream: StreamView<'_>,
        group: &StreamGroup,
        request: &XreadArgs<'_>,
        now: UnixMillis,
    ) -> Self {
        let mut last_id = group.last_id();
        let mut entries_read = group.entries_read();
        let mut first = None;
        let mut pending = Vec::new();
        let start = last_id.next().unwrap_or(StreamId::MAX);
        let entries = stream.range(start, StreamId::MAX).filter(|entry| entry.id > group.last_id());
        for entry in entries.take(request.count) {
            first = first.or(Some(entry.id));
            entries_read = lag::entries_read(stream, last_id, entries_read, entry.id);
            last_id = entry.id;
            if !request.is_acknowledged {
                pending.push(StreamDelivery { id: last_id, time: now, count: 1 });
            }
        }
        let entries =
            first.map_or(DeliveredEntries::None, |first| DeliveredEntries::New(first, last_id));
        Self { entries, pending, position: first.map(|_| (last_id, entries_read)) }
    }

    /// Finds entries after an id that the consumer has got and not acknowledged.
    fn pending(
        stream: StreamView<'_>,
        group: &StreamGroup,
        consumer: &[u8],
        after: StreamId,
        count: usize,
        now: UnixMillis,
    ) -> Self {
        let mut ids = Vec::new();
        let mut pending = Vec::new();
        if let (Some(consumer), Some(first)) = (group.consumer(consumer), after.next()) {
            for delivery in group.deliveries_to(consumer, first, StreamId::MAX).take(count) {
                ids.push(delivery.id);
                if stream.get(delivery.id).is_some() {
                    let count = delivery.count + 1;
                    pending.push(StreamDelivery { time: now, count, ..delivery });
                }
            }
        }
        Self { entries: DeliveredEntries::Pending(ids), pending, position: None }
    }
}

impl DeliveredEntries {
    /// Returns about how many bytes [`Self::write`] writes.
    fn reply_bytes(&self, key: &[u8], stream: StreamView<'_>) -> usize {
        let entries_bytes: usize = match self {
            // A command that finds nothing must not wait for room, so that it can block.
            Self::None => return 0,
            Self::New(first, last) => stream.range(*first, *last).map(replies::entry_bytes).sum(),
            Self::Pending(ids) => {
                ids.iter().filter_map(|id| stream.get(*id)).map(replies::entry_bytes).sum()
            }
        };
        Reply::bulk_bytes(key) + entries_bytes
    }

    fn write(&self, stream: StreamView<'_>, reply: &mut Reply<'_>) {
        match self {
            Self::None => reply.array(0),
            Self::New(first, last) => replies::entries(stream.range(*first, *last), reply),
            Self::Pending(ids) => {
                reply.array(ids.len());
                for id in ids {
                    match stream.get(*id) {
                        Some(entry) => replies::entry(entry, reply),
                        None => {
                            reply.array(2);
                            replies::id(*id, reply);
                            reply.null_array();
                        }
                    }
                }
            }
        }
    }
}
