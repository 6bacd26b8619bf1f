//! `annulet import --check`: reports which commands, modules and databases of a running Redis annulet lacks. It only reads INFO.

use std::collections::{BTreeMap, BTreeSet};

use annulet_client::Connection;
use annulet_commands::{find, is_module_command, unsupported_reason};
use annulet_ring::printable;

use crate::error::CliResult;
use crate::output::{self, count};
use crate::transfer::args::ImportArgs;
use crate::transfer::databases::DatabaseMap;
use crate::transfer::source::{SOURCE_TIMEOUT, Source, SourceState};

/// The commands that a server gets from its replicas and from an import, and not from an application.
const REPLICATION_COMMANDS: [&str; 3] = ["psync", "replconf", "sync"];

/// What the primaries of a source have used since their statistics were reset.
#[derive(Default)]
struct Usage {
    /// The number of calls of each command, by its name in INFO.
    calls: BTreeMap<String, u64>,
    modules: BTreeSet<String>,
    /// The databases that have keys.
    databases: BTreeSet<u64>,
}

pub(crate) async fn run(source: Source, args: &ImportArgs) -> CliResult {
    let mut usage = Usage::default();
    for primary in source.primaries().await? {
        let failed = |error| primary.failed(&error);
        let mut connection = Connection::over(primary.connect().await.map_err(failed)?)
            .with_call_timeout(SOURCE_TIMEOUT);
        let state = SourceState::of(&mut connection).await.map_err(failed)?;
        primary.check_role(&state)?;
        usage.databases.extend(state.counts.keys());
        for section in ["commandstats", "modules"] {
            let info = connection.call(&["INFO", section]).await.map_err(failed)?;
            usage.add(info.as_str().unwrap_or_default());
        }
    }
    output::print(&usage.report(&args.load.db.clone().unwrap_or_default()))
}

impl Usage {
    /// Adds the commands and the modules in a reply to INFO.
    fn add(&mut self, info: &str) {
        for (name, fields) in info.lines().filter_map(|line| line.split_once(':')) {
            let field = |prefix| fields.split(',').find_map(|it: &str| it.strip_prefix(prefix));
            let calls = field("calls=").and_then(|it| it.parse::<u64>().ok()).filter(|it| *it > 0);
            if let Some((command, calls)) = name.strip_prefix("cmdstat_").zip(calls) {
                let sum = self.calls.entry(command.to_ascii_lowercase()).or_default();
                *sum = sum.saturating_add(calls);
            } else if name == "module" {
                self.modules.extend(field("name=").map(|it| printable(it.as_bytes())));
            }
        }
    }

    fn report(&self, databases: &DatabaseMap) -> String {
        let is_lacking =
            |name: &str| find(name.as_bytes()).is_none() && !REPLICATION_COMMANDS.contains(&name);
        let lacking: Vec<_> = self.calls.iter().filter(|(name, _)| is_lacking(name)).collect();
        let mut text = format!(
            "The source has run {} since it started or since CONFIG RESETSTAT. annulet lacks {} of them.\n",
            count(self.calls.len() as u64, "different command"),
            if lacking.is_empty() { "none".to_owned() } else { lacking.len().to_string() },
        );
        for (name, calls) in lacking {
            let usual = if is_module_command(name) {
                "It belongs to a module."
            } else {
                "annulet has no such command."
            };
            let reason = unsupported_reason(name).unwrap_or(usual);
            let name = printable(name.replace('|', " ").to_ascii_uppercase().as_bytes());
            text += &format!("  {name} ({}): {reason}\n", count(*calls, "call"));
        }
        if !self.modules.is_empty() {
            let names = Vec::from_iter(self.modules.iter().cloned()).join(", ");
            text += &format!(
                "annulet has no modules. The source has loaded these, which matters only if it has run their commands: {names}\n"
            );
        }
        for db in self
            .databases
            .iter()
            .filter(|db| !databases.excludes(**db) && databases.target(**db).is_none())
        {
            text += &format!("annulet has no database {db}; renumber it, as in --db {db}:1\n");
        }
        text + "The check sees no options of commands, and nothing that has not run yet.\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_names_what_annulet_lacks() {
        let mut usage = Usage { databases: [0, 17].into(), ..Usage::default() };
        let info = "# Commandstats\r\ncmdstat_get:calls=9,usec=1\r\ncmdstat_client|list:calls=1\r\ncmdstat_swapdb:calls=2,usec=1\r\n\
            cmdstat_JSON.SET:calls=4,usec=1\r\ncmdstat_psync:calls=1\r\ncmdstat_debug:calls=0,rejected_calls=3\r\nmodule:name=ReJSON,ver=1\r\n";
        usage.add(info);
        usage.add(info);
        let report = usage.report(&DatabaseMap::default());
        let lines: Vec<_> = report.lines().collect();
        assert!(
            lines[0].contains("5 different commands") && lines[0].ends_with("lacks 2 of them."),
            "{report}"
        );
        assert_eq!(lines[1], "  JSON.SET (8 calls): It belongs to a module.");
        assert!(lines[2].starts_with("  SWAPDB (4 calls): Databases"), "{report}");
        assert!(lines[3].ends_with(": ReJSON") && lines[4].contains("--db 17:1"), "{report}");
    }
}
