//! The values of a node's settings. The layer `reconfiguration` changes them.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use annulet_ring::FailureDomain;
use parking_lot::Mutex;

use crate::config::{Config, ResolvedAddresses};

/// The settings of one node.
pub(crate) struct NodeSettings {
    /// The settings with which the node was started.
    pub(crate) initial: Config,
    /// The topology version of the first configuration that this process has applied.
    pub(crate) start_version: OnceLock<u64>,
    /// The id and the addresses that follow from the initial settings.
    pub(crate) resolved: ResolvedAddresses,
    /// The settings with the changes of CONFIG SET. Most requests read copies in atomics instead. Eviction takes this lock,
    /// so it must be held only briefly.
    pub(crate) current: Mutex<Config>,
    /// The setting `protected-mode`: whether clients of other machines are refused while no password is set.
    pub(crate) is_protected: AtomicBool,
    /// The setting `timeout`: the seconds after which an idle client is closed, or 0 for never.
    pub(crate) idle_timeout_s: AtomicU32,
    /// The setting `busy-reply-threshold`: the milliseconds after which commands on the slots of a script get `-BUSY`, or 0 for never.
    pub(crate) busy_reply_threshold_ms: AtomicU64,
    /// The setting `tracking-table-max-keys`.
    pub(crate) tracked_keys_max: AtomicU32,
    /// The setting `ordered-pipelines`.
    pub(crate) orders_pipelines: AtomicBool,
}

impl NodeSettings {
    pub(crate) fn new(config: Config, resolved: ResolvedAddresses) -> Self {
        Self {
            start_version: OnceLock::new(),
            resolved,
            current: Mutex::new(config.clone()),
            is_protected: AtomicBool::new(config.protected_mode),
            idle_timeout_s: AtomicU32::new(config.timeout),
            busy_reply_threshold_ms: AtomicU64::new(config.busy_reply_threshold),
            tracked_keys_max: AtomicU32::new(config.tracking_table_max_keys),
            orders_pipelines: AtomicBool::new(config.ordered_pipelines),
            initial: config,
        }
    }

    /// Returns the node's zone and host.
    pub(crate) fn failure_domain(&self) -> FailureDomain {
        let announced =
            self.resolved.announce.client.rsplit_once(':').map(|(host, _)| host.to_owned());
        FailureDomain {
            zone: self.initial.zone.clone().unwrap_or_default(),
            host: self.initial.host.clone().or(announced).unwrap_or_default(),
        }
    }
}
