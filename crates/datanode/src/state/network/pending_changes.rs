//! Changes of the cluster's settings: this node sends them to the NameNode and waits until they hold here.
//!
//! When the client has been told that the NameNode is down, its change is not sent any more.

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_cluster::coordinator::RECOVERY_WAIT_MS;
use annulet_cluster::message::ToNameNode;
use annulet_cluster::settings::{Settings, VERSION_CONFLICT};
use annulet_resp::Error;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::node::Node;
use crate::reconfiguration::settings::ConfigChange;

/// How long a change may wait for the link to the NameNode.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the NameNode may take to answer then: after a start it decides nothing for a while.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(RECOVERY_WAIT_MS + 1000);

/// Changes that clients wait for.
#[derive(Default)]
pub(crate) struct PendingConfigChanges(Mutex<ConfigChangeTable>);

#[derive(Default)]
struct ConfigChangeTable {
    issued: u64,
    by_number: BTreeMap<u64, PendingConfigChange>,
}

struct PendingConfigChange {
    is_sent: bool,
    /// Receives the reason for a refusal, or `None` when the change was made.
    answer: oneshot::Sender<Option<String>>,
}

impl PendingConfigChanges {
    /// Marks a change as sent. False: its client does not wait any more, and the message must be dropped.
    pub(crate) fn start_sending(&self, message: &ToNameNode) -> bool {
        let ToNameNode::Change { number, .. } = message else { return true };
        let mut waiting = self.0.lock();
        let pending = waiting.by_number.get_mut(number);
        pending.map(|pending| pending.is_sent = true).is_some()
    }

    /// Handles the answer of the NameNode. An accepted change holds on this node already.
    pub(crate) fn answer(&self, number: u64, refused: Option<String>) {
        if let Some(pending) = self.0.lock().by_number.remove(&number) {
            // Fails only if the client has gone away.
            let _ = pending.answer.send(refused);
        }
    }

    /// Ends the wait for changes that were sent on a link that is lost.
    pub(crate) fn link_lost(&self) {
        self.0.lock().by_number.retain(|_, pending| !pending.is_sent);
    }

    fn begin(&self) -> (PendingGuard<'_>, oneshot::Receiver<Option<String>>) {
        let (answer, answered) = oneshot::channel();
        let mut waiting = self.0.lock();
        waiting.issued += 1;
        let number = waiting.issued;
        waiting.by_number.insert(number, PendingConfigChange { is_sent: false, answer });
        (PendingGuard { changes: self, number }, answered)
    }
}

/// A registered change whose answer a client waits for. Dropping it removes the change from the list.
struct PendingGuard<'a> {
    changes: &'a PendingConfigChanges,
    number: u64,
}

impl PendingGuard<'_> {
    /// Withdraws the change. False: it was sent already.
    fn withdraw(&self) -> bool {
        let mut waiting = self.changes.0.lock();
        let is_unsent = waiting.by_number.get(&self.number).is_some_and(|pending| !pending.is_sent);
        if is_unsent {
            waiting.by_number.remove(&self.number);
        }
        is_unsent
    }
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.changes.0.lock().by_number.remove(&self.number);
    }
}

/// What has become of a change that was valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeOutcome {
    Applied,
    /// Nothing was changed, because another change of users or functions came first. This node has that one by now.
    Conflict,
}

/// Changes settings of the whole cluster through the NameNode. They hold on this node when this returns.
///
/// # Errors
/// When the NameNode is down or refuses, and nothing was changed; or when the outcome is unknown.
pub(crate) async fn change_cluster(
    node: &Node,
    change: ConfigChange,
) -> Result<ChangeOutcome, Error> {
    let refused = |reason| Error::Other(format!("ERR nothing was changed: {reason}"));
    let base_version = change.base_version;
    let settings = change.into_texts(node);
    // Limits are checked here first: larger values might exceed those of the link.
    Settings::default().set(settings.clone(), 0).map_err(refused)?;
    let (guard, mut answered) = node.config_changes.begin();
    let message = ToNameNode::Change { number: guard.number, settings, base_version };
    let exchange = async {
        // Fails only when the node stops.
        let _ = node.control.send(message).await;
        (&mut answered).await.ok()
    };
    let answer = match timeout(SEND_TIMEOUT, exchange).await {
        Ok(answer) => answer,
        Err(_) if guard.withdraw() => {
            let reason = format!(
                "the NameNode at {} is unreachable, and it stores the cluster settings and users; nothing was changed (a cluster port changes settings for one node)",
                node.config.namenode
            );
            return Err(Error::TryAgain { reason });
        }
        Err(_) => timeout(ANSWER_TIMEOUT, answered).await.ok().and_then(Result::ok),
    };
    match answer {
        Some(None) => Ok(ChangeOutcome::Applied),
        Some(Some(reason)) if reason == VERSION_CONFLICT => Ok(ChangeOutcome::Conflict),
        Some(Some(reason)) => Err(refused(reason)),
        None => {
            let reason = "the NameNode did not answer; CONFIG GET or ACL LIST shows the current value, and the same change may be sent again";
            Err(Error::Indeterminate { reason: reason.to_owned() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(number: u64) -> ToNameNode {
        ToNameNode::Change { number, settings: BTreeMap::new(), base_version: 0 }
    }

    #[test]
    fn a_change_is_sent_only_while_a_client_waits_for_it() {
        let changes = PendingConfigChanges::default();
        let (guard, _answered) = changes.begin();
        let (withdrawn, _answered) = changes.begin();
        assert!(withdrawn.withdraw());
        assert!(!changes.start_sending(&message(withdrawn.number)));
        assert!(changes.start_sending(&message(guard.number)));
        assert!(!guard.withdraw(), "it has left");
        let number = guard.number;
        drop(guard);
        assert!(!changes.start_sending(&message(number)), "the client has gone");
        assert!(changes.start_sending(&ToNameNode::Leave { stay: false }));
    }

    #[test]
    fn a_lost_link_ends_the_wait_for_what_was_sent_on_it() {
        let changes = PendingConfigChanges::default();
        let (sent, mut lost) = changes.begin();
        let (unsent, mut answered) = changes.begin();
        assert!(changes.start_sending(&message(sent.number)));
        changes.link_lost();
        assert_eq!(lost.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert!(changes.start_sending(&message(unsent.number)), "the next link takes it");
        changes.answer(unsent.number, None);
        assert_eq!(answered.try_recv(), Ok(None));
    }
}
