//! Changes settings, users or functions of the whole cluster for a client.

use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_cluster::settings::{ACL, CLIENT_PAUSE, FUNCTIONS};
use annulet_net::clock;
use annulet_resp::Error;

use crate::peer::requests::AppliedVersion;
use crate::reconfiguration::settings::{ChangeOutcome, ConfigChange, change_cluster};
use crate::session::connection::state::ConnectionState;

/// How often nodes are asked whether they have applied a change.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a node has for one answer, in milliseconds.
const ROUND_MS: u64 = 500;

/// Has the NameNode store a change. Users, functions, a pause and the fsync policy then hold on every member, because the client's next step may rely
/// on them anywhere.
pub(crate) async fn change(
    shared: &ConnectionState,
    change: ConfigChange,
) -> Result<ChangeOutcome, Error> {
    let needs_confirmation =
        ["fsync", ACL, FUNCTIONS, CLIENT_PAUSE].iter().any(|name| change.sets(name));
    let is_pause = change.sets(CLIENT_PAUSE);
    let outcome = change_cluster(&shared.node, change).await?;
    if needs_confirmation && outcome == ChangeOutcome::Applied {
        await_members(shared, is_pause).await?;
    }
    Ok(outcome)
}

/// Waits until every member has applied the settings that this node has, and for a pause until its earlier writes have ended.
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

/// Returns the topology version whose settings a member has applied; `None` without an answer.
async fn applied_version(
    shared: &ConnectionState,
    member: &MemberInfo,
    is_pause: bool,
) -> Option<u64> {
    let request = AppliedVersion { includes_pause: is_pause };
    let deadline = clock::boot_millis() + ROUND_MS;
    shared.peers().ask_members(&[member], request, deadline).await.pop()?.ok()
}
