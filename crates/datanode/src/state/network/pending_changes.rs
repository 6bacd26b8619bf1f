//! Changes of the cluster's settings: this node sends them to the NameNode and waits until they hold here.
//!
//! When the client has been told that the NameNode is down, its change is not sent any more.

use std::collections::BTreeMap;

use annulet_cluster::message::ToNameNode;
use parking_lot::Mutex;
use tokio::sync::oneshot;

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

    pub(crate) fn begin(&self) -> (PendingGuard<'_>, oneshot::Receiver<Option<String>>) {
        let (answer, answered) = oneshot::channel();
        let mut waiting = self.0.lock();
        waiting.issued += 1;
        let number = waiting.issued;
        waiting.by_number.insert(number, PendingConfigChange { is_sent: false, answer });
        (PendingGuard { changes: self, number }, answered)
    }
}

/// A registered change whose answer a client waits for. Dropping it removes the change from the list.
pub(crate) struct PendingGuard<'a> {
    changes: &'a PendingConfigChanges,
    pub(crate) number: u64,
}

impl PendingGuard<'_> {
    /// Withdraws the change. False: it was sent already.
    pub(crate) fn withdraw(&self) -> bool {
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
