//! The table of metrics of a NameNode: each metric is one row, which `INFO` and `GET /metrics` follow. And the pages of
//! its metrics port.

use std::sync::Arc;

use annulet_cluster::coordinator::{BackupReport, FaultTolerance};
use annulet_net::http::Response;
use annulet_net::{clock, process};
use annulet_resp::metrics::{Exposition, InfoWriter, Kind, Metric};

use crate::election::ElectionState;
use crate::publisher::{TopologyPublisher, TopologySummary};
use crate::server::ServerState;

/// One row of the table, for every NameNode.
type MetricRow = Metric<MetricsSnapshot>;
/// One row of the table that only the leader has.
type ClusterRow = Metric<ClusterSnapshot>;

/// The metrics of a NameNode at one time.
pub(crate) struct MetricsSnapshot {
    shared: Arc<ServerState>,
    /// `None` with the embedded store.
    election: Option<ElectionState>,
    /// `None` on a stand-by.
    cluster: Option<ClusterSnapshot>,
}

/// The metrics of the cluster at one time.
struct ClusterSnapshot {
    publisher: Arc<TopologyPublisher>,
    summary: TopologySummary,
    /// `None` without scheduled backups.
    backups: Option<BackupReport>,
}

impl MetricsSnapshot {
    pub(crate) fn new(shared: &Arc<ServerState>) -> Self {
        let publisher = shared.leader().map(|it| it.publisher);
        let cluster = publisher.map(|publisher| ClusterSnapshot {
            summary: publisher.summary(),
            backups: BackupReport::of_cluster(&publisher.cluster_id(), &shared.locations.all()),
            publisher,
        });
        Self { shared: Arc::clone(shared), election: shared.election(), cluster }
    }
}

const ELECTION: &[Metric<ElectionState>] = &[
    Metric::<ElectionState>::gauge("store_available", |it| u64::from(it.has_lease())).exported(
        "annulet_namenode_store_available",
        "Whether this NameNode reaches etcd or the Kubernetes API",
    ),
    Metric::<ElectionState>::text("leader_address", |it| {
        it.namenodes.first().cloned().unwrap_or_default()
    }),
    Metric::<ElectionState>::gauge("standbys", |it| it.namenodes.len().saturating_sub(1) as u64)
        .exported("annulet_namenode_standbys", "NameNodes that can take over from the leader"),
];

const SERVER: &[MetricRow] = &[
    MetricRow::unlisted(|_| 1.0).exported("annulet_namenode_up", "Whether the NameNode answers"),
    MetricRow::fixed("annulet_version", env!("CARGO_PKG_VERSION")),
    MetricRow::fixed("role", "namenode"),
    MetricRow::gauge("is_leader", |it| u64::from(it.cluster.is_some()))
        .exported("annulet_namenode_leader", "Whether this NameNode leads; else it is a stand-by"),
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
    MetricRow::gauge("tls_certificate_expiry", |it| it.shared.tls.expires_at_s().unwrap_or(0))
        .exported(
            "annulet_tls_certificate_expiry_seconds",
            "Unix time at which the certificate expires; 0 without TLS",
        ),
    MetricRow::gauge("tls_reload_failed", |it| it.shared.tls.has_reload_failed().into())
        .exported("annulet_tls_reload_failed", "Whether the certificate files are unusable now"),
    MetricRow::text("os", |_| process::operating_system()),
];

const CLUSTER: &[ClusterRow] = &[
    ClusterRow::text("cluster_id", |it| it.publisher.cluster_id()),
    ClusterRow::gauge("generation", |it| it.summary.generation.0)
        .exported("annulet_cluster_generation", "Starts of the NameNode, and changes of leader"),
    ClusterRow::gauge("version", |it| it.summary.version)
        .exported("annulet_cluster_topology_version", "Version of the topology"),
    ClusterRow::gauge("members", |it| it.summary.members as u64)
        .exported("annulet_cluster_members", "Members of the cluster"),
    ClusterRow::gauge("slots_assigned", |it| it.summary.progress.slots_assigned as u64)
        .exported("annulet_cluster_slots_assigned", "Slots that have an owner, of 16384"),
    ClusterRow::gauge("migrations_planned", |it| it.summary.progress.moves.planned as u64)
        .exported("annulet_cluster_migrations_planned", "Slots waiting to migrate"),
    ClusterRow::gauge("migrations_in_progress", |it| it.summary.progress.moves.under_way as u64)
        .exported("annulet_cluster_migrations_in_progress", "Slots that are migrating"),
    ClusterRow::gauge("migrations_done", |it| it.summary.progress.moves.done as u64)
        .exported("annulet_cluster_migrations_done", "Slots migrated under the current plan"),
    ClusterRow::gauge("migrations_total", |it| it.summary.progress.moves.total as u64),
    ClusterRow::gauge("unhealthy_nodes", |it| it.summary.progress.health.unhealthy_nodes as u64)
        .exported(
            "annulet_cluster_unhealthy_nodes",
            "Members that cannot serve, or stall again and again",
        ),
    ClusterRow::gauge("demoted_nodes", |it| it.summary.progress.health.demoted_nodes as u64)
        .exported(
            "annulet_cluster_demoted_nodes",
            "Members that have lost their slots for being unhealthy",
        ),
    ClusterRow::counter("dead_nodes", |it| it.summary.progress.losses.dead_nodes)
        .exported("annulet_cluster_dead_nodes_total", "Members that were declared dead"),
    ClusterRow::counter("lost_keys", |it| it.summary.progress.losses.lost_keys).exported(
        "annulet_cluster_lost_keys_total",
        "Estimated number of keys in slots that became empty",
    ),
    ClusterRow::counter("lost_slots", |it| it.summary.progress.losses.lost_slots)
        .exported("annulet_cluster_lost_slots_total", "Slots whose last in-sync copy was lost"),
    ClusterRow::gauge("replicas", |it| it.summary.progress.replication.replicas as u64)
        .exported("annulet_cluster_replicas", "Replicas that each slot should have"),
    ClusterRow::gauge("under_replicated_slots", |it| {
        it.summary.progress.replication.under_replicated_slots as u64
    })
    .exported("annulet_cluster_under_replicated_slots", "Slots with too few in-sync replicas"),
    ClusterRow::gauge("unavailable_slots", |it| {
        it.summary.progress.replication.unavailable_slots as u64
    })
    .exported("annulet_cluster_unavailable_slots", "Slots whose owner has failed or cannot serve"),
    ClusterRow::gauge("backup_overdue", |it| {
        it.backups.as_ref().is_some_and(BackupReport::is_overdue).into()
    })
    .exported(
        "annulet_cluster_backup_overdue",
        "Whether the last scheduled backup is missing or too old",
    ),
    ClusterRow::gauge("watchers", |it| it.publisher.watchers() as u64)
        .exported("annulet_cluster_watchers", "Subscribers of the topology"),
    ClusterRow::gauge("looks_settled", |it| u64::from(it.summary.progress.looks_settled)).exported(
        "annulet_cluster_settled",
        "Whether every member is reachable and no slot has to migrate",
    ),
    ClusterRow::gauge("degraded", |it| u64::from(it.publisher.is_degraded()))
        .exported("annulet_namenode_degraded", "Whether the store is not writable"),
];

/// The leader has these metrics only while it can tell their values, so that a 0 always means that the cluster is safe.
const FAULT_TOLERANCE: &[Metric<FaultTolerance>] = &[
    Metric::<FaultTolerance>::gauge("machines", |it| it.machines as u64)
        .exported("annulet_cluster_machines", "Machines that have copies of slots, or a NameNode"),
    Metric::<FaultTolerance>::gauge("single_points_of_failure", |it| it.names().len() as u64)
        .exported(
            "annulet_cluster_single_points_of_failure",
            "Machines and zones whose loss the cluster would not survive",
        ),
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
    if is_wanted("Server") {
        write_section("Server", SERVER, snapshot, &mut lines);
    }
    if let Some(election) = snapshot.election.as_ref().filter(|_| is_wanted("Election")) {
        write_section("Election", ELECTION, election, &mut lines);
    }
    if let Some(cluster) = snapshot.cluster.as_ref().filter(|_| is_wanted("Cluster")) {
        write_section("Cluster", CLUSTER, cluster, &mut lines);
        if let Some(totals) = &cluster.summary.progress.fault_tolerance {
            FAULT_TOLERANCE.iter().for_each(|row| row.write_line(totals, 0, &mut lines));
        }
    }
    lines.as_str().to_owned()
}

fn write_section<S>(heading: &str, rows: &[Metric<S>], source: &S, lines: &mut InfoWriter) {
    lines.heading(heading);
    rows.iter().for_each(|row| row.write_line(source, 0, lines));
}

/// Returns the function that answers the requests of the metrics port by path.
pub(crate) fn pages(shared: &Arc<ServerState>) -> impl Fn(&str) -> Option<Response> + use<> {
    let shared = Arc::clone(shared);
    move |path| match path {
        "/metrics" => {
            let snapshot = MetricsSnapshot::new(&shared);
            let mut exposition = Exposition::default();
            SERVER.iter().for_each(|row| row.write_sample(&snapshot, 0, &mut exposition));
            if let Some(election) = &snapshot.election {
                ELECTION.iter().for_each(|row| row.write_sample(election, 0, &mut exposition));
            }
            if let Some(cluster) = &snapshot.cluster {
                CLUSTER.iter().for_each(|row| row.write_sample(cluster, 0, &mut exposition));
                let metric = "annulet_cluster_clock_offset_seconds";
                exposition.family(
                    metric,
                    Kind::Gauge,
                    "How far a member's clock is ahead of the median of the members' clocks",
                );
                for (id, offset_ms) in cluster.summary.progress.clock_offsets_ms.iter() {
                    exposition.sample(metric, &[("node", id.as_str())], *offset_ms as f64 / 1000.0);
                }
                if let Some(totals) = &cluster.summary.progress.fault_tolerance {
                    FAULT_TOLERANCE
                        .iter()
                        .for_each(|it| it.write_sample(totals, 0, &mut exposition));
                    let metric = "annulet_cluster_single_point_of_failure_info";
                    exposition.family(
                        metric,
                        Kind::Gauge,
                        "1 for each machine or zone whose loss the cluster would not survive",
                    );
                    for (scope, name) in totals.names() {
                        exposition.sample(metric, &[("scope", scope.noun()), ("name", &name)], 1.0);
                    }
                }
            }
            Some(Response::ok(exposition.into_text()))
        }
        "/readyz" if shared.election().is_some_and(|it| !it.has_lease()) => {
            Some(Response::unavailable(
                "the store in etcd or the Kubernetes API is not available; see the log\n",
            ))
        }
        "/readyz" if shared.leader().is_some_and(|it| it.publisher.is_degraded()) => {
            Some(Response::unavailable("the store is not writable; see the log\n"))
        }
        "/healthz" | "/readyz" => Some(Response::ok("ok\n")),
        _ => None,
    }
}
