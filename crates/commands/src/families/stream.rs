//! Commands on streams.

mod deletion;
mod ids;
mod lag;
mod replies;
mod trimming;
pub(crate) mod xack;
pub(crate) mod xackdel;
pub(crate) mod xadd;
pub(crate) mod xautoclaim;
pub(crate) mod xclaim;
pub(crate) mod xdel;
pub(crate) mod xdelex;
pub(crate) mod xgroup;
pub(crate) mod xinfo;
pub(crate) mod xlen;
pub(crate) mod xpending;
pub(crate) mod xrange;
pub(crate) mod xread;
pub(crate) mod xreadgroup;
pub(crate) mod xsetid;
pub(crate) mod xtrim;

use annulet_store::value::{Stream, StreamId, StreamView};

use crate::api::context::Context;
use crate::api::events::EventClass;
use crate::api::spec::Spec;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &xack::SPEC,
    &xackdel::SPEC,
    &xadd::SPEC,
    &xautoclaim::SPEC,
    &xclaim::SPEC,
    &xdel::SPEC,
    &xdelex::SPEC,
    &xgroup::SPEC,
    &xgroup::create::SPEC,
    &xgroup::createconsumer::SPEC,
    &xgroup::delconsumer::SPEC,
    &xgroup::destroy::SPEC,
    &xgroup::help::SPEC,
    &xgroup::setid::SPEC,
    &xinfo::SPEC,
    &xinfo::consumers::SPEC,
    &xinfo::groups::SPEC,
    &xinfo::help::SPEC,
    &xinfo::stream::SPEC,
    &xlen::SPEC,
    &xpending::SPEC,
    &xrange::XRANGE,
    &xrange::XREVRANGE,
    &xread::SPEC,
    &xreadgroup::SPEC,
    &xsetid::SPEC,
    &xtrim::SPEC,
];

/// Reports the event of a new consumer if the group has none of this name. Must be called before the consumer is made.
fn report_consumer(cx: &mut Context<'_>, key: &[u8], group: &[u8], consumer: &[u8]) {
    if !cx.collects_events() {
        return;
    }
    let group = cx.view::<Stream>(key).ok().flatten().and_then(|stream| stream.group(group));
    if group.is_some_and(|group| group.consumer(consumer).is_none()) {
        cx.report_event(EventClass::Stream, "xgroup-createconsumer", key);
    }
}

/// Returns the number of entries from `first` to `last`, give or take a page.
fn estimate_range(stream: StreamView<'_>, first: StreamId, last: StreamId) -> usize {
    stream.about_before(last).saturating_sub(stream.about_before(first))
}

/// Returns the number of pending entries of a group; 0 if there is no such group.
fn pending_len(stream: StreamView<'_>, group: &[u8]) -> usize {
    stream.group(group).map_or(0, |group| group.pending_len() as usize)
}
