//! What XINFO STREAM FULL shows: entries, groups, consumers and pending entries.

use annulet_store::value::{StreamConsumer, StreamDelivery, StreamGroup, StreamId, StreamView};

use super::number_or_null;
use crate::api::prelude::*;
use crate::families::stream::{lag, replies};

/// Returns about how many items [`write()`] writes.
pub(super) fn size(stream: StreamView<'_>, count: usize) -> usize {
    let groups = stream.groups().map(|group| {
        let lists = 1 + group.consumers_len();
        lists + count.saturating_mul(lists).min(group.pending_len() as usize)
    });
    count.min(stream.len() as usize) + groups.sum::<usize>()
}

/// Writes the last two of the stream's nine pairs, with at most `count` entries, and pending ones of each group and consumer.
pub(super) fn write(stream: StreamView<'_>, count: usize, reply: &mut Reply<'_>) {
    reply.bulk(b"entries");
    replies::entries(stream.range(StreamId::MIN, StreamId::MAX).take(count), reply);
    reply.bulk(b"groups");
    reply.array(stream.groups_len());
    for group in stream.groups() {
        reply.map(7);
        reply.bulk_field("name", group.name());
        reply.bulk(b"last-delivered-id");
        replies::id(group.last_id(), reply);
        number_or_null("entries-read", group.entries_read(), reply);
        number_or_null("lag", lag::lag(stream, group), reply);
        reply.integer_field("pel-count", group.pending_len() as i64);
        reply.bulk(b"pending");
        let deliveries = group.deliveries(StreamId::MIN, StreamId::MAX).take(count);
        let deliveries: Vec<_> = deliveries.collect();
        reply.array(deliveries.len());
        for (delivery, consumer) in deliveries {
            write_delivery(delivery, Some(consumer), reply);
        }
        reply.bulk(b"consumers");
        reply.array(group.consumers_len());
        group.consumers().for_each(|consumer| write_consumer(group, consumer, count, reply));
    }
}

fn write_consumer(
    group: &StreamGroup,
    consumer: &StreamConsumer,
    count: usize,
    reply: &mut Reply<'_>,
) {
    reply.map(5);
    reply.bulk_field("name", consumer.name());
    reply.integer_field("seen-time", consumer.seen().0 as i64);
    reply.integer_field("active-time", consumer.active().map_or(-1, |active| active.0 as i64));
    reply.integer_field("pel-count", consumer.pending_len() as i64);
    reply.bulk(b"pending");
    let deliveries = group.deliveries_to(consumer, StreamId::MIN, StreamId::MAX).take(count);
    let deliveries: Vec<_> = deliveries.collect();
    reply.array(deliveries.len());
    deliveries.into_iter().for_each(|delivery| write_delivery(delivery, None, reply));
}

/// Writes a delivery, with the consumer if it is not clear.
fn write_delivery(
    delivery: StreamDelivery,
    consumer: Option<&StreamConsumer>,
    reply: &mut Reply<'_>,
) {
    reply.array(3 + usize::from(consumer.is_some()));
    replies::id(delivery.id, reply);
    if let Some(consumer) = consumer {
        reply.bulk(consumer.name());
    }
    reply.integer(delivery.time.0 as i64);
    reply.integer(delivery.count as i64);
}
