//! The table of metrics of a NameNode: each figure is one row, which `INFO` and `GET /metrics` follow. And the pages of its
//! metrics port.

use std::sync::Arc;

use annulet_net::http::Response;
use annulet_net::{clock, process};
use annulet_resp::metrics::{Exposition, Lines, Metric};

use crate::published::Summary;
use crate::server::Shared;

/// One row of the table.
type Figure = Metric<Figures>;

/// The figures of a NameNode at one time.
pub(crate) struct Figures {
    shared: Arc<Shared>,
    summary: Summary,
}

impl Figures {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), summary: shared.published.summary() }
    }
}

/// The headings of INFO and the rows below them.
const SECTIONS: [(&str, &[Figure]); 2] = [("Server", SERVER), ("Cluster", CLUSTER)];

const SERVER: &[Figure] = &[
    Figure::unlisted(|_| 1.0).exported("annulet_namenode_up", "Whether the NameNode answers"),
    Figure::fixed("annulet_version", env!("CARGO_PKG_VERSION")),
    Figure::fixed("role", "namenode"),
    Figure::gauge("process_id", |_| process::id().into()),
    Figure::gauge("tcp_port", |it| it.shared.local_address.port().into()),
    Figure::gauge("uptime_in_seconds", |it| {
        clock::boot_millis().saturating_sub(it.shared.started_ms) / 1000
    })
    .exported("annulet_namenode_uptime_seconds", "Time since the start"),
    Figure::gauge("connected_clients", |it| it.shared.connections() as u64)
        .exported("annulet_namenode_connections", "Nodes, watchers and administrators"),
    Figure::gauge("used_memory_rss", |_| process::resident_bytes())
        .exported("annulet_namenode_resident_bytes", "Resident memory of the process"),
    Figure::seconds("used_cpu_sys", |_| process::cpu_seconds().1)
        .exported("annulet_namenode_cpu_sys_seconds_total", "CPU time in the kernel"),
    Figure::seconds("used_cpu_user", |_| process::cpu_seconds().0)
        .exported("annulet_namenode_cpu_user_seconds_total", "CPU time in the program"),
    Figure::text("os", |_| process::operating_system()),
];

const CLUSTER: &[Figure] = &[
    Figure::text("cluster_id", |it| it.shared.published.cluster_id()),
    Figure::gauge("generation", |it| it.summary.generation.0)
        .exported("annulet_cluster_generation", "Starts of the NameNode"),
    Figure::gauge("version", |it| it.summary.version)
        .exported("annulet_cluster_topology_version", "Version of the topology"),
    Figure::gauge("members", |it| it.summary.members as u64)
        .exported("annulet_cluster_members", "Members of the cluster"),
    Figure::gauge("slots_assigned", |it| it.summary.progress.slots_assigned as u64)
        .exported("annulet_cluster_slots_assigned", "Slots that have an owner, of 16384"),
    Figure::gauge("moves_planned", |it| it.summary.progress.moves.planned as u64)
        .exported("annulet_cluster_moves_planned", "Slots that wait to be moved"),
    Figure::gauge("moves_under_way", |it| it.summary.progress.moves.under_way as u64)
        .exported("annulet_cluster_moves_under_way", "Slots that are being moved"),
    Figure::gauge("moves_done", |it| it.summary.progress.moves.done as u64)
        .exported("annulet_cluster_moves_done", "Slots moved since nothing had to move last"),
    Figure::gauge("moves_total", |it| it.summary.progress.moves.total as u64),
    Figure::counter("dead_nodes", |it| it.summary.progress.losses.dead_nodes)
        .exported("annulet_cluster_dead_nodes_total", "Members that were declared dead"),
    Figure::counter("lost_keys", |it| it.summary.progress.losses.lost_keys)
        .exported("annulet_cluster_lost_keys_total", "Keys in the last heartbeats of dead members"),
    Figure::gauge("watchers", |it| it.shared.published.watchers() as u64).exported(
        "annulet_cluster_watchers",
        "Connections that are told every change of the topology",
    ),
    Figure::gauge("looks_settled", |it| u64::from(it.summary.progress.looks_settled)).exported(
        "annulet_cluster_settled",
        "Whether every member is heard and nothing has to move",
    ),
    Figure::gauge("degraded", |it| u64::from(it.shared.published.is_degraded()))
        .exported("annulet_namenode_degraded", "Whether the store takes no writes"),
];

/// Returns the text of INFO with the requested sections, or with all.
pub(crate) fn text(figures: &Figures, wanted: &[String]) -> String {
    let is_wanted = |heading: &str| {
        let mut names = wanted.iter().map(String::as_str);
        wanted.is_empty()
            || names.any(|name| {
                matches!(name, "all" | "default" | "everything")
                    || heading.eq_ignore_ascii_case(name)
            })
    };
    let mut lines = Lines::default();
    for (heading, rows) in SECTIONS.iter().filter(|(heading, _)| is_wanted(heading)) {
        lines.heading(heading);
        rows.iter().for_each(|row| row.write_line(figures, 0, &mut lines));
    }
    lines.as_str().to_owned()
}

/// Returns the function that answers the requests of the metrics port by path.
pub(crate) fn pages(shared: &Arc<Shared>) -> impl Fn(&str) -> Option<Response> + use<> {
    let shared = Arc::clone(shared);
    move |path| match path {
        "/metrics" => {
            let (figures, mut exposition) = (Figures::new(&shared), Exposition::default());
            let rows = SECTIONS.iter().flat_map(|(_, rows)| rows.iter());
            rows.for_each(|row| row.write_sample(&figures, 0, &mut exposition));
            Some(Response::ok(exposition.into_text()))
        }
        "/readyz" if shared.published.is_degraded() => {
            Some(Response::unavailable("the store takes no writes; see the log\n"))
        }
        "/healthz" | "/readyz" => Some(Response::ok("ok\n")),
        _ => None,
    }
}
