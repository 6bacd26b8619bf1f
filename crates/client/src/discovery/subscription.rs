//! Listens to the NameNode's channel, and subscribes again whenever the connection breaks.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use annulet_net::Backoff;

use super::{NameNode, SeedAddresses, accept, connect_to_leader};
use crate::state::ClientState;
use crate::topology::{ApplyResult, Message, Topology};
use crate::{CallError, Connection, ReplyError};

/// The channel on which the NameNode publishes the topology.
const CHANNEL: &str = "topology";
/// First and longest pause before connecting again.
const RECONNECT_FIRST_MS: u64 = 50;
const RECONNECT_MS_MAX: u64 = 2_000;
/// After this time without a message the NameNode is sent a PING.
const QUIET: Duration = Duration::from_secs(5);

/// Follows the topology until the client is closed. While no NameNode can be reached the last topology stays valid.
pub(crate) async fn listen(shared: Arc<ClientState>, sources: SeedAddresses) {
    let mut backoff = Backoff::new(RECONNECT_FIRST_MS, RECONNECT_MS_MAX);
    let mut should_log_refusal = false;
    let mut knows_only_seeds = shared.topology.borrow().generation() == 0;
    loop {
        for namenode in &sources.namenodes {
            let mut heard = false;
            let Err(error) = follow(&shared, namenode, &mut heard).await;
            shared.set_listening(false);
            let address = &namenode.address;
            if heard {
                tracing::warn!("lost the NameNode at {address}: {error}; connecting again");
                backoff.reset();
                should_log_refusal = true;
                knows_only_seeds = false;
            } else if std::mem::take(&mut knows_only_seeds) {
                tracing::warn!(
                    "cannot follow the NameNode at {address}: {error}; until that works, transactions, blocking commands and pub/sub need one of the nodes that the client was given"
                );
            } else if matches!(error, CallError::Server(_))
                && std::mem::take(&mut should_log_refusal)
            {
                tracing::warn!("{address} refuses to report the topology: {error}; trying again");
            } else {
                tracing::debug!(%address, %error, "not subscribed to the NameNode");
            }
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}

/// Follows one subscription until it ends.
async fn follow(
    shared: &Arc<ClientState>,
    namenode: &NameNode,
    heard: &mut bool,
) -> Result<std::convert::Infallible, CallError> {
    let mut connection = subscribe(shared, &namenode.address).await?;
    // The topology that is built from this connection's messages. It may be older than the client's, which these changes would not fit.
    let mut followed = Arc::new(Topology::unknown());
    loop {
        let push = match tokio::time::timeout(QUIET, connection.next_push()).await {
            Ok(push) => push?,
            // A NameNode sends a document at once. Another server may accept the subscription and never send a message.
            Err(_) if !*heard => return Err(CallError::TimedOut(QUIET)),
            Err(_) => {
                connection.call(&["PING"]).await?;
                continue;
            }
        };
        let Some(message) = push.as_message() else { continue };
        let message = Message::parse(&message.payload).ok_or(ReplyError::Malformed)?;
        match message.receive(&followed) {
            ApplyResult::New(topology) if !namenode.is_of(&topology) => {
                let other = format!("it belongs to another cluster: {}", topology.cluster_id());
                return Err(io::Error::other(other).into());
            }
            ApplyResult::New(topology) => {
                followed = Arc::new(topology);
                shared.set_listening(true);
                let known = shared.topology.borrow().clone();
                // A DataNode may have reported outdated modes while the channel was closed.
                let corrects_modes = followed.sharded_databases != known.sharded_databases
                    && !known.is_after(&followed);
                if followed.is_after(&known) || corrects_modes {
                    accept(shared, Arc::clone(&followed));
                }
            }
            ApplyResult::Old => {}
            // A new subscription begins with the whole document.
            ApplyResult::Gap => connection = subscribe(shared, &namenode.address).await?,
        }
        *heard = true;
    }
}

async fn subscribe(shared: &Arc<ClientState>, address: &str) -> Result<Connection, CallError> {
    let mut connection = connect_to_leader(address, &shared.options).await?;
    connection.subscribe(CHANNEL).await?;
    Ok(connection)
}
