//! Answers reads from the [near cache](crate::state::near_cache).

use std::rc::Rc;

use annulet_commands::{Mode, number};
use annulet_net::clock;
use annulet_ring::Slot;
use bytes::BytesMut;

use crate::exec::call::RequestHead;
use crate::node::Node;
use crate::session::connection::Connection;
use crate::session::connection::order::PendingCommand;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::state::near_cache::{CacheKey, REQUEST_BYTES_MAX};

/// Answers a request for a slot of another node, if the near cache has its reply. Returns false if the request has to be forwarded.
#[inline(never)]
pub(super) fn answer(
    connection: &mut Connection,
    node: &Node,
    request: &Request<'_>,
    slots: &[Slot],
) -> bool {
    let (Some(encoded), &[slot]) = (request.encoded, slots) else { return false };
    let shared = Rc::clone(&connection.shared);
    let first_key = request.spec.keys.first(request.args).map(|at| request.args.at(at));
    let cache = &node.network.near_cache;
    first_key.is_some_and(|key| cache.note_command(key, request.spec.is_write()))
        // The read must not overtake an earlier command of its connection.
        && !shared.has_queued(slots)
        && look_up(&shared, request.head(), slot, encoded, |bytes| {
            connection.reply(|reply| reply.raw(bytes));
            node.stats.calls.count(number(request.spec), 1);
        })
}

/// Appends the reply to a read of a batch to `out`, if the near cache has it. Returns false if the read has to be forwarded.
pub(super) fn answer_queued(
    shared: &ConnectionState,
    command: &PendingCommand,
    out: &mut BytesMut,
) -> bool {
    shared.node.network.near_cache.bytes_max() > 0
        && look_up(shared, command.head, command.slots[0], &command.request, |bytes| {
            out.extend_from_slice(bytes)
        })
}

/// Passes the cached reply to an encoded request to `on_hit`, and returns whether there is one.
fn look_up(
    shared: &ConnectionState,
    head: RequestHead,
    slot: Slot,
    request: &[u8],
    on_hit: impl FnOnce(&[u8]),
) -> bool {
    let RequestHead { spec, db, version } = head;
    let node = &shared.node;
    if !spec.is_near_cacheable()
        || request.len() > REQUEST_BYTES_MAX
        || shared.mode == Mode::Cluster
        // A client with CLIENT TRACKING has a cache of its own, which is kept consistent with the replies of owners.
        || shared.tracker_id.get() != 0
        // Each miss has to publish an event.
        || node.pubsub.key_events.has_misses()
    {
        return false;
    }
    node.network.near_cache.look_up(
        CacheKey { slot, db, version, request },
        clock::boot_millis,
        |cached| {
            on_hit(&cached.bytes);
            node.stats.count_near_cache_hit(cached.lookups);
        },
    )
}
