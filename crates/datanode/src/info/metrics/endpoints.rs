//! The HTTP endpoints of the metrics port: `/metrics`, `/healthz` and `/readyz`.

use std::cell::RefCell;
use std::sync::Arc;

use annulet_cluster::message::MemberState;
use annulet_commands::Mode;
use annulet_net::clock;
use annulet_net::http::Response;
use tokio::sync::watch;

use super::{MetricsSnapshot, exposition};
use crate::node::Node;
use crate::state::lifecycle::{DrainState, OpenError};

/// Metrics are computed at most this often, in milliseconds, since that locks every slot once.
const INTERVAL_MS: u64 = 100;

/// Whether the client ports are open, once that is known.
type PortsOpenFlag = watch::Receiver<Option<Result<(), OpenError>>>;

/// Returns the function that answers the requests of the metrics port by path.
pub(crate) fn pages(
    node: &Arc<Node>,
    opened: PortsOpenFlag,
) -> impl Fn(&str) -> Option<Response> + use<> {
    let node = Arc::clone(node);
    let latest = RefCell::new((0, Response::ok(""), 0));
    move |path| match path {
        "/metrics" => {
            let now_ms = clock::boot_millis();
            let mut latest = latest.borrow_mut();
            // A new password hides the key names at once.
            let generation = node.acl.generation();
            if latest.0 == 0 || now_ms >= latest.0 + INTERVAL_MS || latest.2 != generation {
                *latest = (now_ms, Response::ok(metrics(&node)), generation);
            }
            Some(latest.1.clone())
        }
        "/healthz" => Some(Response::ok("ok\n")),
        "/readyz" => Some(match not_ready_reason(&node, &opened) {
            None => Response::ok("ok\n"),
            Some(reason) => Response::unavailable(format!("{reason}\n")),
        }),
        _ => None,
    }
}

fn metrics(node: &Arc<Node>) -> String {
    let address = &node.settings.resolved.listen.client;
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    exposition(&MetricsSnapshot::new(node, Mode::Standalone, port.unwrap_or_default()))
}

/// Returns why clients should use another node; `None`: they should not.
fn not_ready_reason(node: &Node, opened: &PortsOpenFlag) -> Option<String> {
    if let Some(reason) = node.lifecycle.suspension.reason() {
        return Some(reason);
    }
    match &*opened.borrow() {
        None if node.lifecycle.is_loading() => {
            return Some("loading the data directory, or waiting for the NameNode".to_owned());
        }
        None => return Some("waiting for the NameNode, or for slots without an owner".to_owned()),
        Some(Err(error)) => return Some(error.to_string()),
        Some(Ok(())) => {}
    }
    let view = node.topology.view();
    if let Some(problem) = node.lifecycle.health.problem(view.policy()) {
        return Some(format!("this node is unhealthy or demoted: {problem}"));
    }
    // One unreachable node may be at fault itself.
    let unreachable = node.network.unreachable.broken(&view).len();
    if !node.network.has_namenode() && unreachable >= 2 && 2 * unreachable > view.members().len() {
        return Some(
            "this node reaches neither the NameNode nor most of the other DataNodes".to_owned(),
        );
    }
    let is_joining =
        view.member(&node.topology.me().id).is_some_and(|it| it.state == MemberState::Joining);
    if is_joining && view.policy().replicas > 0 {
        return Some("waiting for the initial sync of this node's slots and replicas".to_owned());
    }
    match *node.lifecycle.drain.borrow() {
        DrainState::Staying | DrainState::Refused(_) => None,
        DrainState::Requested { .. } | DrainState::Leaving { .. } => Some("draining".to_owned()),
        DrainState::Drained { .. } => Some("drained".to_owned()),
    }
}
