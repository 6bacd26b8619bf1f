//! Loads this node's `aclfile` and `requirepass` for the whole cluster, if the cluster has never seen them.
//!
//! The data directory has a copy of the cluster's users. A node that is loading has not registered yet, and checks passwords against it.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::settings::{ACL, SETTINGS_BYTES_MAX};
use annulet_net::{Backoff, LogRateLimiter, fs, task};

use crate::node::Node;
use crate::reconfiguration::credentials::CredentialsChange;
use crate::reconfiguration::settings::{ChangeOutcome, change_cluster};
use crate::state::acl;

/// How long the client ports stay closed while the NameNode does not store the credentials.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// First and longest pause before a change is sent again. Of several nodes that start together, only one succeeds at a time.
const RETRY_FIRST_MS: u64 = 10;
const RETRY_MAX_MS: u64 = 5_000;
/// The file in the data directory with the users that the node has last known.
const USERS_FILE: &str = "users";

/// Starts the task on a node that knows the cluster's settings. Returns when new credentials are in effect, or after a timeout.
pub(crate) async fn start(node: &Arc<Node>) {
    let node = Arc::clone(node);
    let task = tokio::spawn(async move {
        if node.lifecycle.until_stopped(store(&node)).await.is_some() {
            acl::warn_if_overridden(&node.acl, &node.settings.initial);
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

/// Adopts the users in the data directory, if it has any. Blocks.
pub(crate) fn recall_users(node: &Node) {
    let Some(directory) = &node.settings.initial.data_dir else { return };
    let path = directory.join(USERS_FILE);
    let read = || {
        let file = fs::File::open(&path)?;
        let mut bytes = vec![0; file.size()?.min(SETTINGS_BYTES_MAX as u64) as usize];
        file.read_at(&mut bytes, 0).map(|()| bytes)
    };
    match read() {
        Ok(bytes) => node.acl.recall(&String::from_utf8_lossy(&bytes)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => {
            tracing::warn!(%error, "cannot read {path:?}, so no client can log in until this node has registered");
            node.acl.recall("0 user default off");
        }
    }
}

/// Writes the cluster's users to the data directory after each change, until the node stops.
pub(crate) async fn remember_users(node: Arc<Node>) {
    static LOG: LogRateLimiter = LogRateLimiter::new();
    let Some(directory) = &node.settings.initial.data_dir else { return };
    let mut changes = node.slots.changes();
    // The users have the version 0 until the cluster stores some.
    let mut written_version = 0;
    loop {
        tokio::select! {
            biased;
            () = node.lifecycle.stopped() => return,
            _ = changes.wait_for(|_| node.acl.users().version != written_version) => {}
        }
        let users = node.acl.users();
        let path = directory.join(USERS_FILE);
        let text = users.encode();
        let write = move || acl::replace_file(&path, &path.with_extension("tmp"), &text);
        match task::spawn_on_disk(write).await {
            Ok(Ok(())) => written_version = users.version,
            Ok(Err(error)) => {
                LOG.log(|others| tracing::warn!(others, "{error}; trying again"));
                tokio::time::sleep(Duration::from_millis(RETRY_MAX_MS)).await;
            }
            Err(_) => return,
        }
    }
}
