//! Detects that the cluster has evicted or lost keys. Their number does not show that: the next write may create a key again, with
//! only a part of its value.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulet_client::Value;

use super::args::NodeArgs;
use super::info_field;
use super::target::{Target, open};
use crate::error::{CliError, CliResult};

/// A node with replicas looks for expired keys for up to 500 ms before it evicts. A load waits twice as long.
const EVICTION_DELAY: Duration = Duration::from_secs(1);
/// How often INFO is asked for the counts of all unsharded databases. That outlasts a failover.
const INFO_ATTEMPTS_MAX: u32 = 50;
/// The field of INFO that changes when a slot begins empty.
const SLOT_RESETS: &str = "annulet_slot_reset_epoch_sum";
const EMPTY_SLOTS: &str = "a node has failed, and its keys are lost";
/// The fields of INFO that must not change while keys are written, and what a change means.
const STABLE_FIELDS: [(&str, &str); 4] = [
    (SLOT_RESETS, EMPTY_SLOTS),
    ("annulet_write_loss_version", "a node has failed, and may have lost writes"),
    ("annulet_incarnation", "the node has joined the cluster anew, and may have lost writes"),
    (
        "annulet_departed_members",
        "a node has left the cluster or restarted, and its evictions are unknown",
    ),
];

/// What the nodes report about evictions and failures at one moment.
pub(crate) struct LossCounters {
    /// The reply to INFO of the target's node.
    info: Value,
    /// The address of each member and its evicted keys, by incarnation. A node counts them for each mode, not for each database.
    evictions: BTreeMap<String, (String, u64)>,
    /// The sum of the members' `maxmemory` and `spill_max` in bytes; `u64::MAX` if one has no limit.
    pub(crate) capacity_bytes: u64,
    /// Whether a member is within 1/16 of its `maxmemory`, where evictions may begin.
    is_nearly_full: bool,
    /// The members that compress values when they are nearly full.
    pub(crate) compressing_nodes: Vec<CompressingNode>,
}

/// A member that compresses values when it is nearly full.
pub(crate) struct CompressingNode {
    pub(crate) address: String,
    /// Its memory limit in bytes.
    pub(crate) maxmemory: u64,
    /// The most bytes that it saves by compression.
    pub(crate) saved_bytes_max: u64,
}

fn field<'a>(info: &'a Value, name: &str) -> CliResult<&'a str> {
    info_field(info, name).ok_or_else(|| {
        CliError::Failed(format!(
            "INFO has no {name}; use the version of annulet that the nodes run"
        ))
    })
}

fn number(info: &Value, name: &str) -> CliResult<u64> {
    field(info, name)?
        .parse()
        .map_err(|_| CliError::Failed(format!("{name} of INFO is not a number")))
}

fn failure(reason: &str) -> CliError {
    CliError::Failed(format!("{reason}; see `annulet status`, and start again"))
}

impl LossCounters {
    /// Asks every member, after the queued commands of `target`.
    pub(crate) async fn read(node: &NodeArgs, target: &mut Target) -> CliResult<Self> {
        let info = target.checked_info().await?;
        let modes = BTreeSet::from_iter(
            target.databases.targets().into_iter().map(|db| target.mode_name(db)),
        );
        let mut evictions = BTreeMap::new();
        let mut capacity_bytes = 0_u64;
        let mut is_nearly_full = false;
        let mut compressing_nodes = Vec::new();
        let members = field(&info, "annulet_member_addresses")?.split(',');
        for (incarnation, address) in members.filter_map(|member| member.split_once('@')) {
            let failed = |reason: &str| {
                CliError::Failed(format!(
                    "cannot ask the node {address} for its evictions: {reason}; every node must be reachable from here"
                ))
            };
            let report = match incarnation == field(&info, "annulet_incarnation")? {
                true => info.clone(),
                false => open(address, node).await.map_err(|reason| failed(&reason))?.1,
            };
            if info_field(&report, "annulet_incarnation") != Some(incarnation) {
                return Err(failed("another process answers there"));
            }
            let evicted = modes
                .iter()
                .map(|mode| number(&report, &format!("annulet_{mode}_evicted_keys")))
                .sum::<CliResult<u64>>()?;
            evictions.insert(incarnation.to_owned(), (address.to_owned(), evicted));
            let maxmemory = number(&report, "maxmemory")?;
            is_nearly_full |=
                maxmemory > 0 && number(&report, "used_memory_dataset")? > maxmemory / 16 * 15;
            let saved_bytes_max = number(&report, "compression_saved_bytes_max")?;
            if saved_bytes_max > 0 {
                compressing_nodes.push(CompressingNode {
                    address: address.to_owned(),
                    maxmemory,
                    saved_bytes_max,
                });
            }
            capacity_bytes = match maxmemory {
                0 => u64::MAX,
                bytes => capacity_bytes
                    .saturating_add(bytes)
                    .saturating_add(number(&report, "spill_max")?),
            };
        }
        Ok(Self { info, evictions, capacity_bytes, is_nearly_full, compressing_nodes })
    }

    /// Gives nearly full nodes the time to begin their evictions, so that a check after a load sees them.
    pub(crate) async fn wait_for_delayed_evictions(
        node: &NodeArgs,
        target: &mut Target,
    ) -> CliResult {
        if Self::read(node, target).await?.is_nearly_full {
            for _ in 0..4 {
                tokio::time::sleep(EVICTION_DELAY / 4).await;
                // This request keeps the connection open, in case the node has a `timeout`.
                target.checked_info().await?;
            }
        }
        Ok(())
    }

    /// Fails if keys of the chosen databases may have been evicted or lost since these counters were read.
    pub(crate) async fn check(&self, node: &NodeArgs, target: &mut Target) -> CliResult {
        self.evicting_node(node, target).await?.map_or(Ok(()), |it| Err(eviction_error(&it, "")))
    }

    /// Returns the address of a node that has evicted keys since these counters were read. Fails if keys may have been lost otherwise.
    pub(crate) async fn evicting_node(
        &self,
        node: &NodeArgs,
        target: &mut Target,
    ) -> CliResult<Option<String>> {
        let now = Self::read(node, target).await?;
        for (name, reason) in STABLE_FIELDS {
            if field(&now.info, name)? != field(&self.info, name)? {
                return Err(failure(reason));
            }
        }
        for (incarnation, (address, evicted)) in &now.evictions {
            if *evicted != self.evictions.get(incarnation).map_or(0, |before| before.1) {
                return Ok(Some(address.clone()));
            }
        }
        Ok(None)
    }
}

/// Returns the error for evictions on the node with this address. `advice` continues its last sentence.
pub(crate) fn eviction_error(address: &str, advice: &str) -> CliError {
    CliError::Failed(format!(
        "the node {address} has evicted keys; add nodes or raise maxmemory{advice}"
    ))
}

/// The epochs at which the slots last began empty, as a sum.
pub(crate) struct ResetEpochSum(u64);

impl ResetEpochSum {
    pub(crate) async fn read(target: &mut Target) -> CliResult<Self> {
        number(&target.checked_info().await?, SLOT_RESETS).map(Self)
    }

    /// Fails if a slot has lost its keys since the sum was read, or if the mode of a database has changed.
    pub(crate) async fn check(&self, target: &mut Target) -> CliResult {
        if Self::read(target).await?.0 == self.0 { Ok(()) } else { Err(failure(EMPTY_SLOTS)) }
    }
}

/// For each unsharded database of a transfer, how many keys MOVE has put into it or taken out of it.
#[derive(PartialEq, Eq)]
pub(crate) struct MoveCounts {
    counts: Vec<String>,
    /// The epochs of the databases' slots. Each owner counts for itself, so counts of different epochs cannot be compared.
    pub(crate) epochs: Vec<String>,
}

impl MoveCounts {
    pub(crate) async fn read(target: &mut Target, databases: &[u8]) -> CliResult<Self> {
        // Each INFO waits for the owners that have not answered, for at least 200 ms.
        for _ in 0..INFO_ATTEMPTS_MAX {
            let info =
                target.call_words(&["INFO", "annulet", "keyspace"].map(str::as_bytes)).await?;
            let entries = field(&info, "annulet_unsharded_moves")?.split(',');
            let of_database = |db: &u8| {
                let entry = entries.clone().find_map(|it| it.strip_prefix(&format!("{db}=")))?;
                entry.split_once('@').map(|(count, epoch)| (count.to_owned(), epoch.to_owned()))
            };
            if let Some((counts, epochs)) = databases.iter().map(of_database).collect() {
                return Ok(Self { counts, epochs });
            }
        }
        Err(failure("the node of an unsharded database does not answer"))
    }
}
