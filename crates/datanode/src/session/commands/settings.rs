//! Changes the settings, users or functions of the whole cluster on behalf of a client.

use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_cluster::settings::{ACL, CLIENT_PAUSE, FUNCTIONS};
use annulet_net::clock;
use annulet_resp::Error;

use crate::peer::requests::{AppliedVersion, AskError, CheckSettings};
use crate::reconfiguration::settings::{
    ChangeOutcome, ConfigChange, change_cluster, namenode_unreachable,
};
use crate::session::connection::state::ConnectionState;

/// The interval at which this node asks another node whether it has applied a change of the cluster's settings.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long another node may take to check a change, or to report whether it has applied a change of the cluster's settings, in milliseconds.
const ROUND_MS: u64 = 500;

/// Asks the cluster's coordinator (the NameNode) to store a change of settings. For ACL users, functions, CLIENT PAUSE and the fsync
/// policy, it also waits until every node has applied the change. The client's next request may rely on it at any node.
pub(crate) async fn change(
    shared: &ConnectionState,
    change: ConfigChange,
) -> Result<ChangeOutcome, Error> {
    // The change would otherwise wait for the link to the NameNode, although the client's user may be outdated.
    if !shared.node.network.lease.is_valid() {
        return Err(namenode_unreachable(&shared.node));
    }
    let needs_confirmation =
        ["fsync", ACL, FUNCTIONS, CLIENT_PAUSE].iter().any(|name| change.sets(name));
    let is_pause = change.sets(CLIENT_PAUSE);
    let controls_eviction = !change.eviction_settings().is_empty();
    check_members(shared, &change).await?;
    let outcome = change_cluster(&shared.node, change).await?;
    if needs_confirmation && outcome == ChangeOutcome::Applied {
        await_members(shared, is_pause).await?;
    } else if controls_eviction {
        // The next write must not get `-OOM` under the old settings. A silent node does not make the change fail.
        _ = tokio::time::timeout(Duration::from_millis(ROUND_MS), await_members(shared, false))
            .await;
    }
    Ok(outcome)
}

/// Asks the other nodes whether they have the memory for a change. A node that does not answer cannot prevent the change, and keeps its
/// values compressed for as long as they do not fit.
async fn check_members(shared: &ConnectionState, change: &ConfigChange) -> Result<(), Error> {
    let request = CheckSettings { values: change.eviction_settings() };
    if request.values.is_empty() {
        return Ok(());
    }
    let view = shared.node.topology.view();
    let me = shared.node.topology.me();
    let others: Vec<_> = view.members_in_service().filter(|member| member.node != me).collect();
    let responses =
        shared.peers().ask_members(&others, request, clock::boot_millis() + ROUND_MS).await;
    responses.into_iter().try_for_each(|response| match response {
        Err(AskError::Failed(error)) => Err(error),
        _ => Ok(()),
    })
}

/// Waits until every node of the cluster has applied the settings that this node has. If `is_pause` is true, it also waits until the
/// writes that began before CLIENT PAUSE have finished on every node.
async fn await_members(shared: &ConnectionState, is_pause: bool) -> Result<(), Error> {
    let view = shared.node.topology.view();
    let deadline = clock::boot_millis() + shared.node.settings.initial.forward_timeout_ms;
    // A node that joins later gets the settings before it serves. One that hangs may be removed before the deadline.
    for member in view.members_in_service() {
        while shared.node.topology.view().is_in_service(&member.node)
            && applied_version(shared, member, is_pause).await.is_none_or(|it| it < view.version())
        {
            if clock::boot_millis() >= deadline {
                let reason = format!(
                    "the setting is stored, but the node {} has not confirmed it; check it with \"annulet status\"",
                    member.node.id
                );
                return Err(Error::Indeterminate { reason });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Asks the node `member` which version of the cluster's settings it has applied. Settings are published with the topology, so this is
/// a topology version. Returns `None` if `member` does not answer in time.
async fn applied_version(
    shared: &ConnectionState,
    member: &MemberInfo,
    is_pause: bool,
) -> Option<u64> {
    let request = AppliedVersion { includes_pause: is_pause };
    let deadline = clock::boot_millis() + ROUND_MS;
    shared.peers().ask_members(&[member], request, deadline).await.pop()?.ok()
}
