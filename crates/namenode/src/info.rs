//! The table of metrics of a NameNode: each metric is one row, which `INFO` and `GET /metrics` follow. And the pages of
//! its metrics port.

use std::sync::Arc;

use annulet_net::http::Response;
use annulet_net::{clock, process};
use annulet_resp::metrics::{Exposition, InfoWriter, Metric};

use crate::publisher::TopologySummary;
use crate::server::ServerState;

/// One row of the table.
type MetricRow = Metric<MetricsSnapshot>;

/// The metrics of a NameNode at one time.
pub(crate) struct MetricsSnapshot {
    shared: Arc<ServerState>,
    summary: TopologySummary,
}

impl MetricsSnapshot {
    pub(crate) fn new(shared: &Arc<ServerState>) -> Self {
        Self { shared: Arc::clone(shared), summary: shared.publisher.summary() }
    }
}

/// The headings of INFO and the rows below them.
const SECTIONS: [(&str, &[MetricRow]); 2] = [("Server", SERVER), ("Cluster", CLUSTER)];

const SERVER: &[MetricRow] = &[
    MetricRow::unlisted(|_| 1.0).exported("annulet_namenode_up", "Whether the NameNode answers"),
    MetricRow::fixed("annulet_version", env!("CARGO_PKG_VERSION")),
    MetricRow::fixed("role", "namenode"),
    MetricRow::gauge("process_id", |_| process::id().into()),
    MetricRow::gauge("tcp_port", |it| it.shared.local_address.port().into()),
    MetricRow::gauge("uptime_in_seconds", |it| {
        clock::boot_millis().saturating_sub(it.shared.started_ms) / 1000
    })
    .exported("annulet_namenode_uptime_seconds", "Time since the start"),
    MetricRow::gauge("connected_clients", |it| it.shared.connections() as u64)
        .exported("annulet_namenode_connections", "Nodes, watchers and administrators"),
    MetricRow::gauge("used_memory_rss", |_| process::resident_bytes())
        .exported("annulet_namenode_resident_bytes", "Resident memory of the process"),
    MetricRow::seconds("used_cpu_sys", |_| process::cpu_seconds().1)
        .exported("annulet_namenode_cpu_sys_seconds_total", "CPU time in the kernel"),
    MetricRow::seconds("used_cpu_user", |_| process::cpu_seconds().0)
        .exported("annulet_namenode_cpu_user_seconds_total", "CPU time in the program"),
    MetricRow::text("os", |_| process::operating_system()),
];

const CLUSTER: &[MetricRow] = &[
    MetricRow::text("cluster_id", |it| it.shared.publisher.cluster_id()),
    MetricRow::gauge("generation", |it| it.summary.generation.0)
        .exported("annulet_cluster_generation", "Starts of the NameNode"),
    MetricRow::gauge("version", |it| it.summary.version)
        .exported("annulet_cluster_topology_version", "Version of the topology"),
    MetricRow::gauge("members", |it| it.summary.members as u64)
        .exported("annulet_cluster_members", "Members of the cluster"),
    MetricRow::gauge("slots_assigned", |it| it.summary.progress.slots_assigned as u64)
        .exported("annulet_cluster_slots_assigned", "Slots that have an owner, of 16384"),
    MetricRow::gauge("migrations_planned", |it| it.summary.progress.moves.planned as u64)
        .alias("moves_planned")
        .exported("annulet_cluster_migrations_planned", "Slots waiting to migrate"),
    MetricRow::gauge("migrations_in_progress", |it| it.summary.progress.moves.under_way as u64)
        .alias("moves_under_way")
        .exported("annulet_cluster_migrations_in_progress", "Slots that are migrating"),
    MetricRow::gauge("migrations_done", |it| it.summary.progress.moves.done as u64)
        .alias("moves_done")
        .exported("annulet_cluster_migrations_done", "Slots migrated under the current plan"),
    MetricRow::gauge("migrations_total", |it| it.summary.progress.moves.total as u64)
        .alias("moves_total"),
    MetricRow::counter("dead_nodes", |it| it.summary.progress.losses.dead_nodes)
        .exported("annulet_cluster_dead_nodes_total", "Members that were declared dead"),
    MetricRow::counter("lost_keys", |it| it.summary.progress.losses.lost_keys)
        .exported("annulet_cluster_lost_keys_total", "Keys in the last heartbeats of dead members"),
    MetricRow::counter("lost_slots", |it| it.summary.progress.losses.lost_slots)
        .exported("annulet_cluster_lost_slots_total", "Slots whose last copy was lost"),
    MetricRow::gauge("replicas", |it| it.summary.progress.replication.replicas as u64)
        .exported("annulet_cluster_replicas", "Replicas that each slot should have"),
    MetricRow::gauge("under_replicated_slots", |it| {
        it.summary.progress.replication.under_replicated_slots as u64
    })
    .exported("annulet_cluster_under_replicated_slots", "Slots with too few in-sync replicas"),
    MetricRow::gauge("unavailable_slots", |it| {
        it.summary.progress.replication.unavailable_slots as u64
    })
    .exported("annulet_cluster_unavailable_slots", "Slots that wait for a failed node"),
    MetricRow::gauge("watchers", |it| it.shared.publisher.watchers() as u64)
        .exported("annulet_cluster_watchers", "Subscribers of the topology"),
    MetricRow::gauge("looks_settled", |it| u64::from(it.summary.progress.looks_settled)).exported(
        "annulet_cluster_settled",
        "Whether every member is reachable and no slot has to migrate",
    ),
    MetricRow::gauge("degraded", |it| u64::from(it.shared.publisher.is_degraded()))
        .exported("annulet_namenode_degraded", "Whether the store is not writable"),
];

/// Returns the text of INFO with the requested sections, or with all.
pub(crate) fn text(snapshot: &MetricsSnapshot, wanted: &[String]) -> String {
    let is_wanted = |heading: &str| {
        let mut names = wanted.iter().map(String::as_str);
        wanted.is_empty()
            || names.any(|name| {
                matches!(name, "all" | "default" | "everything")
                    || heading.eq_ignore_ascii_case(name)
            })
    };
    let mut lines = InfoWriter::default();
    for (heading, rows) in SECTIONS.iter().filter(|(heading, _)| is_wanted(heading)) {
        lines.heading(heading);
        rows.iter().for_each(|row| row.write_line(snapshot, 0, &mut lines));
    }
    lines.as_str().to_owned()
}

/// Returns the function that answers the requests of the metrics port by path.
pub(crate) fn pages(shared: &Arc<ServerState>) -> impl Fn(&str) -> Option<Response> + use<> {
    let shared = Arc::clone(shared);
    move |path| match path {
        "/metrics" => {
            let (snapshot, mut exposition) = (MetricsSnapshot::new(&shared), Exposition::default());
            let rows = SECTIONS.iter().flat_map(|(_, rows)| rows.iter());
            rows.for_each(|row| row.write_sample(&snapshot, 0, &mut exposition));
            Some(Response::ok(exposition.into_text()))
        }
        "/readyz" if shared.publisher.is_degraded() => {
            Some(Response::unavailable("the store is not writable; see the log\n"))
        }
        "/healthz" | "/readyz" => Some(Response::ok("ok\n")),
        _ => None,
    }
}
