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

/// INFO waits at most this many milliseconds for other nodes, and then leaves their databases out. It does not fail, because
/// clients send INFO to check a new connection.
const TIMEOUT_MS: u64 = 1000;
/// The delay before INFO asks again about a database that is changing its owner.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Returns whether an INFO request with these arguments lists the unsharded databases, for which other nodes have to be asked.
pub(crate) fn needs_other_nodes(mode: Mode, args: Args<'_>) -> bool {
    mode == Mode::Unsharded && is_info_section_wanted(KEYSPACE, true, args)
}

/// Runs INFO inside a barrier, and returns its reply.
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

/// Counts the keys of all unsharded databases whose owners answer within [`TIMEOUT_MS`].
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
