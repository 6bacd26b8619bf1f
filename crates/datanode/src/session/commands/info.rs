//! Runs INFO on the unsharded port. There its keyspace section lists all databases, so their owners are asked for the numbers of
//! keys.

use std::time::Duration;

use annulet_commands::{Mode, is_info_section_wanted};
use annulet_net::clock;
use annulet_resp::{Args, Reply, Version};
use bytes::BytesMut;

use crate::info::metrics;
use crate::info::metrics::{KEYSPACE, MetricsSnapshot};
use crate::info::server_view::host_and_port;
use crate::memory::database_sizes::UnshardedDbSizes;
use crate::peer::requests::CountDatabases;
use crate::session::connection::state::ConnectionState;

/// INFO waits at most this many milliseconds for the key counts of other nodes. It then omits their databases instead of failing,
/// because clients send INFO to check a new connection.
const TIMEOUT_MS: u64 = 1000;
/// The delay before INFO asks again for key counts that are still missing, for example because a database is moving to another node.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Returns whether INFO needs key counts from other nodes. It does for the keyspace section on the unsharded port, where each database
/// is kept whole on some node of the cluster.
pub(crate) fn needs_other_nodes(mode: Mode, args: Args<'_>) -> bool {
    mode == Mode::Unsharded && is_info_section_wanted(KEYSPACE, true, args)
}

/// Returns the reply to INFO, with the key counts of all databases collected from the nodes that own them.
pub(crate) async fn run(shared: &ConnectionState, args: Args<'_>, version: Version) -> BytesMut {
    let counts = count(shared).await;
    let port = host_and_port(&shared.client.session().local).1;
    let mut figures = MetricsSnapshot::new(&shared.node, Mode::Unsharded, port);
    figures.cluster_counts = Some(counts);
    let text = metrics::info(&figures, &|name, usual| is_info_section_wanted(name, usual, args));
    let mut out = BytesMut::new();
    Reply::new(&mut out, version).verbatim("txt", &text);
    out
}

/// Collects the key count of each unsharded database (a database that is kept whole on one node). A database is left out if its node
/// does not answer within [`TIMEOUT_MS`].
async fn count(shared: &ConnectionState) -> UnshardedDbSizes {
    let until_ms = clock::boot_millis() + TIMEOUT_MS;
    let mut counts = UnshardedDbSizes::default();
    loop {
        counts.count_local(&shared.node.memory);
        let missing = counts.missing_slots().collect();
        let answers = shared.peers().ask_owners(&missing, until_ms, |_| CountDatabases).await;
        answers.iter().flatten().for_each(|theirs| counts.merge(theirs));
        if counts.missing_slots().next().is_none() || clock::boot_millis() >= until_ms {
            return counts;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
