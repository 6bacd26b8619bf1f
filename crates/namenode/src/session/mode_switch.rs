//! The commands that begin and cancel the switch of a database's mode or key group.

use annulet_cluster::coordinator::{AdminReply, Event, RequestId};
use annulet_cluster::sharding::SwitchKind;
use annulet_resp::Error;
use tokio::sync::oneshot;

use super::{READING_TIMEOUT, Session};
use crate::event_loop::LoopInput;
use crate::publisher::json;

impl Session {
    /// Runs SHARD, UNSHARD or GROUP, and sends the reply when the switch has ended. There is no time limit, because the copy of a large database
    /// takes long. The switch is cancelled if `input` ends first, as it does when the client is killed. Returns whether the session goes on.
    pub(super) async fn switch(
        &mut self,
        db: u8,
        request: RequestId,
        event: Event,
        input: impl Future,
    ) -> bool {
        let (answer, decided) = oneshot::channel();
        let is_dry_run =
            matches!(event, Event::SwitchMode { switch, .. } if switch.kind == SwitchKind::DryRun);
        // If the input is not delivered, `decided` fails too.
        self.send(LoopInput::Request { request, event, answer }).await;
        let decided = tokio::select! {
            biased;
            decided = decided => Some(decided),
            _ = input => None,
        };
        match decided {
            Some(Ok(AdminReply::SwitchMode(Ok(summary)))) if is_dry_run => {
                self.reply().bulk(&json(&summary))
            }
            Some(Ok(answer)) => self.write_admin_reply(answer),
            Some(Err(_)) => {
                self.reply().error(&Error::Other("ERR the NameNode is shutting down".into()))
            }
            None => {
                self.send(LoopInput::Event(Event::CancelSwitch { db })).await;
                return false;
            }
        }
        matches!(tokio::time::timeout(READING_TIMEOUT, self.flush()).await, Ok(Ok(())))
    }

    /// Answers CANCELSWITCH. The reply to the command of the switch tells whether the cancellation has come in time.
    pub(super) async fn cancel_switch(&mut self, db: u8) {
        self.send(LoopInput::Event(Event::CancelSwitch { db })).await;
        self.reply().ok();
    }

    /// Gives an input to the event loop. A NameNode that has stopped leading drops it, and has aborted its switch anyway.
    async fn send(&mut self, input: LoopInput) {
        if let Some(leader) = self.shared.leader() {
            let _ = leader.inbox.send(input).await;
        }
    }
}
