//! Slows a restore or an import down to the speed at which the nodes compress. A node does not make its clients wait for compression,
//! so it would evict keys that fit once they are compressed.

use std::time::Duration;

use annulet_client::Connection;
use annulet_net::clock;

use super::args::NodeArgs;
use super::loss::LossCounters;
use super::target::{Target, open};
use super::{StopRequest, info_field};
use crate::error::CliResult;

/// The nodes are asked whenever 1/64 of the smallest `maxmemory` has been written. A node has more room than that before it evicts.
const STEP_SHARE: u64 = 64;
const STEP_BYTES_MIN: u64 = 64 * 1024;
/// Other clients may keep a node compressing forever. So a wait ends after this many milliseconds, plus the time to compress one step
/// at [`COMPRESSED_BYTES_PER_MS_MIN`].
const WAIT_MS_MAX: u64 = 2_000;
const COMPRESSED_BYTES_PER_MS_MIN: u64 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Counts the written bytes, and waits for the nodes that compress.
pub(crate) struct CompressionPacer<'a> {
    args: &'a NodeArgs,
    /// The address of each node that may compress, and its connection once it has been asked.
    nodes: Vec<(String, Option<Connection>)>,
    step_bytes: u64,
    /// The bytes that were written since the nodes were asked.
    written_bytes: u64,
}

impl<'a> CompressionPacer<'a> {
    pub(crate) fn new(args: &'a NodeArgs, counters: &LossCounters) -> Self {
        let nodes = &counters.compressing_nodes;
        let smallest_bytes = nodes.iter().map(|node| node.maxmemory).min().unwrap_or(u64::MAX);
        Self {
            args,
            nodes: nodes.iter().map(|node| (node.address.clone(), None)).collect(),
            step_bytes: (smallest_bytes / STEP_SHARE).max(STEP_BYTES_MIN),
            written_bytes: 0,
        }
    }

    /// Counts `bytes` that were queued for `target`. After each step, sends the queue and waits until no node has compression pending.
    pub(crate) async fn pace(
        &mut self,
        target: &mut Target,
        bytes: u64,
        stop: &StopRequest,
    ) -> CliResult {
        self.written_bytes += bytes;
        if self.written_bytes < self.step_bytes {
            return Ok(());
        }
        self.written_bytes = 0;
        target.send_queue().await?;
        let deadline_ms =
            clock::boot_millis() + WAIT_MS_MAX + self.step_bytes / COMPRESSED_BYTES_PER_MS_MIN;
        let mut index = 0;
        while let Some((address, connection)) = self.nodes.get_mut(index) {
            match is_pending(address, connection, self.args).await {
                // A node that does not answer is not asked again. The check after the load reports any lost keys.
                None => drop(self.nodes.remove(index)),
                Some(true) if clock::boot_millis() < deadline_ms => {
                    stop.check()?;
                    tokio::time::sleep(POLL_INTERVAL).await;
                    // This request keeps the connection of the writes open, in case the node has a `timeout`.
                    target.checked_info().await?;
                }
                Some(_) => index += 1,
            }
        }
        Ok(())
    }
}

/// Returns whether a node is compressing, or is about to; `None` if it does not answer.
async fn is_pending(
    address: &str,
    connection: &mut Option<Connection>,
    args: &NodeArgs,
) -> Option<bool> {
    let answer = match connection {
        Some(connection) => connection.call(&["INFO", "compression"]).await.ok(),
        None => None,
    };
    let info = match answer {
        Some(info) => info,
        // The node may have closed an idle connection.
        None => {
            let (opened, info) = open(address, args).await.ok()?;
            *connection = Some(opened);
            info
        }
    };
    Some(info_field(&info, "compression_pending") == Some("1"))
}
