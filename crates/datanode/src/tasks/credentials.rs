//! Loads this node's `aclfile` and `requirepass` for the whole cluster, if the cluster has never seen them.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::settings::ACL;
use annulet_net::Backoff;

use crate::node::Node;
use crate::reconfiguration::credentials::CredentialsChange;
use crate::reconfiguration::settings::{ChangeOutcome, change_cluster};
use crate::state::acl;

/// How long the client ports stay closed while the NameNode does not store the credentials.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// First and longest pause before a change is sent again. Of several nodes that start together, only one succeeds at a time.
const RETRY_FIRST_MS: u64 = 10;
const RETRY_MAX_MS: u64 = 5_000;

/// Starts the task on a node that knows the cluster's settings. Returns when new credentials are in effect, or after a timeout.
pub(crate) async fn start(node: &Arc<Node>) {
    let node = Arc::clone(node);
    let task = tokio::spawn(async move {
        let mut stop = node.lifecycle.stop.subscribe();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = store(&node) => acl::warn_if_overridden(&node.acl, &node.settings.initial),
        }
    });
    let _ = tokio::time::timeout(START_TIMEOUT, task).await;
}

/// Sends the credentials that are new to the cluster, until the NameNode has stored them.
async fn store(node: &Node) {
    let mut backoff = Backoff::new(RETRY_FIRST_MS, RETRY_MAX_MS);
    let mut is_logged = false;
    loop {
        let change = CredentialsChange::at_start(node);
        if change.is_empty() {
            return;
        }
        let changes_users = change.sets(ACL);
        match change_cluster(node, change).await {
            Ok(ChangeOutcome::Applied) if changes_users => {
                return tracing::info!(
                    "this node's aclfile or requirepass now holds for the whole cluster"
                );
            }
            Ok(ChangeOutcome::Applied) => return,
            Err(error) if !std::mem::replace(&mut is_logged, true) => {
                tracing::warn!(%error, "cannot store this node's aclfile or requirepass, so they may not count yet; trying again");
            }
            Ok(ChangeOutcome::Conflict) | Err(_) => {}
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}
