//! Writes `docs/commands.md`.

use annulet_commands::{Spec, TABLE, unsupported_reason};

use super::reference::Facts;

const HEAD: &str = "\
# Commands

Every command of Redis 7.2, and whether annulet has it; also those that annulet has from later versions. A command that
annulet does not have is marked *Not yet*, or *No* with the reason.

CLUSTER and ASKING work on the cluster port only. On the other ports they are refused, as by a Redis that is not a cluster. Some
commands with several keys depend on the port, too: see [limits.md](limits.md#commands-with-several-keys).

The tests of `annulet-commands` write this page, from the descriptions in the code of the commands.
";

/// The headings, by the names that COMMAND DOCS gives to the groups.
const GROUPS: [(&str, &str); 16] = [
    ("string", "Strings"),
    ("generic", "Keys of any type"),
    ("hash", "Hashes"),
    ("list", "Lists"),
    ("set", "Sets"),
    ("sorted-set", "Sorted sets"),
    ("stream", "Streams"),
    ("bitmap", "Bitmaps"),
    ("hyperloglog", "HyperLogLogs"),
    ("geo", "Geospatial"),
    ("transactions", "Transactions"),
    ("scripting", "Scripts and functions"),
    ("pubsub", "Pub/Sub"),
    ("connection", "Connections"),
    ("cluster", "Cluster"),
    ("server", "Server"),
];

/// Returns the text of the page.
pub(crate) fn text() -> String {
    let all: Vec<Facts> = Facts::all_of_redis().collect();
    let mut page = HEAD.to_owned();
    for (group, heading) in GROUPS {
        let mut rows: Vec<(String, String)> = all
            .iter()
            .filter(|facts| facts.group == group)
            .map(|facts| (facts.name.clone(), status(&facts.name)))
            .collect();
        let own = TABLE.iter().filter(|spec| spec.group.name() == group);
        let own = own.filter(|spec| all.iter().all(|facts| facts.name != spec.name));
        rows.extend(own.map(|spec| (spec.name.to_owned(), described(spec))));
        rows.sort();
        page += &format!("\n## {heading}\n\n| command | |\n|---|---|\n");
        for (name, status) in rows {
            page += &format!("| {} | {status} |\n", name.replace('|', " ").to_ascii_uppercase());
        }
    }
    page
}

/// Returns what the command does, or why there is none.
fn status(name: &str) -> String {
    let reason = unsupported_reason(name);
    match (TABLE.iter().find(|spec| spec.name == name), reason) {
        (Some(spec), None) => described(spec),
        (Some(_), Some(_)) => panic!("{name} exists: take it out of table/unsupported.rs"),
        (None, Some(reason)) => format!("*No.* {reason}"),
        (None, None) => "*Not yet.*".into(),
    }
}

fn described(spec: &Spec) -> String {
    spec.summary.replace('|', "\\|")
}
