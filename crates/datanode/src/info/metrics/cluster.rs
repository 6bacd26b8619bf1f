//! Rows about the cluster: the node's part in it, slot migrations, and commands that other nodes run.

use annulet_cluster::key_groups::{GroupLoad, KeyGroups};
use annulet_cluster::message::MemberState;
use annulet_commands::Mode;
use annulet_ring::Slot;
use annulet_store::DbKind;

use super::{MetricRow, MetricsSnapshot};
use crate::state::network::ControlLinkState;
use crate::state::stats::get;

pub(super) const CLUSTER: &[MetricRow] =
    &[MetricRow::gauge("cluster_enabled", |it| u64::from(it.mode == Mode::Cluster))];

pub(super) const ANNULET: &[MetricRow] = &[
    MetricRow::text("node_id", |it| it.node.topology.me().id.to_string()),
    MetricRow::gauge("worker_threads", |it| it.node.workers.count() as u64)
        .exported("annulet_worker_threads", "Threads that serve clients"),
    MetricRow::text("annulet_incarnation", |it| it.node.topology.me().inc.to_string()),
    MetricRow::text("annulet_cluster_id", |it| {
        it.node.topology.cluster_id().cloned().unwrap_or_default()
    }),
    MetricRow::text("annulet_namenode", |it| it.node.settings.initial.namenode.clone()),
    MetricRow::text("annulet_namenode_link", |it| {
        if is_linked(it) { "up" } else { "down" }.to_owned()
    }),
    MetricRow::unlisted(|it| f64::from(u8::from(is_linked(it))))
        .exported("annulet_namenode_link_up", "Whether the link to the NameNode is up"),
    MetricRow::gauge("annulet_healthy", |it| {
        it.node.lifecycle.health.problem(it.node.topology.view().policy()).is_none().into()
    })
    .exported("annulet_healthy", "Whether the node can serve and is not demoted"),
    MetricRow::gauge("annulet_disk_stall_usec", |it| {
        it.node.lifecycle.health.report.lock().disk_stall_ms * 1000
    })
    .exported_in_seconds(
        "annulet_disk_stall_seconds",
        "How long the present disk operation is overdue",
    ),
    MetricRow::gauge("annulet_worker_stall_usec", |it| {
        it.node.lifecycle.health.report.lock().worker_stall_ms * 1000
    })
    .exported_in_seconds(
        "annulet_worker_stall_seconds",
        "How long the slowest worker has been stuck",
    ),
    MetricRow::gauge("annulet_topology_version", |it| it.node.topology.view().version())
        .exported("annulet_topology_version", "Version of the topology that the node knows"),
    MetricRow::gauge("annulet_members", |it| it.node.topology.view().members().len() as u64)
        .exported("annulet_members", "Members of the cluster that the node knows"),
    // `annulet backup`, `restore` and `import` compare the next six rows. None is a counter, which CONFIG RESETSTAT would reset.
    MetricRow::text("annulet_member_addresses", |it| {
        let view = it.node.topology.view();
        let members = view.members_in_service();
        Vec::from_iter(members.map(|it| format!("{}@{}", it.node.inc, it.addresses.client)))
            .join(",")
    }),
    MetricRow::gauge("annulet_departed_members", |it| get(&it.node.stats.departed_members)),
    MetricRow::gauge("annulet_slot_reset_epoch_sum", |it| {
        it.node.topology.summary(&it.node.topology.view()).reset_epoch_sum
    }),
    MetricRow::gauge("annulet_write_loss_version", |it| {
        it.node.durability.replication.loss_version()
    }),
    MetricRow::gauge("annulet_group_bytes", |it| {
        it.node.stats.group_loads.lock().iter().map(GroupLoad::bytes).sum()
    })
    .exported("annulet_group_bytes", "Memory of the key groups that the node owns or replicates"),
    MetricRow::gauge("annulet_group_changes", |it| KeyGroups::of(it.node.topology.view().settings()).changes())
        .exported("annulet_group_changes", "Changes of key groups since the cluster began"),
    MetricRow::gauge("annulet_sharded_evicted_keys", |it| evicted_keys(it, DbKind::Sharded)),
    MetricRow::gauge("annulet_unsharded_evicted_keys", |it| evicted_keys(it, DbKind::Unsharded)),
    MetricRow::gauge("annulet_sharded_keys", |it| {
        let sharded = it.node.memory.commands.databases.sharded();
        let databases = (0..).zip(&it.slots().sharded).filter(|(db, _)| sharded.contains(*db));
        databases.map(|(_, counts)| counts.keys).sum()
    }),
    MetricRow::gauge("annulet_unsharded_keys", |it| {
        it.slots().unsharded.counts.iter().flatten().map(|db| db.keys).sum()
    }),
    MetricRow::text("annulet_databases", |it| {
        let own = it.slots().unsharded.counts.iter().enumerate().filter(|(_, db)| db.is_some());
        own.map(|(number, _)| number.to_string()).collect::<Vec<_>>().join(",")
    }),
    MetricRow::gauge("annulet_databases_not_counted", |it| {
        let should_list_all = it.cluster_counts.is_some() || it.is_for_script;
        if should_list_all { it.unsharded().missing_slots(&it.node.memory).count() as u64 } else { 0 }
    }),
    MetricRow::text("annulet_unsharded_moves", |it| {
        let view = it.node.topology.view();
        let counted = (0..).zip(it.unsharded().counts).filter(|(_, counts)| counts.is_some());
        let entries = counted.filter_map(|(db, _)| {
            let moves = it.unsharded().moves[usize::from(db)];
            Some(format!("{db}={moves}@{}", view.epoch(Slot::of_database(db)?)))
        });
        Vec::from_iter(entries).join(",")
    }),
    MetricRow::text("annulet_state", |it| {
        let view = it.node.topology.view();
        let me = it.node.topology.me();
        let mut members = view.members().iter();
        let state = members.find(|member| member.node == me).map(|member| member.state);
        state.map_or("unknown", MemberState::as_str).to_owned()
    }),
    MetricRow::gauge("annulet_slots_owned", |it| it.node.topology.slots_owned() as u64)
        .exported("annulet_slots_owned", "Slots that the node owns"),
    MetricRow::gauge("annulet_slots_leaving", |it| get(&it.node.migration.slots_leaving))
        .exported("annulet_slots_leaving", "Slots migrating to other nodes"),
    MetricRow::gauge("annulet_slots_arriving", |it| get(&it.node.migration.slots_arriving))
        .exported("annulet_slots_arriving", "Slots migrating from other nodes"),
    MetricRow::counter("annulet_slots_sent", |it| get(&it.node.stats.slots_sent))
        .exported("annulet_slots_sent_total", "Slots migrated to other nodes"),
    MetricRow::counter("annulet_slots_received", |it| get(&it.node.stats.slots_received))
        .exported("annulet_slots_received_total", "Slots migrated from other nodes"),
    MetricRow::counter("annulet_keys_sent", |it| get(&it.node.stats.keys_sent))
        .exported("annulet_keys_sent_total", "Keys migrated to other nodes"),
    MetricRow::counter("annulet_keys_received", |it| get(&it.node.stats.keys_received))
        .exported("annulet_keys_received_total", "Keys migrated from other nodes"),
    MetricRow::counter("annulet_migrations_aborted", |it| get(&it.node.stats.migrations_aborted))
        .exported("annulet_migrations_aborted_total", "Aborted migration batches"),
    MetricRow::counter("annulet_migration_slots_lost", |it| {
        get(&it.node.stats.migration_slots_lost)
    })
    .exported(
        "annulet_migration_slots_lost_total",
        "Slots whose keys were lost in a migration; should be 0",
    ),
    MetricRow::counter("annulet_bytes_sent", |it| get(&it.node.stats.bytes_sent))
        .exported("annulet_migration_sent_bytes_total", "Bytes sent by slot migrations"),
    MetricRow::counter("annulet_bytes_received", |it| get(&it.node.stats.bytes_received))
        .exported("annulet_migration_received_bytes_total", "Bytes received by slot migrations"),
    MetricRow::gauge("annulet_sent_keys_per_sec", |it| get(&it.node.stats.sent_keys_per_second)),
    MetricRow::gauge("annulet_sent_bytes_per_sec", |it| get(&it.node.stats.sent_bytes_per_second)),
    MetricRow::gauge("annulet_received_keys_per_sec", |it| {
        get(&it.node.stats.received_keys_per_second)
    }),
    MetricRow::gauge("annulet_received_bytes_per_sec", |it| {
        get(&it.node.stats.received_bytes_per_second)
    }),
    MetricRow::gauge("annulet_reserved_bytes", |it| get(&it.node.migration.reserved_bytes))
        .exported("annulet_reserved_bytes", "Memory reserved for importing slots"),
    MetricRow::gauge("annulet_slots_in_doubt", |it| get(&it.node.migration.slots_in_doubt))
        .exported(
            "annulet_slots_in_doubt",
            "Slots waiting for the NameNode to commit or abort their migration",
        ),
    MetricRow::gauge("annulet_resync_backlog_bytes", |it| {
        it.node.durability.resync_backlogs.bytes()
    })
    .exported("annulet_resync_backlog_bytes", "Changes that are kept for a node that restarts"),
    MetricRow::gauge("annulet_migration_log_bytes", migration_log_bytes)
        .exported("annulet_migration_log_bytes", "Changes not yet sent to migration targets"),
    MetricRow::gauge("annulet_freeze_usec_p50", |it| it.node.stats.freezes.percentile(50.0)),
    MetricRow::gauge("annulet_freeze_usec_p99", |it| it.node.stats.freezes.percentile(99.0)),
    MetricRow::gauge("annulet_freeze_usec_max", |it| it.node.stats.freezes.max())
        .exported_in_seconds(
            "annulet_freeze_max_seconds",
            "The longest time for which a migration paused a slot",
        ),
    MetricRow::gauge("annulet_slot_lock_max_us", |it| get(&it.node.stats.lock_micros_max))
        .exported_in_seconds(
            "annulet_slot_lock_max_seconds",
            "The longest time for which a command held a slot's lock",
        ),
    MetricRow::counter("annulet_forwarded_commands", |it| get(&it.node.stats.forwarded)).exported(
        "annulet_forwarded_commands_total",
        "Commands forwarded to the owner of their keys",
    ),
    MetricRow::counter("annulet_transaction_commits", |it| get(&it.node.slots.transactions.commits))
        .exported("annulet_transaction_commits_total", "Writes across slots that this node has committed for its clients"),
    MetricRow::counter("annulet_transaction_restarts", |it| get(&it.node.slots.transactions.restarts))
        .exported("annulet_transaction_restarts_total", "Attempts of writes across slots that had no effect and were repeated"),
    MetricRow::counter("annulet_repeated_reads", |it| get(&it.node.slots.transactions.repeated_reads))
        .exported("annulet_repeated_reads_total", "Reads across nodes that were repeated because a key may have changed meanwhile"),
    MetricRow::gauge("annulet_open_intents", |it| get(&it.node.slots.transactions.open_intents))
        .exported("annulet_open_intents", "Prepared parts of transactions in this node's slots, whose keys are locked"),
    MetricRow::counter("annulet_coalesced_reads", |it| get(&it.node.stats.coalesced_reads))
        .exported(
            "annulet_coalesced_reads_total",
            "Forwarded reads that were not sent, because they shared the reply to an identical read",
        ),
    MetricRow::counter("annulet_near_cache_hits", |it| it.node.stats.near_cache_hits())
        .exported("annulet_near_cache_hits_total", "Reads that the near cache has answered"),
    MetricRow::gauge("annulet_near_cache_bytes", |it| it.node.network.near_cache.memory_bytes() as u64)
        .exported("annulet_near_cache_bytes", "Memory of the near cache"),
    MetricRow::gauge("annulet_read_leases", |it| it.node.slots.read_leases.with(|table, _| table.keys().len() as u64))
        .exported("annulet_read_leases", "Leases that the near caches of other nodes have on keys of this node"),
    MetricRow::counter("annulet_lease_recalls", |it| get(&it.node.stats.lease_recalls))
        .exported("annulet_lease_recalls_total", "Read leases that this node has recalled"),
    MetricRow::counter("annulet_lease_recall_timeouts", |it| get(&it.node.stats.lease_recall_timeouts))
        .exported("annulet_lease_recall_timeouts_total", "Recalled leases whose holder has not answered in time"),
    MetricRow::counter("annulet_cross_zone_bytes", |it| get(&it.node.stats.cross_zone_bytes))
        .exported("annulet_cross_zone_bytes_total", "Bytes in both directions on this node's connections to other zones"),
    MetricRow::counter("annulet_peer_commands_received", |it| {
        get(&it.node.stats.peer_commands_received)
    })
    .exported("annulet_peer_commands_received_total", "Commands received from peers"),
    MetricRow::gauge("annulet_tracking_bytes", |it| it.node.pubsub.broker.tracking_stats().bytes)
        .exported("annulet_tracking_bytes", "Memory of tracked keys and unsent invalidations"),
    MetricRow::counter("annulet_pubsub_lost_messages", |it| {
        get(&it.node.pubsub.broker.lost_messages)
    })
    .exported(
        "annulet_pubsub_lost_messages_total",
        "Messages dropped for unreachable or dead nodes",
    ),
    MetricRow::counter("annulet_pubsub_closed_subscribers", |it| {
        get(&it.node.pubsub.broker.closed_subscribers)
    })
    .exported(
        "annulet_pubsub_closed_subscribers_total",
        "Subscribers closed because they may have missed a message",
    ),
    MetricRow::gauge("annulet_commands_waiting", |it| get(&it.node.stats.waiting))
        .exported("annulet_commands_waiting", "Commands that wait for a slot or for another node"),
    MetricRow::gauge("annulet_commands_waiting_bytes", |it| it.node.stats.waiting_bytes())
        .exported("annulet_commands_waiting_bytes", "Bytes of the commands that wait"),
];

fn is_linked(snapshot: &MetricsSnapshot) -> bool {
    *snapshot.node.network.control_link.borrow() == ControlLinkState::Linked
}

fn evicted_keys(snapshot: &MetricsSnapshot, kind: DbKind) -> u64 {
    if snapshot.has_joined() { snapshot.node.slots.keyspace().evicted_keys(kind) } else { 0 }
}

fn migration_log_bytes(snapshot: &MetricsSnapshot) -> u64 {
    if snapshot.has_joined() { snapshot.node.slots.keyspace().log_bytes() as u64 } else { 0 }
}
