//! Rows about connections, commands and keys.

use annulet_commands::ChannelKind;
use annulet_commands::DenialReason;

use super::MetricRow;
use crate::state::stats::get;

const KIBIBYTE: f64 = 1024.0;

pub(super) const STATS: &[MetricRow] = &[
    MetricRow::counter("total_connections_received", |it| get(&it.node.stats.connections_received))
        .exported("redis_connections_received_total", "Connections that clients have opened"),
    MetricRow::counter("total_commands_processed", |it| it.tally.commands)
        .exported("redis_commands_processed_total", "Commands that clients have sent"),
    MetricRow::gauge("instantaneous_ops_per_sec", |it| get(&it.node.stats.commands_per_second)),
    MetricRow::counter("total_net_input_bytes", |it| it.tally.input_bytes)
        .exported("redis_net_input_bytes_total", "Bytes read from clients"),
    MetricRow::counter("total_net_output_bytes", |it| it.tally.output_bytes)
        .exported("redis_net_output_bytes_total", "Bytes written to clients"),
    MetricRow::fixed("total_net_repl_input_bytes", "0"),
    MetricRow::fixed("total_net_repl_output_bytes", "0"),
    MetricRow::ratio("instantaneous_input_kbps", |it| {
        get(&it.node.stats.input_bytes_per_second) as f64 / KIBIBYTE
    }),
    MetricRow::ratio("instantaneous_output_kbps", |it| {
        get(&it.node.stats.output_bytes_per_second) as f64 / KIBIBYTE
    }),
    MetricRow::fixed("instantaneous_input_repl_kbps", "0.00"),
    MetricRow::fixed("instantaneous_output_repl_kbps", "0.00"),
    MetricRow::counter("rejected_connections", |it| get(&it.node.stats.rejected_connections))
        .exported("redis_rejected_connections_total", "Connections rejected because of maxclients"),
    MetricRow::counter("sync_full", |it| get(&it.node.durability.replication.full_syncs))
        .exported("annulet_full_syncs_total", "Slots that this node has copied to a new replica"),
    MetricRow::counter("sync_partial_ok", |it| {
        get(&it.node.durability.replication.partial_syncs)
    })
    .exported(
        "annulet_partial_syncs_total",
        "Replication streams that went on after a broken connection, and slots of which a restarted node got only the changes",
    ),
    MetricRow::fixed("sync_partial_err", "0"),
    MetricRow::counter("expired_keys", |it| it.slots().expired)
        .exported("redis_expired_keys_total", "Keys that have expired"),
    MetricRow::fixed("expired_stale_perc", "0.00"),
    MetricRow::fixed("expired_time_cap_reached_count", "0"),
    MetricRow::counter("evicted_keys", |it| get(&it.node.memory.evicted))
        .exported("redis_evicted_keys_total", "Keys evicted to keep the memory limit"),
    MetricRow::counter("evicted_clients", |it| it.node.clients.evicted())
        .exported("redis_evicted_clients_total", "Clients closed to free their buffers"),
    MetricRow::fixed("total_eviction_exceeded_time", "0"),
    MetricRow::fixed("current_eviction_exceeded_time", "0"),
    MetricRow::counter("keyspace_hits", |it| it.tally.hits)
        .exported("redis_keyspace_hits_total", "Lookups of reading commands that found their key"),
    MetricRow::counter("keyspace_misses", |it| it.tally.misses)
        .exported("redis_keyspace_misses_total", "Lookups of reading commands that found nothing"),
    MetricRow::gauge("pubsub_channels", |it| {
        it.node.pubsub.broker.count(ChannelKind::Named) as u64
    })
    .exported("redis_pubsub_channels", "Channels with subscribers on this node"),
    MetricRow::gauge("pubsub_patterns", |it| {
        it.node.pubsub.broker.count(ChannelKind::Pattern) as u64
    })
    .exported("redis_pubsub_patterns", "Patterns with subscribers on this node"),
    MetricRow::gauge("pubsubshard_channels", |it| {
        it.node.pubsub.broker.count(ChannelKind::Sharded) as u64
    })
    .exported("redis_pubsubshard_channels", "Shard channels with subscribers on this node"),
    MetricRow::fixed("latest_fork_usec", "0"),
    MetricRow::fixed("total_forks", "0"),
    MetricRow::fixed("migrate_cached_sockets", "0"),
    MetricRow::fixed("slave_expires_tracked_keys", "0"),
    MetricRow::fixed("active_defrag_hits", "0"),
    MetricRow::fixed("active_defrag_misses", "0"),
    MetricRow::fixed("active_defrag_key_hits", "0"),
    MetricRow::fixed("active_defrag_key_misses", "0"),
    MetricRow::fixed("total_active_defrag_time", "0"),
    MetricRow::fixed("current_active_defrag_time", "0"),
    MetricRow::gauge("tracking_total_keys", |it| it.node.pubsub.broker.tracking_stats().keys)
        .exported("redis_tracking_total_keys", "Keys that are tracked for client-side caches"),
    MetricRow::gauge("tracking_total_items", |it| it.node.pubsub.broker.tracking_stats().items),
    MetricRow::gauge("tracking_total_prefixes", |it| {
        it.node.pubsub.broker.tracking_stats().prefixes
    }),
    MetricRow::fixed("unexpected_error_replies", "0"),
    MetricRow::counter("total_error_replies", |it| it.node.stats.errors.total()),
    MetricRow::fixed("dump_payload_sanitizations", "0"),
    MetricRow::counter("total_reads_processed", |it| it.tally.reads),
    MetricRow::counter("total_writes_processed", |it| it.tally.writes),
    MetricRow::counter("acl_access_denied_auth", |it| it.node.acl.log.total(DenialReason::Auth))
        .exported("redis_acl_access_denied_auth_total", "Failed authentications"),
    MetricRow::counter("acl_access_denied_cmd", |it| it.node.acl.log.total(DenialReason::Command))
        .exported("redis_acl_access_denied_cmd_total", "Requests denied for their command"),
    MetricRow::counter("acl_access_denied_key", |it| {
        it.node.acl.log.total(DenialReason::Key) + it.node.acl.log.total(DenialReason::SortOption)
    })
    .exported("redis_acl_access_denied_key_total", "Requests denied for a key"),
    MetricRow::counter("acl_access_denied_channel", |it| {
        it.node.acl.log.total(DenialReason::Channel)
    })
    .exported("redis_acl_access_denied_channel_total", "Requests denied for a channel"),
];
