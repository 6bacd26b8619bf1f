//! Rows about the process, its clients, persistence and replication.
//!
//! Lines that monitoring tools read are there even for features that annulet does not have: then they say so.

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::settings::SHARDED_DATABASES;
use annulet_commands::REDIS_VERSION;
use annulet_net::process;

use super::MetricRow;
use crate::state::stats;

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

static EXECUTABLE: LazyLock<String> = LazyLock::new(|| {
    std::env::current_exe().map_or_else(|_| String::new(), |path| path.display().to_string())
});

pub(super) const SERVER: &[MetricRow] = &[
    MetricRow::unlisted(|_| 1.0).exported("redis_up", "Whether the node answers"),
    MetricRow::fixed("redis_version", REDIS_VERSION),
    MetricRow::fixed("server_name", "annulet"),
    MetricRow::fixed("annulet_version", env!("CARGO_PKG_VERSION")),
    MetricRow::text("redis_mode", |it| it.mode.name().to_owned()),
    MetricRow::text("annulet_sharded_databases", |it| {
        it.node.topology.view().settings().sharded_databases().to_string()
    }),
    MetricRow::gauge("annulet_sharding_version", |it| {
        it.node.topology.view().settings().version_of(SHARDED_DATABASES)
    }),
    MetricRow::text("os", |_| process::operating_system()),
    MetricRow::gauge("arch_bits", |_| usize::BITS.into()),
    MetricRow::fixed("multiplexing_api", "epoll"),
    MetricRow::gauge("process_id", |_| process::id().into())
        .exported("redis_process_id", "Process id"),
    MetricRow::fixed("process_supervised", "no"),
    MetricRow::text("run_id", |it| it.node.lifecycle.run_id.clone()),
    MetricRow::gauge("tcp_port", |it| it.port.into()),
    MetricRow::gauge("server_time_usec", |it| it.now_micros),
    MetricRow::gauge("uptime_in_seconds", |it| it.uptime_seconds())
        .exported("redis_uptime_in_seconds", "Time since the start"),
    MetricRow::unlisted(|it| (it.node.lifecycle.started_at_millis / 1000) as f64)
        .exported("redis_start_time_seconds", "Start time as a Unix timestamp"),
    MetricRow::gauge("uptime_in_days", |it| it.uptime_seconds() / SECONDS_PER_DAY),
    MetricRow::gauge("tls_certificate_expiry", |it| {
        it.node.network.tls.expires_at_s().unwrap_or(0)
    })
    .exported(
        "annulet_tls_certificate_expiry_seconds",
        "Unix time at which the certificate expires; 0 without TLS",
    ),
    MetricRow::gauge("tls_reload_failed", |it| it.node.network.tls.has_reload_failed().into())
        .exported("annulet_tls_reload_failed", "Whether the certificate files are unusable now"),
    MetricRow::fixed("hz", "10"),
    MetricRow::fixed("configured_hz", "10"),
    MetricRow::text("executable", |_| EXECUTABLE.clone()),
    MetricRow::fixed("config_file", ""),
    MetricRow::unlisted(|it| it.node.workers.count() as f64)
        .exported("redis_config_io_threads", "Threads that serve clients"),
    MetricRow::gauge("io_threads_active", |it| u64::from(it.node.workers.count() > 1))
        .exported("redis_io_threads_active", "Whether several threads serve clients"),
];

pub(super) const CLIENTS: &[MetricRow] = &[
    MetricRow::gauge("connected_clients", |it| it.node.clients.count() as u64)
        .exported("redis_connected_clients", "Open connections on the client ports"),
    MetricRow::gauge("cluster_connections", |it| {
        it.node.network.peers_inbound.load(Relaxed) as u64
    })
    .exported("redis_cluster_connections", "Open links from other nodes"),
    MetricRow::gauge("maxclients", |it| it.node.clients.max() as u64)
        .exported("redis_max_clients", "Maximum number of client connections"),
    MetricRow::unlisted(|it| it.node.clients.max() as f64)
        .exported("redis_config_maxclients", "The setting maxclients"),
    MetricRow::fixed("client_recent_max_input_buffer", "0"),
    MetricRow::fixed("client_recent_max_output_buffer", "0"),
    MetricRow::gauge("blocked_clients", |it| it.node.clients.count_blocked() as u64)
        .exported("redis_blocked_clients", "Clients in a blocking command, such as BLPOP"),
    MetricRow::gauge("clients_waiting_for_reply_memory", |it| it.node.clients.waiting_fetches())
        .exported(
            "annulet_clients_waiting_for_reply_memory",
            "Clients whose large reply waits on another node for room on this one",
        ),
    MetricRow::gauge("tracking_clients", |it| it.node.pubsub.broker.tracking_stats().clients)
        .exported("redis_tracking_clients", "Clients with a client-side cache"),
    MetricRow::gauge("pubsub_clients", |it| stats::get(&it.node.stats.subscribed_clients)),
    MetricRow::gauge("watching_clients", |it| stats::get(&it.node.stats.watching_clients)),
    MetricRow::fixed("clients_in_timeout_table", "0"),
    MetricRow::gauge("total_watched_keys", |it| stats::get(&it.node.stats.watched_keys)),
    MetricRow::gauge("total_blocking_keys", |it| it.node.blocked.key_count() as u64),
    MetricRow::fixed("total_blocking_keys_on_nokey", "0"),
];

pub(super) const REPLICATION: &[MetricRow] = &[
    MetricRow::fixed("role", "master"),
    MetricRow::gauge("connected_slaves", |it| {
        let streams = it.node.durability.replication.streams();
        streams.iter().filter(|stream| stream.is_online.load(Relaxed)).count() as u64
    })
    .exported("redis_connected_slaves", "Nodes that follow slots of this node as replicas"),
    MetricRow::text("annulet_replication_mode", |it| {
        it.node.topology.view().policy().mode.to_string()
    }),
    MetricRow::gauge("annulet_replicas_configured", |it| {
        it.node.topology.view().policy().replicas as u64
    })
    .exported("annulet_replicas_configured", "Replicas that each slot should have"),
    MetricRow::gauge("annulet_replica_slots", |it| it.node.topology.slots_replicated() as u64)
        .exported("annulet_replica_slots", "Slots of which this node is an in-sync replica"),
    MetricRow::gauge("annulet_under_replicated_slots", |it| {
        let summary = it.node.topology.summary(&it.node.topology.view());
        summary.owner(&it.node.topology.me()).map_or(0, |it| it.under_replicated_slots as u64)
    })
    .exported(
        "annulet_under_replicated_slots",
        "Slots of this node that have too few in-sync replicas",
    ),
    MetricRow::gauge("annulet_replication_lag_bytes", |it| {
        it.node.durability.replication.lag_bytes()
    })
    .exported(
        "annulet_replication_lag_bytes",
        "Bytes of changes that the slowest replica has not acknowledged",
    ),
    MetricRow::fixed("master_failover_state", "no-failover"),
    MetricRow::text("master_replid", |it| it.node.lifecycle.run_id.clone()),
    MetricRow::fixed("master_replid2", "0000000000000000000000000000000000000000"),
    MetricRow::fixed("master_repl_offset", "0"),
    MetricRow::fixed("second_repl_offset", "-1"),
    MetricRow::fixed("repl_backlog_active", "0"),
    MetricRow::fixed("repl_backlog_size", "0"),
    MetricRow::fixed("repl_backlog_first_byte_offset", "0"),
    MetricRow::fixed("repl_backlog_histlen", "0"),
];

pub(super) const CPU: &[MetricRow] = &[
    MetricRow::seconds("used_cpu_sys", |it| it.cpu_seconds().1)
        .exported("redis_cpu_sys_seconds_total", "CPU time in the kernel"),
    MetricRow::seconds("used_cpu_user", |it| it.cpu_seconds().0)
        .exported("redis_cpu_user_seconds_total", "CPU time in the program"),
    MetricRow::fixed("used_cpu_sys_children", "0.000000"),
    MetricRow::fixed("used_cpu_user_children", "0.000000"),
];
