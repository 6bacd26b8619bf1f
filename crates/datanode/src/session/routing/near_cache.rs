//! Answers reads from the [near cache](crate::state::near_cache).

use annulet_commands::{Mode, number};
use annulet_net::clock;
use annulet_ring::Slot;

use crate::node::Node;
use crate::session::connection::Connection;
use crate::session::connection::request::Request;
use crate::state::near_cache::{CacheKey, REQUEST_BYTES_MAX};

/// Answers a request for a slot of another node, if the near cache has its reply. Returns false if the request has to be forwarded.
#[inline(never)]
pub(super) fn answer(
    connection: &mut Connection,
    node: &Node,
    request: &Request<'_>,
    slots: &[Slot],
) -> bool {
    let Request { spec, args, db, version, .. } = *request;
    let (Some(encoded), &[slot]) = (request.encoded, slots) else { return false };
    let cache = &node.network.near_cache;
    let is_seldom_written =
        spec.keys.first(args).is_some_and(|at| cache.note_command(args.at(at), spec.is_write()));
    if !is_seldom_written
        || !spec.is_near_cacheable()
        || encoded.len() > REQUEST_BYTES_MAX
        || connection.shared.mode == Mode::Cluster
        // A client with CLIENT TRACKING has a cache of its own, which is kept consistent with the replies of owners.
        || connection.session.tracking.is_some()
        // Each miss has to publish an event.
        || node.pubsub.key_events.has_misses()
        // The read must not overtake an earlier command of its connection.
        || connection.shared.has_queued(slots)
    {
        return false;
    }
    let key = CacheKey { slot, db, version, request: encoded };
    cache.look_up(key, clock::boot_millis, |cached| {
        connection.reply(|reply| reply.raw(&cached.bytes));
        node.stats.calls.count(number(spec), 1);
        node.stats.count_near_cache_hit(cached.lookups);
    })
}
