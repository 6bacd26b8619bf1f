//! Runs INFO with its keyspace section. On the client port that section lists all unsharded databases, so their owners are asked for the
//! numbers of keys.

use std::time::Duration;

use annulet_commands::{Mode, is_info_section_wanted};
use annulet_net::clock;
use annulet_resp::{Args, Version};
use bytes::BytesMut;

use crate::info::metrics;
use crate::info::metrics::{KEYSPACE, MetricsSnapshot};
use crate::info::server_view::host_and_port;
use crate::memory::database_sizes::UnshardedDbSizes;
use crate::peer::requests::CountDatabases;
use crate::session::connection::state::ConnectionState;
use crate::util::encode;
use crate::util::notify;

/// INFO waits at most this many milliseconds for the key counts of other nodes. It then omits their databases instead of failing,
/// because clients send INFO to check a new connection.
const TIMEOUT_MS: u64 = 1000;
/// The timeout for a client of a sharded database, which depends on none of the counts.
const SHORT_TIMEOUT_MS: u64 = 200;
/// The delay before INFO asks again for key counts that are still missing, for example because a database is moving to another node.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Returns whether INFO needs key counts from other nodes. Cluster clients ask every node themselves.
pub(crate) fn needs_other_nodes(shared: &ConnectionState, args: Args<'_>) -> bool {
    shared.mode == Mode::Standalone
        && !shared.node.lifecycle.is_loading()
        && is_info_section_wanted(KEYSPACE, true, args)
}

/// Returns the reply to INFO, with the key counts of all databases collected from the nodes that own them.
pub(crate) async fn run(shared: &ConnectionState, args: Args<'_>, version: Version) -> BytesMut {
    let db = shared.on_connection(|connection| connection.session.db).await.unwrap_or_default();
    let counts = count(shared, if db.is_unsharded() { TIMEOUT_MS } else { SHORT_TIMEOUT_MS }).await;
    let port = host_and_port(&shared.client.session().local).1;
    let mut figures = MetricsSnapshot::new(&shared.node, shared.mode, port).in_database(db);
    figures.cluster_counts = Some(counts);
    let text = metrics::info(&figures, &|name, usual| is_info_section_wanted(name, usual, args));
    encode::reply(version, |reply| reply.verbatim("txt", &text))
}

/// Collects the key count of each unsharded database (a database that is kept whole on one node). A database is left out if its node
/// does not answer within `timeout_ms`.
async fn count(shared: &ConnectionState, timeout_ms: u64) -> UnshardedDbSizes {
    let until_ms = clock::boot_millis() + timeout_ms;
    let mut counts = UnshardedDbSizes::default();
    loop {
        counts.count_local(&shared.node.memory);
        let missing = counts.missing_slots(&shared.node.memory).collect();
        // The requests have the usual deadline, because a short one would make a slow node count as unreachable.
        let peers = shared.peers();
        for (_, call) in
            peers.send_to_owners(&missing, peers.usual_deadline(), |_, _| CountDatabases).remote
        {
            if let Ok(Ok(theirs)) =
                tokio::time::timeout(notify::until(until_ms), call.response()).await
            {
                counts.merge(&theirs);
            }
        }
        if counts.missing_slots(&shared.node.memory).next().is_none()
            || clock::boot_millis() >= until_ms
        {
            return counts;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
