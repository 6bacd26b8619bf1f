//! Lets a restore or an import load keys that fit only once the nodes have compressed them.

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_client::Connection;
use annulet_commands::RdbKey;
use annulet_net::clock;
use annulet_store::looks_compressible;

use super::args::NodeArgs;
use super::loss::LossCounters;
use super::target::{Target, open};
use super::{StopRequest, info_field};
use crate::error::CliResult;

/// The estimate compresses the first 64 strings of each size class, and then every 16th string.
const FIRST_SAMPLES: u64 = 64;
const SAMPLE_INTERVAL: u64 = 16;
/// Samples are compressed together once they have this many bytes.
const BLOCK_BYTES: usize = 1024 * 1024;
/// A load checks the nodes after each 1/64 of the smallest `maxmemory`. That is less than the gap between the start of compression and
/// the start of eviction.
const STEP_SHARE: u64 = 64;
const STEP_BYTES_MIN: u64 = 64 * 1024;
/// Other clients may keep a node compressing forever. So a wait ends after this many milliseconds, plus the time to compress one step
/// at [`COMPRESSED_BYTES_PER_MS_MIN`].
const WAIT_MS_MAX: u64 = 2_000;
const COMPRESSED_BYTES_PER_MS_MIN: u64 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Estimates the memory that compression saves on some strings. The estimate is optimistic: the samples are compressed in large blocks,
/// which shrinks them more than a node can.
#[derive(Default)]
pub(crate) struct CompressionEstimate {
    /// The strings by the logarithm of their length. Otherwise the sample could miss a few long strings among many short ones.
    size_classes: BTreeMap<u32, SizeClass>,
}

#[derive(Default)]
struct SizeClass {
    strings: u64,
    /// The length of all strings in bytes.
    bytes: u64,
    /// The length of the samples in bytes.
    sampled_bytes: u64,
    /// The bytes that compression has saved on the earlier blocks.
    saved_bytes: u64,
    /// The samples that are not compressed yet, one after the other.
    block: Vec<u8>,
}

impl CompressionEstimate {
    /// Counts the value of a key if it is a string.
    pub(crate) fn add(&mut self, key: &RdbKey) {
        let Some(length) = key.string_length().filter(|length| *length > 0) else { return };
        let class = self.size_classes.entry(length.ilog2()).or_default();
        if class.strings < FIRST_SAMPLES || class.strings.is_multiple_of(SAMPLE_INTERVAL) {
            class.sampled_bytes += length;
            if let Some(string) = key.string().filter(|string| looks_compressible(string)) {
                class.block.extend_from_slice(&string);
            }
            if class.block.len() >= BLOCK_BYTES {
                class.saved_bytes += saved_bytes_of(&std::mem::take(&mut class.block));
            }
        }
        class.strings += 1;
        class.bytes += length;
    }

    /// Returns the estimate in bytes.
    pub(crate) fn saved_bytes(&self) -> u64 {
        let of_class = |class: &SizeClass| {
            let saved_bytes = class.saved_bytes + saved_bytes_of(&class.block);
            (class.bytes as f64 * saved_bytes as f64 / class.sampled_bytes as f64) as u64
        };
        self.size_classes.values().map(of_class).sum()
    }
}

/// Returns by how many bytes compression shrinks a block.
fn saved_bytes_of(block: &[u8]) -> u64 {
    let frame = zstd::bulk::compress(block, zstd::DEFAULT_COMPRESSION_LEVEL);
    block.len().saturating_sub(frame.map_or(0, |frame| frame.len())) as u64
}

/// Slows a load down to the speed at which the nodes compress. A node does not make its clients wait for compression, so it would
/// evict keys that fit.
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
