//! Writes `docs/commands.md`.

use annulet_commands::{Spec, TABLE};

use crate::reference::Facts;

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

/// Why annulet does not have a command. An entry applies to all names that begin with its own.
const ABSENT: &[(&str, &str)] = &[
    ("acl|load", "There is no file of users."),
    ("acl|save", "There is no file of users."),
    ("bgrewriteaof", "Nothing is written to a disk."),
    ("failover", "The NameNode decides which node owns what."),
    ("migrate", "Slots move by themselves when nodes come and go."),
    ("module|load", "Redis's modules are libraries for its own process."),
    ("module|unload", "Redis's modules are libraries for its own process."),
    ("pfdebug", "It is for Redis's own tests."),
    ("pfselftest", "It is for Redis's own tests."),
    ("psync", "The NameNode decides which node owns what."),
    ("replconf", "The NameNode decides which node owns what."),
    ("replicaof", "The NameNode decides which node owns what."),
    ("restore-asking", "Slots move by themselves when nodes come and go."),
    ("shutdown", "SIGTERM hands the keys of a node over, then stops it."),
    ("slaveof", "The NameNode decides which node owns what."),
    ("swapdb", "Databases lie on several nodes, which cannot swap them at one moment."),
    ("sync", "The NameNode decides which node owns what."),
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
    let reason =
        ABSENT.iter().find(|(absent, _)| name.starts_with(absent)).map(|(_, reason)| reason);
    match (TABLE.iter().find(|spec| spec.name == name), reason) {
        (Some(spec), None) => described(spec),
        (Some(_), Some(_)) => panic!("{name} exists: take it out of ABSENT"),
        (None, Some(reason)) => format!("*No.* {reason}"),
        (None, None) => "*Not yet.*".into(),
    }
}

fn described(spec: &Spec) -> String {
    spec.summary.replace('|', "\\|")
}
