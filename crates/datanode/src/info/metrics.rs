//! The table of metrics of a DataNode: each figure is one row, which `INFO`, `GET /metrics` and `CONFIG RESETSTAT` follow.
//!
//! To add a figure, count it in a field of [`Stats`](crate::state::stats::Stats) and add a row to the section of `INFO` that it
//! belongs to. Figures with labels, such as those of each database, are written by `labelled`.

mod cluster;
mod commands;
mod figures;
mod human;
mod labelled;
mod memory;
mod pages;
mod server;
mod stats;

use annulet_resp::metrics::{Exposition, InfoWriter, Metric};

pub(crate) use self::commands::latency_histograms;
pub(crate) use self::figures::Figures;
pub(crate) use self::pages::pages;

/// The heading of the section of INFO that lists the databases.
pub(crate) const KEYSPACE: &str = "Keyspace";

/// One row of the table.
type Figure = Metric<Figures>;

/// One section of INFO.
struct Section {
    /// The heading, which is also the argument of INFO that selects the section, in any case.
    heading: &'static str,
    /// Whether INFO without arguments shows the section.
    is_usual: bool,
    rows: &'static [Figure],
    /// Writes the lines whose names depend on the data, such as those of each database.
    write_more: fn(&Figures, &mut InfoWriter),
}

impl Section {
    const fn usual(heading: &'static str, rows: &'static [Figure]) -> Self {
        Self { heading, is_usual: true, rows, write_more: |_, _| {} }
    }

    const fn labelled(heading: &'static str, write_more: fn(&Figures, &mut InfoWriter)) -> Self {
        Self { heading, is_usual: true, rows: &[], write_more }
    }

    const fn on_request(mut self) -> Self {
        self.is_usual = false;
        self
    }
}

/// All sections, in the order in which INFO shows them.
const SECTIONS: [Section; 14] = [
    Section::usual("Server", server::SERVER),
    Section::usual("Clients", server::CLIENTS),
    Section::usual("Memory", memory::MEMORY),
    Section::usual("Persistence", server::PERSISTENCE),
    Section::usual("Stats", stats::STATS),
    Section::usual("Replication", server::REPLICATION),
    Section::usual("CPU", server::CPU),
    Section::usual("Modules", &[]),
    Section::labelled("Commandstats", commands::write_calls).on_request(),
    Section::labelled("Errorstats", commands::write_errors),
    Section::labelled("Latencystats", commands::write_latencies).on_request(),
    Section::usual("Cluster", cluster::CLUSTER),
    Section::usual("Annulet", cluster::ANNULET),
    Section::labelled(KEYSPACE, labelled::write_databases),
];

fn rows() -> impl Iterator<Item = &'static Figure> {
    SECTIONS.iter().flat_map(|section| section.rows)
}

/// Returns the text of INFO with the sections for which `is_wanted` returns true. Its arguments are the heading, and
/// whether INFO without arguments shows the section.
pub(crate) fn info(figures: &Figures, is_wanted: &dyn Fn(&str, bool) -> bool) -> String {
    let forgotten = figures.node.stats.forgotten();
    let mut lines = InfoWriter::default();
    for section in SECTIONS.iter().filter(|it| is_wanted(it.heading, it.is_usual)) {
        lines.heading(section.heading);
        for row in section.rows {
            let forgotten = forgotten.get(row.name()).copied().unwrap_or_default();
            row.write_line(figures, forgotten, &mut lines);
        }
        (section.write_more)(figures, &mut lines);
    }
    lines.as_str().to_owned()
}

/// Returns the text of `GET /metrics`.
fn exposition(figures: &Figures) -> String {
    let forgotten = figures.node.stats.forgotten();
    let mut exposition = Exposition::default();
    for row in rows() {
        let forgotten = forgotten.get(row.name()).copied().unwrap_or_default();
        row.write_sample(figures, forgotten, &mut exposition);
    }
    labelled::write_samples(figures, &mut exposition);
    commands::write_samples(figures, &mut exposition);
    exposition.into_text()
}

/// Resets every counter of the table to zero, as CONFIG RESETSTAT does.
pub(crate) fn reset(figures: &Figures) {
    let counted = rows().filter_map(|row| Some((row.name(), row.counted(figures)?)));
    figures.node.stats.forget(counted.collect());
}

#[cfg(test)]
mod tests;
