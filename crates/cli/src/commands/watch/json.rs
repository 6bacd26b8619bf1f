//! `annulet watch --json`: prints the messages of the NameNode's channel unchanged, one per line.

use std::convert::Infallible;

use annulet_net::Backoff;

use crate::admin_client::AdminClient;
use crate::args::WatchArgs;
use crate::error::{CliError, CliResult};
use crate::output::print;

/// The channel on which the NameNode publishes the topology.
const CHANNEL: &str = "topology";
/// After this time without a message the NameNode is sent a PING.
const PING_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
/// First and longest pause before connecting again.
const RECONNECT_FIRST_MS: u64 = 100;
const RECONNECT_MS_MAX: u64 = 5_000;

/// Prints changes until the program is interrupted. Only the first connection must succeed; lost ones are replaced.
pub(super) async fn run(args: &WatchArgs) -> CliResult {
    let mut namenode = AdminClient::connect_watcher(args).await?;
    let mut backoff = Backoff::new(RECONNECT_FIRST_MS, RECONNECT_MS_MAX);
    loop {
        let Err(mut reported) = follow(args, &mut namenode, &mut backoff).await;
        if reported == CliError::OutputClosed {
            return Err(reported);
        }
        tracing::warn!("{reported}; connecting again");
        namenode = loop {
            tokio::time::sleep(backoff.next_wait()).await;
            match AdminClient::connect_watcher(args).await {
                Ok(namenode) => break namenode,
                Err(error) if error == reported => {}
                Err(error) => {
                    tracing::warn!("{error}; trying again");
                    reported = error;
                }
            }
        };
    }
}

/// Follows one connection until it ends, and returns the reason.
async fn follow(
    args: &WatchArgs,
    namenode: &mut AdminClient,
    backoff: &mut Backoff,
) -> CliResult<Infallible> {
    let lost = |error| {
        CliError::Failed(format!("lost the NameNode at {}: {error}", args.admin.namenode()))
    };
    let connection = namenode.connection();
    connection.subscribe(CHANNEL).await.map_err(lost)?;
    loop {
        let Ok(push) = tokio::time::timeout(PING_INTERVAL, connection.next_push()).await else {
            // A NameNode whose machine is lost closes no connection, and another one may lead by now.
            connection.call(&["PING"]).await.map_err(lost)?;
            continue;
        };
        if let Some(message) = push.map_err(lost)?.as_message() {
            backoff.reset();
            print(&String::from_utf8_lossy(&message.payload))?;
        }
    }
}
