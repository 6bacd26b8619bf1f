//! Rows about the process, its clients, persistence and replication.
//!
//! Lines that monitoring tools read are there even for features that annulet does not have: then they say so.

use std::sync::atomic::Ordering::Relaxed;

use annulet_commands::REDIS_VERSION;
use annulet_net::process;

use super::Figure;
use crate::state::stats;

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

pub(super) const SERVER: &[Figure] = &[
    Figure::unlisted(|_| 1.0).exported("redis_up", "Whether the node answers"),
    Figure::fixed("redis_version", REDIS_VERSION),
    Figure::fixed("server_name", "annulet"),
    Figure::fixed("annulet_version", env!("CARGO_PKG_VERSION")),
    Figure::text("redis_mode", |it| it.mode.name().to_owned()),
    Figure::text("os", |_| process::operating_system()),
    Figure::gauge("arch_bits", |_| usize::BITS.into()),
    Figure::fixed("multiplexing_api", "epoll"),
    Figure::gauge("process_id", |_| process::id().into())
        .exported("redis_process_id", "Number of the process"),
    Figure::fixed("process_supervised", "no"),
    Figure::text("run_id", |it| it.node.run_id.clone()),
    Figure::gauge("tcp_port", |it| it.port.into()),
    Figure::gauge("server_time_usec", |it| it.now_micros),
    Figure::gauge("uptime_in_seconds", |it| it.uptime_seconds())
        .exported("redis_uptime_in_seconds", "Time since the start"),
    Figure::unlisted(|it| (it.node.started_at_millis / 1000) as f64)
        .exported("redis_start_time_seconds", "Time of the start since 1970"),
    Figure::gauge("uptime_in_days", |it| it.uptime_seconds() / SECONDS_PER_DAY),
    Figure::fixed("hz", "10"),
    Figure::fixed("configured_hz", "10"),
    Figure::text("executable", |_| {
        std::env::current_exe().map_or_else(|_| String::new(), |path| path.display().to_string())
    }),
    Figure::fixed("config_file", ""),
    Figure::unlisted(|it| it.node.workers.count() as f64)
        .exported("redis_config_io_threads", "Threads that serve clients"),
    Figure::gauge("io_threads_active", |it| u64::from(it.node.workers.count() > 1))
        .exported("redis_io_threads_active", "Whether several threads serve clients"),
];

pub(super) const CLIENTS: &[Figure] = &[
    Figure::gauge("connected_clients", |it| it.node.clients.count() as u64)
        .exported("redis_connected_clients", "Open connections on the client ports"),
    Figure::gauge("cluster_connections", |it| it.node.peers_inbound.load(Relaxed) as u64)
        .exported("redis_cluster_connections", "Open links from other nodes"),
    Figure::gauge("maxclients", |it| it.node.clients.max() as u64)
        .exported("redis_max_clients", "Client connections that are accepted at most"),
    Figure::unlisted(|it| it.node.clients.max() as f64)
        .exported("redis_config_maxclients", "The setting maxclients"),
    Figure::fixed("client_recent_max_input_buffer", "0"),
    Figure::fixed("client_recent_max_output_buffer", "0"),
    Figure::gauge("blocked_clients", |it| it.node.clients.count_blocked() as u64)
        .exported("redis_blocked_clients", "Clients in a blocking command, such as BLPOP"),
    Figure::fixed("tracking_clients", "0"),
    Figure::fixed("pubsub_clients", "0"),
    Figure::gauge("watching_clients", |it| stats::get(&it.node.stats.watching_clients)),
    Figure::fixed("clients_in_timeout_table", "0"),
    Figure::gauge("total_watched_keys", |it| stats::get(&it.node.stats.watched_keys)),
    Figure::fixed("total_blocking_keys", "0"),
    Figure::fixed("total_blocking_keys_on_nokey", "0"),
];

pub(super) const PERSISTENCE: &[Figure] = &[
    Figure::gauge("loading", |_| 0)
        .exported("redis_loading_dump_file", "Whether the node reads a dump; never"),
    Figure::fixed("async_loading", "0"),
    Figure::fixed("rdb_changes_since_last_save", "0"),
    Figure::fixed("rdb_bgsave_in_progress", "0"),
    Figure::fixed("rdb_last_save_time", "0"),
    Figure::fixed("rdb_last_bgsave_status", "ok"),
    Figure::fixed("rdb_last_bgsave_time_sec", "-1"),
    Figure::fixed("rdb_current_bgsave_time_sec", "-1"),
    Figure::fixed("aof_enabled", "0"),
    Figure::fixed("aof_rewrite_in_progress", "0"),
    Figure::fixed("aof_rewrite_scheduled", "0"),
    Figure::fixed("aof_last_bgrewrite_status", "ok"),
    Figure::fixed("aof_last_write_status", "ok"),
];

pub(super) const REPLICATION: &[Figure] = &[
    Figure::fixed("role", "master"),
    Figure::gauge("connected_slaves", |_| 0)
        .exported("redis_connected_slaves", "Replicas; there are none"),
    Figure::fixed("master_failover_state", "no-failover"),
    Figure::text("master_replid", |it| it.node.run_id.clone()),
    Figure::fixed("master_replid2", "0000000000000000000000000000000000000000"),
    Figure::fixed("master_repl_offset", "0"),
    Figure::fixed("second_repl_offset", "-1"),
    Figure::fixed("repl_backlog_active", "0"),
    Figure::fixed("repl_backlog_size", "0"),
    Figure::fixed("repl_backlog_first_byte_offset", "0"),
    Figure::fixed("repl_backlog_histlen", "0"),
];

pub(super) const CPU: &[Figure] = &[
    Figure::seconds("used_cpu_sys", |_| process::cpu_seconds().1)
        .exported("redis_cpu_sys_seconds_total", "CPU time in the kernel"),
    Figure::seconds("used_cpu_user", |_| process::cpu_seconds().0)
        .exported("redis_cpu_user_seconds_total", "CPU time in the program"),
    Figure::fixed("used_cpu_sys_children", "0.000000"),
    Figure::fixed("used_cpu_user_children", "0.000000"),
];
