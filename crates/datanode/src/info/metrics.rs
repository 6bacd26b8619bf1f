//! The table of metrics of a DataNode: each metric is one row, which `INFO`, `GET /metrics` and `CONFIG RESETSTAT`
//! follow.
//!
//! To add a metric, count it in a field of [`Stats`](crate::state::stats::Stats) and add a row to the section of `INFO`
//! that it belongs to. Metrics with labels, such as those of each database, are written by `labels`.

mod buffers;
mod cluster;
mod commands;
mod compression;
mod endpoints;
mod human_bytes;
mod labels;
mod memory;
mod persistence;
mod server;
mod snapshot;
mod spill;
mod stats;

use std::sync::Arc;

use annulet_commands::{Mode, is_info_section_wanted};
use annulet_resp::metrics::{Exposition, InfoWriter, Metric};

pub(crate) use self::commands::latency_histograms;
pub(crate) use self::endpoints::pages;
pub(crate) use self::snapshot::MetricsSnapshot;
use super::server_view::host_and_port;
use crate::node::Node;
use crate::state::scripts::ScriptInfo;
use crate::state::slots::slot_stats::SlotStats;

/// The heading of the section of INFO that lists the databases.
pub(crate) const KEYSPACE: &str = "Keyspace";

/// One row of the table.
type MetricRow = Metric<MetricsSnapshot>;

/// One section of INFO.
struct InfoSection {
    /// The heading, which is also the argument of INFO that selects the section, in any case.
    heading: &'static str,
    /// Whether INFO without arguments shows the section.
    is_default: bool,
    rows: &'static [MetricRow],
    /// Writes the lines whose names depend on the data, such as those of each database.
    write_more: fn(&MetricsSnapshot, &mut InfoWriter),
}

impl InfoSection {
    const fn by_default(heading: &'static str, rows: &'static [MetricRow]) -> Self {
        Self { heading, is_default: true, rows, write_more: |_, _| {} }
    }

    const fn labelled(
        heading: &'static str,
        write_more: fn(&MetricsSnapshot, &mut InfoWriter),
    ) -> Self {
        Self { heading, is_default: true, rows: &[], write_more }
    }

    const fn on_request(mut self) -> Self {
        self.is_default = false;
        self
    }
}

/// All sections, in the order in which INFO shows them.
const SECTIONS: [InfoSection; 18] = [
    InfoSection::by_default("Server", server::SERVER),
    InfoSection::by_default("Clients", server::CLIENTS),
    InfoSection::by_default("Memory", memory::MEMORY),
    InfoSection::by_default("Persistence", persistence::PERSISTENCE),
    InfoSection::by_default("Stats", stats::STATS),
    InfoSection::by_default("Replication", server::REPLICATION),
    InfoSection::by_default("CPU", server::CPU),
    InfoSection::by_default("Modules", &[]),
    InfoSection::labelled("Commandstats", commands::write_calls).on_request(),
    InfoSection::labelled("Errorstats", commands::write_errors),
    InfoSection::labelled("Latencystats", commands::write_latencies).on_request(),
    InfoSection::labelled("Stallstats", commands::write_stalls).on_request(),
    InfoSection::by_default("Cluster", cluster::CLUSTER),
    InfoSection::by_default("Annulet", cluster::ANNULET),
    InfoSection::by_default("Buffers", buffers::BUFFERS),
    InfoSection::by_default("Compression", compression::COMPRESSION),
    InfoSection::by_default("Spill", spill::SPILL),
    InfoSection::labelled(KEYSPACE, labels::write_databases),
];

fn rows() -> impl Iterator<Item = &'static MetricRow> {
    SECTIONS.iter().flat_map(|section| section.rows)
}

/// Returns the text of INFO with the sections for which `is_wanted` returns true. Its arguments are the heading, and
/// whether INFO without arguments shows the section.
pub(crate) fn info(snapshot: &MetricsSnapshot, is_wanted: &dyn Fn(&str, bool) -> bool) -> String {
    let baseline = snapshot.node.stats.baseline();
    let mut lines = InfoWriter::default();
    for section in SECTIONS.iter().filter(|it| is_wanted(it.heading, it.is_default)) {
        lines.heading(section.heading);
        for row in section.rows {
            let baseline = baseline.get(row.name()).copied().unwrap_or_default();
            row.write_line(snapshot, baseline, &mut lines);
        }
        (section.write_more)(snapshot, &mut lines);
    }
    lines.as_str().to_owned()
}

/// Returns the function that answers INFO in scripts, as the client port of this node does.
pub(crate) fn script_info(node: &Arc<Node>) -> ScriptInfo {
    let node = Arc::downgrade(node);
    Box::new(move |args, db, slots| {
        let node = node.upgrade()?;
        let port = host_and_port(&node.settings.resolved.announce.client).1;
        let mut snapshot = MetricsSnapshot::new(&node, Mode::Standalone, port).in_database(db);
        snapshot.is_for_script = true;
        snapshot.script_slots =
            slots.iter().map(|it| (it.slot(), SlotStats::of_entries(it, true))).collect();
        Some(info(&snapshot, &|name, usual| is_info_section_wanted(name, usual, args)))
    })
}

/// Returns the text of `GET /metrics`.
fn exposition(snapshot: &MetricsSnapshot) -> String {
    let baseline = snapshot.node.stats.baseline();
    let mut exposition = Exposition::default();
    for row in rows() {
        let baseline = baseline.get(row.name()).copied().unwrap_or_default();
        row.write_sample(snapshot, baseline, &mut exposition);
    }
    labels::write_samples(snapshot, &mut exposition);
    commands::write_samples(snapshot, &mut exposition);
    exposition.into_text()
}

/// Resets every counter of the table to zero, as CONFIG RESETSTAT does.
pub(crate) fn reset(snapshot: &MetricsSnapshot) {
    let counted = rows().filter_map(|row| Some((row.name(), row.counted(snapshot)?)));
    snapshot.node.stats.reset(counted.collect());
}

#[cfg(test)]
mod tests;
