//! Changes of the cluster's settings: this node sends them to the NameNode and waits until they hold here.
//!
//! When the client has been told that the NameNode is down, its change is not sent any more.

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_cluster::coordinator::RECOVERY_WAIT_MS;
use annulet_cluster::message::ToNameNode;
use annulet_cluster::settings::Settings;
use annulet_resp::Error;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Change;
use crate::state::node::Node;

/// How long a change may wait for the link to the NameNode.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the NameNode may take to answer then: after a start it decides nothing for a while.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(RECOVERY_WAIT_MS + 1000);

/// Changes that clients wait for.
#[derive(Default)]
pub(crate) struct PendingConfigChanges(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    issued: u64,
    questions: BTreeMap<u64, ConfigRequest>,
}

struct ConfigRequest {
    is_sent: bool,
    /// Receives the reason for a refusal, or `None` when the change was made.
    answer: oneshot::Sender<Option<String>>,
}

impl PendingConfigChanges {
    /// Whether a message may be sent: a change whose client does not wait any more is dropped.
    pub(crate) fn may_leave(&self, message: &ToNameNode) -> bool {
        let ToNameNode::Change { number, .. } = message else { return true };
        let mut waiting = self.0.lock();
        let question = waiting.questions.get_mut(number);
        question.map(|question| question.is_sent = true).is_some()
    }

    /// Handles the answer of the NameNode. An accepted change holds on this node already.
    pub(crate) fn answer(&self, number: u64, refused: Option<String>) {
        if let Some(question) = self.0.lock().questions.remove(&number) {
            // Fails only if the client has gone away.
            let _ = question.answer.send(refused);
        }
    }

    /// Ends the wait for changes that were sent on a link that is lost.
    pub(crate) fn link_lost(&self) {
        self.0.lock().questions.retain(|_, question| !question.is_sent);
    }

    fn begin(&self) -> (Place<'_>, oneshot::Receiver<Option<String>>) {
        let (answer, answered) = oneshot::channel();
        let mut waiting = self.0.lock();
        waiting.issued += 1;
        let number = waiting.issued;
        waiting.questions.insert(number, ConfigRequest { is_sent: false, answer });
        (Place { asked: self, number }, answered)
    }
}

/// A registered change whose answer a client waits for. Dropping it removes the change from the list.
struct Place<'a> {
    asked: &'a PendingConfigChanges,
    number: u64,
}

impl Place<'_> {
    /// Withdraws the change. False: it was sent already.
    fn take_back(&self) -> bool {
        let mut waiting = self.asked.0.lock();
        let is_here = waiting.questions.get(&self.number).is_some_and(|question| !question.is_sent);
        if is_here {
            waiting.questions.remove(&self.number);
        }
        is_here
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.asked.0.lock().questions.remove(&self.number);
    }
}

/// Changes settings of the whole cluster through the NameNode. They hold on this node when this returns.
///
/// # Errors
/// When the NameNode is down or refuses, and nothing was changed; or when the outcome is unknown.
pub(crate) async fn change_cluster(node: &Node, change: Change) -> Result<(), Error> {
    let refused = |reason| Error::Other(format!("ERR nothing was changed: {reason}"));
    let settings = change.into_texts();
    // Limits are checked here first: larger values might exceed those of the link.
    Settings::default().set(settings.clone(), 0).map_err(refused)?;
    let (place, mut answered) = node.asked.begin();
    let message = ToNameNode::Change { number: place.number, settings };
    let exchange = async {
        // Fails only when the node stops.
        let _ = node.control.send(message).await;
        (&mut answered).await.ok()
    };
    let answer = match timeout(SEND_TIMEOUT, exchange).await {
        Ok(answer) => answer,
        Err(_) if place.take_back() => {
            let reason = format!(
                "the NameNode at {} is down, which keeps the settings of the cluster; nothing was changed (a cluster port changes them for one node)",
                node.config.namenode
            );
            return Err(Error::TryAgain { reason });
        }
        Err(_) => timeout(ANSWER_TIMEOUT, answered).await.ok().and_then(Result::ok),
    };
    match answer {
        Some(None) => Ok(()),
        Some(Some(reason)) => Err(refused(reason)),
        None => {
            let reason = "the NameNode did not answer; CONFIG GET shows what holds, and the same change may be sent again";
            Err(Error::Indeterminate { reason: reason.to_owned() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(number: u64) -> ToNameNode {
        ToNameNode::Change { number, settings: BTreeMap::new() }
    }

    #[test]
    fn a_change_leaves_only_while_somebody_waits_for_it() {
        let asked = PendingConfigChanges::default();
        let (place, _answered) = asked.begin();
        let (taken_back, _answered) = asked.begin();
        assert!(taken_back.take_back());
        assert!(!asked.may_leave(&message(taken_back.number)));
        assert!(asked.may_leave(&message(place.number)));
        assert!(!place.take_back(), "it has left");
        let number = place.number;
        drop(place);
        assert!(!asked.may_leave(&message(number)), "the client has gone");
        assert!(asked.may_leave(&ToNameNode::Leave { stay: false }));
    }

    #[test]
    fn a_lost_link_ends_the_wait_for_what_was_sent_on_it() {
        let asked = PendingConfigChanges::default();
        let ((sent, mut lost), (unsent, mut answered)) = (asked.begin(), asked.begin());
        assert!(asked.may_leave(&message(sent.number)));
        asked.link_lost();
        assert_eq!(lost.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert!(asked.may_leave(&message(unsent.number)), "the next link takes it");
        asked.answer(unsent.number, None);
        assert_eq!(answered.try_recv(), Ok(None));
    }
}
