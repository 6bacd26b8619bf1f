//! Settings of the whole cluster: a node asks for a change, the NameNode decides, and every node applies it.

use std::collections::BTreeMap;

use super::admin::require_leader;
use crate::coordinator::api::LinkId;
use crate::coordinator::leading::settings::change_settings;
use crate::coordinator::state::{Cluster, Phase};
use crate::message::ToNode;
use crate::settings::{CLIENT_PAUSE, FUNCTIONS, VERSION_CONFLICT, VERSIONED};

/// The largest number of changes that may wait until decisions are allowed.
const PENDING_SETTINGS_MAX: usize = 256;
/// The rate at which settings are written to a shared store. The etcd behind a Kubernetes API keeps all versions for five to ten
/// minutes, and becomes read-only at 2 GiB by default.
const SETTINGS_BYTES_PER_MS: u64 = 500;
/// Settings up to this size may change at any rate.
const SMALL_SETTINGS_BYTES_MAX: usize = 16 << 10;

/// A requested change of settings.
#[derive(Debug, Clone, Hash)]
pub(crate) struct PendingSettingsChange {
    pub(crate) link: LinkId,
    pub(crate) number: u64,
    pub(crate) settings: BTreeMap<String, String>,
    pub(crate) base_version: u64,
}

/// The requested changes of settings that wait for a decision.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct SettingsQueue {
    pending: Vec<PendingSettingsChange>,
    /// The time before which the changes wait, in milliseconds.
    due_ms: u64,
}

impl SettingsQueue {
    /// Queues a change. [`Self::apply`] decides about it in the same step, unless it has to wait.
    pub(crate) fn push(&mut self, cluster: &mut Cluster, change: PendingSettingsChange) {
        if self.pending.len() < PENDING_SETTINGS_MAX {
            return self.pending.push(change);
        }
        let refused = Some("too many configuration changes are pending; try again".to_owned());
        cluster.send(change.link, ToNode::Changed { number: change.number, refused });
    }

    /// Decides about requested changes. After a start they wait until it is known whether the store is stale.
    /// During a rebuild they are refused.
    pub(crate) fn apply(&mut self, cluster: &mut Cluster, phase: &mut Phase, now_ms: u64) {
        // A pause ends at a fixed time, so it cannot wait. The changes before it keep their order.
        let is_urgent = self.pending.iter().any(|it| it.settings.contains_key(CLIENT_PAUSE));
        if self.pending.is_empty()
            || (now_ms < self.due_ms && !is_urgent)
            || matches!(phase, Phase::Starting)
        {
            return;
        }
        for PendingSettingsChange { link, number, settings, base_version } in
            std::mem::take(&mut self.pending)
        {
            // A client whose node has lost its link has been told that the outcome is unknown.
            if !cluster.links.contains_key(&link) {
                continue;
            }
            let is_outdated = |name| {
                settings.contains_key(name) && base_version < cluster.settings.version_of(name)
            };
            let has_conflict = VERSIONED.into_iter().any(is_outdated);
            // Cluster clients repeat a change of functions on every node.
            let is_repeated = settings.keys().eq([FUNCTIONS])
                && cluster.settings.get(FUNCTIONS) == Some(&settings[FUNCTIONS]);
            let refused = match &mut require_leader(cluster, phase) {
                Err(error) => Some(error.to_string()),
                Ok(_) if has_conflict => Some(VERSION_CONFLICT.to_owned()),
                Ok(_) if is_repeated => None,
                Ok(leader) => {
                    change_settings(leader, settings).err().map(|error| error.to_string())
                }
            };
            cluster.send(link, ToNode::Changed { number, refused });
        }
        // Every change stores all settings again. Only further changes wait here, and no failover does.
        let bytes = cluster.settings.bytes();
        if cluster.options.limits_settings_rate
            && cluster.output.is_topology_change()
            && bytes > SMALL_SETTINGS_BYTES_MAX
        {
            self.due_ms = now_ms + bytes as u64 / SETTINGS_BYTES_PER_MS;
        }
    }
}
