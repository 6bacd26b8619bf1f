//! Rows about the cluster: the node's part in it, slots that move, and commands that other nodes run.

use annulet_cluster::message::MemberState;
use annulet_commands::Mode;

use super::{Figure, Figures};
use crate::state::lifecycle::ControlLinkState;
use crate::state::stats::get;

pub(super) const CLUSTER: &[Figure] =
    &[Figure::gauge("cluster_enabled", |it| u64::from(it.mode == Mode::Cluster))];

pub(super) const ANNULET: &[Figure] = &[
    Figure::text("node_id", |it| it.node.me().id.to_string()),
    Figure::gauge("worker_threads", |it| it.node.workers.count() as u64)
        .exported("annulet_worker_threads", "Threads that serve clients"),
    Figure::text("annulet_incarnation", |it| it.node.me().inc.to_string()),
    Figure::text("annulet_cluster_id", |it| it.node.cluster_id().cloned().unwrap_or_default()),
    Figure::text("annulet_namenode", |it| it.node.config.namenode.clone()),
    Figure::text("annulet_namenode_link", |it| {
        if is_linked(it) { "up" } else { "down" }.to_owned()
    }),
    Figure::unlisted(|it| f64::from(u8::from(is_linked(it))))
        .exported("annulet_namenode_link_up", "Whether the link to the NameNode is up"),
    Figure::gauge("annulet_topology_version", |it| it.node.view().version())
        .exported("annulet_topology_version", "Version of the topology that the node knows"),
    Figure::gauge("annulet_members", |it| it.node.view().members().len() as u64)
        .exported("annulet_members", "Members of the cluster that the node knows"),
    Figure::gauge("annulet_sharded_keys", |it| it.slots().sharded.iter().map(|db| db.keys).sum()),
    Figure::gauge("annulet_unsharded_keys", |it| {
        it.slots().unsharded.0.iter().flatten().map(|db| db.keys).sum()
    }),
    Figure::text("annulet_databases", |it| {
        let own = it.slots().unsharded.0.iter().enumerate().filter(|(_, db)| db.is_some());
        own.map(|(number, _)| number.to_string()).collect::<Vec<_>>().join(",")
    }),
    Figure::gauge("annulet_databases_not_counted", |it| match it.mode {
        Mode::Standalone | Mode::Cluster => 0,
        Mode::Unsharded => it.unsharded().missing_slots().count() as u64,
    }),
    Figure::text("annulet_state", |it| {
        let (view, me) = (it.node.view(), it.node.me());
        let mut members = view.members().iter();
        let state = members.find(|member| member.node == me).map(|member| member.state);
        state.map_or("unknown", MemberState::as_str).to_owned()
    }),
    Figure::gauge("annulet_slots_owned", |it| it.node.slots_owned() as u64)
        .exported("annulet_slots_owned", "Slots that the node owns"),
    Figure::gauge("annulet_slots_leaving", |it| get(&it.node.migration.slots_leaving))
        .exported("annulet_slots_leaving", "Slots on their way to other nodes"),
    Figure::gauge("annulet_slots_arriving", |it| get(&it.node.migration.slots_arriving))
        .exported("annulet_slots_arriving", "Slots on their way from other nodes"),
    Figure::counter("annulet_slots_sent", |it| get(&it.node.stats.slots_sent))
        .exported("annulet_slots_sent_total", "Slots handed over to other nodes"),
    Figure::counter("annulet_slots_received", |it| get(&it.node.stats.slots_received))
        .exported("annulet_slots_received_total", "Slots taken over from other nodes"),
    Figure::counter("annulet_keys_sent", |it| get(&it.node.stats.keys_sent))
        .exported("annulet_keys_sent_total", "Keys in the slots handed over"),
    Figure::counter("annulet_keys_received", |it| get(&it.node.stats.keys_received))
        .exported("annulet_keys_received_total", "Keys in the slots taken over"),
    Figure::counter("annulet_moves_given_up", |it| get(&it.node.stats.moves_given_up))
        .exported("annulet_moves_given_up_total", "Batches of slots whose move was given up"),
    Figure::counter("annulet_copies_missing", |it| get(&it.node.stats.copies_missing)).exported(
        "annulet_copies_missing_total",
        "Slots that began empty though their keys should have come along; always 0",
    ),
    Figure::counter("annulet_bytes_sent", |it| get(&it.node.stats.bytes_sent))
        .exported("annulet_move_sent_bytes_total", "Bytes sent to hand slots over"),
    Figure::counter("annulet_bytes_received", |it| get(&it.node.stats.bytes_received))
        .exported("annulet_move_received_bytes_total", "Bytes received to take slots over"),
    Figure::gauge("annulet_sent_keys_per_sec", |it| get(&it.node.stats.sent_keys_per_second)),
    Figure::gauge("annulet_sent_bytes_per_sec", |it| get(&it.node.stats.sent_bytes_per_second)),
    Figure::gauge("annulet_received_keys_per_sec", |it| {
        get(&it.node.stats.received_keys_per_second)
    }),
    Figure::gauge("annulet_received_bytes_per_sec", |it| {
        get(&it.node.stats.received_bytes_per_second)
    }),
    Figure::gauge("annulet_reserved_bytes", |it| get(&it.node.migration.reserved_bytes))
        .exported("annulet_reserved_bytes", "Memory promised to slots that arrive"),
    Figure::gauge("annulet_slots_in_doubt", |it| get(&it.node.migration.slots_in_doubt)).exported(
        "annulet_slots_in_doubt",
        "Slots that wait for the NameNode to say who owns them",
    ),
    Figure::gauge("annulet_move_log_bytes", move_log_bytes)
        .exported("annulet_move_log_bytes", "Changes that are not yet sent to the next owner"),
    Figure::gauge("annulet_freeze_usec_p50", |it| it.node.stats.freezes.percentile(50.0)),
    Figure::gauge("annulet_freeze_usec_p99", |it| it.node.stats.freezes.percentile(99.0)),
    Figure::gauge("annulet_freeze_usec_max", |it| it.node.stats.freezes.max()).exported_in_seconds(
        "annulet_freeze_max_seconds",
        "The longest time for which a slot was closed while it changed hands",
    ),
    Figure::gauge("annulet_slot_lock_max_us", |it| get(&it.node.stats.lock_micros_max))
        .exported_in_seconds(
            "annulet_slot_lock_max_seconds",
            "The longest time for which a command held a slot's lock",
        ),
    Figure::counter("annulet_forwarded_commands", |it| get(&it.node.stats.forwarded)).exported(
        "annulet_forwarded_commands_total",
        "Commands sent on to the owner of their keys",
    ),
    Figure::counter("annulet_served_for_others", |it| get(&it.node.stats.served_for_others))
        .exported("annulet_served_for_others_total", "Commands that other nodes have sent here"),
    Figure::counter("annulet_pubsub_lost_messages", |it| get(&it.node.channels.lost_messages))
        .exported(
            "annulet_pubsub_lost_messages_total",
            "Messages given up for silent or dead nodes",
        ),
    Figure::counter("annulet_pubsub_closed_subscribers", |it| {
        get(&it.node.channels.closed_subscribers)
    })
    .exported(
        "annulet_pubsub_closed_subscribers_total",
        "Subscribers closed because they may have missed a message",
    ),
    Figure::gauge("annulet_commands_waiting", |it| get(&it.node.stats.waiting))
        .exported("annulet_commands_waiting", "Commands that wait for a slot or for another node"),
    Figure::gauge("annulet_commands_waiting_bytes", |it| get(&it.node.stats.waiting_bytes))
        .exported("annulet_commands_waiting_bytes", "Bytes of the commands that wait"),
];

fn is_linked(figures: &Figures) -> bool {
    *figures.node.standing.borrow() == ControlLinkState::Linked
}

fn move_log_bytes(figures: &Figures) -> u64 {
    if figures.has_joined() { figures.node.keyspace().log_bytes() as u64 } else { 0 }
}
