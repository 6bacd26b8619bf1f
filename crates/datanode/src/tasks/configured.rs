//! Stores the values with which this node was started in the cluster's settings, and with them the users of an edited ACL file.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::settings::ACL;
use annulet_net::Backoff;
use tokio::sync::oneshot;

use crate::node::Node;
use crate::reconfiguration::configured::{ConfiguredChange, warn_of_overrides};
use crate::reconfiguration::settings::{ChangeOutcome, change_cluster};
use crate::state::acl;

/// How long the client ports stay closed while the NameNode does not store the values.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// First and longest pause before a change is sent again. After a CONFIG SET all nodes send one, and only one of them succeeds at a time.
const RETRY_FIRST_MS: u64 = 10;
const RETRY_MAX_MS: u64 = 5_000;

/// Starts the task on a node that knows the cluster's settings. Returns when the edits of the node's own settings are in effect, or
/// after a timeout.
pub(crate) async fn start(node: &Arc<Node>) {
    let (sender, stored) = oneshot::channel();
    let node = Arc::clone(node);
    tokio::spawn(async move {
        let mut stop = node.lifecycle.stop.subscribe();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = run(&node, sender) => {}
        }
    });
    let _ = tokio::time::timeout(START_TIMEOUT, stored).await;
}

async fn run(node: &Node, stored: oneshot::Sender<()>) {
    let latest_version = || node.topology.view().settings().latest_version();
    let mut changes = node.slots.state_changes();
    let mut version = latest_version();
    store(node, true).await;
    acl::warn_if_overridden(&node.acl, &node.settings.initial);
    warn_of_overrides(node);
    let _ = stored.send(());
    loop {
        if version != latest_version() {
            version = latest_version();
            store(node, false).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Sends what the cluster does not know of the node's own settings, until the NameNode has stored it.
async fn store(node: &Node, is_start: bool) {
    let mut backoff = Backoff::new(RETRY_FIRST_MS, RETRY_MAX_MS);
    let mut is_logged = false;
    loop {
        let mut change = ConfiguredChange::new(node);
        if is_start {
            change.note_start(node);
        }
        change.note_overrides(node);
        let change = change.finish();
        if change.is_empty() {
            return;
        }
        let changes_users = change.sets(ACL);
        match change_cluster(node, change).await {
            Ok(ChangeOutcome::Applied) if changes_users => {
                return tracing::info!(
                    "aclfile or requirepass was edited, and now holds for the whole cluster"
                );
            }
            Ok(ChangeOutcome::Applied) => return,
            Err(error) if !std::mem::replace(&mut is_logged, true) => {
                tracing::warn!(%error, "cannot report this node's own settings, so edits of them may not count yet; trying again");
            }
            Ok(ChangeOutcome::Conflict) | Err(_) => {}
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}
