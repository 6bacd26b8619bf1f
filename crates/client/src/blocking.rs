//! Blocking commands, each on a dedicated connection.
//!
//! A drained node closes its connections, which looks like a crash after a pop. So when a node begins to drain, the client
//! ends the wait there with CLIENT UNBLOCK. The error reply proves that nothing was popped, and the command is sent again.

use std::time::Duration;

use annulet_net::{Backoff, clock};
use tokio::time::sleep;

use crate::command::BlockingRequest;
use crate::retry::{RetryBudget, is_transient};
use crate::router::Port;
use crate::{Client, Command, Error, Value};

/// First and longest pause before CLIENT UNBLOCK is repeated: it may arrive before the blocking command.
const UNBLOCK_FIRST_MS: u64 = 10;
const UNBLOCK_MS_MAX: u64 = 5_000;
/// How long a reply is still awaited from a node that has left the cluster.
const LAST_REPLY_GRACE: Duration = Duration::from_millis(250);

impl Client {
    /// Runs a blocking command. It is sent again only when a reply says that it did not run.
    pub(crate) async fn run_blocking(&self, request: BlockingRequest) -> Result<Value, Error> {
        let BlockingRequest { slot, timeout, reads_from_end, .. } = request;
        let mut first_sent = None;
        let mut budget = RetryBudget::new(self.timeout);
        loop {
            let knows_members = self.topology().generation() > 0;
            let (mut connection, id) = self
                .checkout(Port::Client, slot, Command::new("CLIENT").arg("ID"), &mut budget)
                .await?;
            let node = connection.address.clone();
            let sent = clock::elapsed();
            let elapsed = sent - *first_sent.get_or_insert(sent);
            let left = timeout.saturating_sub(elapsed);
            let mut wait = RetryBudget::new(left.saturating_add(self.timeout));
            let mut is_unblocking = false;
            let departure = self.await_departure(&node, id.as_integer(), &mut is_unblocking);
            let reply = tokio::select! {
                biased;
                reply = wait.send(connection.call(request.command_after(elapsed))) => reply??,
                error = departure, if knows_members => return Err(error),
            };
            // The wait for an element leaves the time for retries untouched.
            budget.extend((clock::elapsed() - sent).min(left));
            // A late CLIENT UNBLOCK must not reach the next command on the connection.
            if !is_unblocking {
                self.shared.pool.release(connection);
            }
            match reply.into_result() {
                outcome if reads_from_end => return outcome,
                Err(Error::Server(error)) if is_unblocking && error.code == "UNBLOCKED" => {
                    budget = RetryBudget::new(self.timeout);
                }
                Err(error) if is_transient(&error) => budget.back_off(error.to_string()).await?,
                outcome => return outcome,
            }
        }
    }

    /// Waits until the node at `address` has left the cluster or is out of service, and returns the error for that. While the node
    /// drains, asks it to unblock the connection `id`, and sets `is_unblocking`.
    async fn await_departure(
        &self,
        address: &str,
        id: Option<i64>,
        is_unblocking: &mut bool,
    ) -> Error {
        let mut changes = self.shared.topology.subscribe();
        let mut backoff = Backoff::new(UNBLOCK_FIRST_MS, UNBLOCK_MS_MAX);
        while self.topology().is_in_service(address) {
            let stays =
                self.forwarding_ports(Port::Client, None).iter().any(|port| port == address);
            let Some(id) = id.filter(|_| !stays) else {
                // The sender lives as long as `self`.
                let _ = changes.changed().await;
                continue;
            };
            *is_unblocking = true;
            let unblock = Command::new("CLIENT").arg("UNBLOCK").int(id).arg("ERROR");
            if let Err(error) = self.checkout_at(address, unblock).await {
                tracing::debug!(%address, %error, "cannot unblock a command");
            }
            sleep(backoff.next_wait()).await;
        }
        sleep(LAST_REPLY_GRACE).await;
        Error::Indeterminate {
            node: address.to_owned(),
            reason: "it has left the cluster".to_owned(),
        }
    }
}
