//! Makes the heartbeats of one control link, and renews the node's lease with their answers.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::message::{DiskSpace, Load, ToNameNode};
use annulet_cluster::node_lease::peer_renewal_delay_ms;
use annulet_net::clock;
use annulet_ring::NodeRef;
use annulet_ring::Slot;

use crate::durability::log_queue::LogQueue;
use crate::memory::{self, database_sizes};
use crate::node::Node;
use crate::reconfiguration::settings;
use crate::state::stats;
use crate::tasks::drain::shutdown;
use crate::tasks::node_lease::Renewal;
use crate::util::rate_meter::RateMeter;

/// The largest number of unanswered heartbeats that are remembered.
const UNANSWERED_MAX: usize = 256;

/// The heartbeats of one control link.
pub(super) struct Heartbeats {
    /// The time between two heartbeats, in milliseconds.
    pub(super) interval_ms: u64,
    sequence: u64,
    /// The sequence numbers of the unanswered heartbeats, oldest first, with the renewals that they ask for.
    unanswered: VecDeque<(u64, Renewal)>,
}

impl Heartbeats {
    pub(super) fn new(interval_ms: u64) -> Self {
        Self { interval_ms: interval_ms.max(1), sequence: 0, unanswered: VecDeque::new() }
    }

    /// Returns the next heartbeat. `is_last` says that the node closes the link after it.
    pub(super) fn next(
        &mut self,
        node: &Node,
        command_rate: &mut RateMeter,
        is_last: bool,
    ) -> ToNameNode {
        let sent_ms = clock::boot_millis();
        let command_rate = command_rate.follow(node.stats.commands(), sent_ms);
        node.stats.pace.store(command_rate, Relaxed);
        // Read first: a topology is in the log before it is in the view, so `has_unsynced_topology` covers this version.
        let version = node.topology.view().version();
        let load = load(node, command_rate, is_last);
        self.sequence += 1;
        if self.unanswered.len() == UNANSWERED_MAX {
            self.unanswered.pop_front();
        }
        let renewal = Renewal { sent_ms, report_number: load.protection.number };
        self.unanswered.push_back((self.sequence, renewal));
        ToNameNode::Heartbeat { sequence: self.sequence, version, load }
    }

    /// Handles the answer to a heartbeat. The NameNode has stored what that heartbeat says about protected slots, and has sent all its
    /// earlier decisions before the answer.
    pub(super) fn answered(&mut self, node: &Node, sequence: u64, fenced: Vec<NodeRef>) {
        let answered = self.unanswered.partition_point(|(it, _)| *it <= sequence);
        let Some((_, renewal)) = self.unanswered.drain(..answered).next_back() else { return };
        let lease = &node.network.lease;
        let delay_ms = peer_renewal_delay_ms(node.topology.view().policy(), self.interval_ms);
        lease.peers_due_ms.store(renewal.sent_ms + delay_ms, Relaxed);
        renewal.apply(node);
        // The NameNode waits for the promise.
        if lease.peer_renewals.lock().answered(renewal.sent_ms, fenced) {
            node.network.heartbeat_requested.notify_one();
        }
    }
}

fn load(node: &Node, command_rate: u64, is_reconnecting: bool) -> Load {
    let served = *node.stats.served.lock();
    let databases = node.stats.databases.lock().clone();
    Load {
        keys: served.keys,
        counted_slots: served.slots,
        counted_slots_checksum: served.slots_checksum,
        used_bytes: stats::get(&node.stats.content_bytes),
        memory_bytes: node.memory.used_bytes(),
        memory_bytes_max: node.memory.max(),
        maxmemory: node.memory.nominal_max(),
        evicted_keys: stats::get(&node.memory.evicted),
        connections: node.clients.count() as u64,
        serves_clients: shutdown::serves_clients(node),
        commands_per_second: command_rate,
        workload: node.stats.workload.lock().clone(),
        traffic: Box::new(node.stats.traffic.lock().clone()),
        oversized_slots: node.stats.oversized_slots.lock().clone(),
        slots_leaving: stats::get(&node.migration.slots_leaving) as u32,
        slots_arriving: stats::get(&node.migration.slots_arriving) as u32,
        sent_keys_per_second: stats::get(&node.stats.sent_keys_per_second),
        sent_bytes_per_second: stats::get(&node.stats.sent_bytes_per_second),
        free_bytes: node.memory.free_bytes(),
        unevictable: node.memory.unevictable.lock().clone(),
        is_stopping: node.lifecycle.is_stopping.load(Relaxed),
        is_restarting: node.lifecycle.is_restarting.load(Relaxed),
        min_replicas_to_write: node.durability.replication.min_replicas_to_write.load(Relaxed),
        replication_lag_bytes: node.durability.replication.lag_bytes(),
        replicates_synchronously: node.durability.replication.is_synchronous(),
        disk_error: node.durability.log().and_then(LogQueue::error),
        disk_space: node.durability.persistence.as_ref().map(|it| {
            let usage = it.snapshots.lock().usage;
            DiskSpace { free_bytes: usage.available_bytes, total_bytes: usage.capacity_bytes }
        }),
        stale_replicas: node.slots.stale_replicas.by_term(),
        synced_position: node.durability.log().map_or(0, LogQueue::synced),
        settings: settings::compared_values(node),
        has_unsynced_topology: node
            .durability
            .persistence
            .as_ref()
            .is_some_and(|it| it.has_unsynced_topology()),
        is_loading: node.lifecycle.is_loading() || !node.lifecycle.has_opened_ports.load(Relaxed),
        mode_switch: node.migration.mode_switch.report.lock().clone(),
        groups: node.stats.group_loads.lock().clone(),
        group_samples: node.stats.group_samples.take(),
        is_backed_up: node.slots.has_keyspace() && node.slots.keyspace().has_dumps(),
        hidden_databases: node.stats.hidden_databases.lock().clone(),
        compression: node.memory.compression.heartbeat_stats(),
        spill: memory::spill::heartbeat_stats(&node.memory),
        unreachable: node.network.unreachable.ids(&node.topology.view()),
        unix_ms: Some(clock::unix_millis()),
        certificate_expires_at_s: node.network.tls.expires_at_s(),
        health: *node.lifecycle.health.report.lock(),
        is_full: database_sizes::is_full(&node.memory, &databases),
        databases,
        silent_anchor: node.slots.transactions.silent_anchor.lock().map(Slot::get),
        oom_errors: node.stats.refusals.recent("OOM", clock::boot_millis()),
        is_reconnecting,
        protection: node.durability.protection.report(),
        renewals: node.network.lease.peer_renewals.lock().report(),
    }
}
