//! INFO on the unsharded port, which lists all databases: their owners are asked for the numbers of keys.

use std::rc::Rc;
use std::time::Duration;

use annulet_commands::{Mode, Spec, is_info_section_wanted};
use annulet_net::clock;
use annulet_resp::{Args, Reply, Version};
use annulet_ring::{Slot, SlotSet};
use bytes::BytesMut;

use crate::info::metrics;
use crate::info::metrics::{KEYSPACE, MetricsSnapshot};
use crate::info::server_view::host_and_port;
use crate::memory::database_sizes::UnshardedDbSizes;
use crate::peer::wire::GatherRequest;
use crate::peer::{PeerResponse, exchange};
use crate::session::barrier;
use crate::session::connection::state::{ConnectionState, Request};
use crate::session::routing::owners::by_owner;

/// How long INFO waits for other nodes. It then leaves their databases out and does not fail, because clients send INFO to
/// check a new connection.
const TIMEOUT_MS: u64 = 1000;
/// Pause before a database that is changing its owner is asked for again.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The request that makes another node count its unsharded databases.
const REQUEST: &[u8] = b"*1\r\n$4\r\nINFO\r\n";

/// Returns whether a request is an INFO that lists the unsharded databases.
pub(crate) fn needs_other_nodes(mode: Mode, spec: &Spec, args: Args<'_>) -> bool {
    mode == Mode::Unsharded && spec.name == "info" && is_info_section_wanted(KEYSPACE, true, args)
}

/// Runs INFO on an idle connection.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async move |shared, command, out| {
        *out = run(shared, command.args.as_args(), command.head.version).await;
        Ok(())
    });
}

/// Runs INFO within a barrier. Returns its reply.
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
    let link_deadline = clock::boot_millis() + shared.node.settings.initial.forward_timeout_ms;
    let db = Mode::Unsharded.first_db();
    let mut counts = UnshardedDbSizes::default();
    loop {
        counts.count_local(&shared.node.memory);
        let owners = by_owner::<SlotSet, Slot>(shared, counts.missing_slots().map(|it| (it, it)));
        let mut answers = Vec::new();
        for (route, slots) in owners.remote {
            answers.push(exchange(&route.owner, link_deadline, |id, out| {
                GatherRequest { id, db, topology: route.topology, slots, request: REQUEST }
                    .encode(out);
            }));
        }
        for answer in answers {
            let left = Duration::from_millis(until_ms.saturating_sub(clock::boot_millis()));
            // An answer that has arrived is taken also after the timeout.
            if let Ok(PeerResponse::Gathered(parts)) =
                tokio::time::timeout(left, answer.response()).await
            {
                parts.iter().for_each(|(_, part)| counts.merge_encoded(part));
            }
        }
        if counts.missing_slots().next().is_none() || clock::boot_millis() >= until_ms {
            return counts;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
