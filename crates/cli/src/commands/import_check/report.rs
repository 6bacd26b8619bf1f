//! Collects the findings of `annulet import --check` for each database, and formats them.

use std::collections::BTreeMap;

use annulet_ring::ShardedDatabases;

use crate::output::count;
use crate::transfer::databases::DatabaseMap;

/// The most examples for one problem in one database. Each has another command.
pub(super) const EXAMPLES_MAX: usize = 5;

/// Why a command would not run unchanged in a sharded database, or why that is not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Problem {
    CrossSlot,
    UndeclaredKey,
    NeedsAllSlots,
    JobQueue,
    Unsupported,
    UnsupportedWhenNested,
    TooLarge,
    TooManyTransactions,
    UnixSocket,
    UnknownCaller,
}

/// Whether the traffic of a database would run sharded, from the best case to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Runs,
    Unknown,
    Fails,
}

impl Problem {
    /// Returns what the problem means for its database, and its heading in the report.
    fn meaning(self) -> (Verdict, &'static str) {
        use Verdict::{Fails, Unknown};
        match self {
            Self::CrossSlot => (Fails, "commands and scripts with keys in several slots"),
            Self::UndeclaredKey => (Fails, "scripts that use an undeclared key of another slot"),
            Self::NeedsAllSlots => (Fails, "commands on all keys in a script or transaction"),
            Self::JobQueue => (Unknown, "blocking pops, which suggest a job queue"),
            Self::Unsupported => (Unknown, "commands that annulet lacks in both modes"),
            Self::UnsupportedWhenNested => {
                (Unknown, "refused in a script or transaction, in both modes")
            }
            Self::TooLarge => (Unknown, "commands or keys that are too large to check"),
            Self::TooManyTransactions => {
                (Unknown, "transactions not checked, as too many were open")
            }
            Self::UnixSocket => {
                (Unknown, "transactions on a Unix socket, where MONITOR cannot tell clients apart")
            }
            Self::UnknownCaller => {
                (Unknown, "commands of scripts whose declared keys are not known")
            }
        }
    }
}

/// The occurrences of one problem in one database.
#[derive(Default)]
pub(super) struct Finding {
    pub(super) count: u64,
    /// The keys and the client of the first occurrence, by the name of the command.
    pub(super) examples: BTreeMap<String, String>,
}

/// What is known about one database of the source.
#[derive(Default)]
pub(super) struct DatabaseTraffic {
    /// The number of keys when the check began.
    pub(super) keys: u64,
    /// The number of commands with keys. Other commands, such as the INFO of an exporter, say nothing about the application.
    pub(super) commands: u64,
    pub(super) findings: BTreeMap<Problem, Finding>,
}

impl DatabaseTraffic {
    /// Counts one occurrence of a problem.
    pub(super) fn add(
        &mut self,
        problem: Problem,
        command: String,
        example: impl FnOnce() -> String,
    ) {
        let finding = self.findings.entry(problem).or_default();
        finding.count += 1;
        if finding.examples.len() < EXAMPLES_MAX {
            finding.examples.entry(command).or_insert_with(example);
        }
    }

    fn is_unused(&self) -> bool {
        self.keys == 0 && self.commands == 0 && self.findings.is_empty()
    }

    fn verdict(&self) -> Verdict {
        let best = if self.commands == 0 { Verdict::Unknown } else { Verdict::Runs };
        self.findings.keys().map(|problem| problem.meaning().0).fold(best, Verdict::max)
    }

    /// Returns the reason for giving the database the other mode, if there is one.
    fn reason_to_switch(&self, is_sharded: bool) -> Option<&'static str> {
        let is_queue = self.findings.contains_key(&Problem::JobQueue);
        Some(match (is_sharded, self.verdict()) {
            (true, Verdict::Fails) => {
                "needed, because a sharded database refuses some of its commands"
            }
            (true, _) if is_queue => "needed if it holds a job queue, as its blocking pops suggest",
            (true, Verdict::Unknown) => "unless it is a cache; the check could not tell",
            (false, Verdict::Runs) => "if it is a cache, so that it can use all nodes",
            (true, Verdict::Runs) | (false, Verdict::Unknown | Verdict::Fails) => return None,
        })
    }

    fn render(&self) -> String {
        let verdict = match self.verdict() {
            Verdict::Runs => "would run sharded",
            Verdict::Unknown if self.findings.is_empty() => "unknown, because it had no traffic",
            Verdict::Unknown => "unknown",
            Verdict::Fails => "must be unsharded",
        };
        let mut text = format!(
            "{verdict} ({}, {})\n",
            count(self.keys, "key"),
            count(self.commands, "command")
        );
        for (problem, finding) in &self.findings {
            text += &format!("  {}: {}\n", problem.meaning().1, finding.count);
            for (command, example) in &finding.examples {
                text += &format!("    {command} {example}\n");
            }
        }
        text
    }
}

/// The traffic of all servers, by the number of the database at the source.
#[derive(Default)]
pub(super) struct TrafficReport(BTreeMap<u64, DatabaseTraffic>);

impl TrafficReport {
    pub(super) fn database(&mut self, db: u64) -> &mut DatabaseTraffic {
        self.0.entry(db).or_default()
    }

    /// Returns the number of commands with keys in all databases.
    pub(super) fn commands(&self) -> u64 {
        self.0.values().map(|traffic| traffic.commands).sum()
    }

    /// Returns those of the chosen `databases` that are in use, each with its number in annulet.
    fn targets(&self, databases: &DatabaseMap) -> impl Iterator<Item = (u8, &DatabaseTraffic)> {
        let used = self.0.iter().filter(|(_, traffic)| !traffic.is_unused());
        used.filter_map(|(&db, traffic)| Some((databases.target(db)?, traffic)))
    }

    /// Returns what was found in each of the chosen `databases`, and the limits of the check.
    pub(super) fn render_findings(&self, databases: &DatabaseMap, seconds: u64) -> String {
        let mut text = String::from("\n");
        for (&db, traffic) in &self.0 {
            if databases.excludes(db) || traffic.is_unused() {
                continue;
            }
            text += &format!("database {db}: {}", traffic.render());
            text += &match databases.target(db) {
                None => format!("  annulet has no database {db}; renumber it, as in --db {db}:1\n"),
                Some(target) if u64::from(target) == db => continue,
                Some(target) => format!("  it becomes database {target} in annulet\n"),
            };
        }
        if self.commands() == 0 {
            text +=
                "No command with keys was seen. Run the check again while the application works.\n";
        }
        text + &format!(
            "\nThis covers only the commands of these {seconds} s. An unsharded database must fit on one node.\n\
             Keep job queues and locks unsharded: a sharded database evicts keys by default.\n"
        )
    }

    /// Returns the report of `--check`. Its last line has the recommended modes, by the numbers in annulet.
    pub(super) fn render(&self, databases: &DatabaseMap, seconds: u64) -> String {
        let mut unchanged = ShardedDatabases::NONE;
        for (db, traffic) in self.targets(databases) {
            unchanged = unchanged.with(db, traffic.verdict() == Verdict::Runs);
        }
        let mut text = self.render_findings(databases, seconds);
        text += "The flag below is for a new cluster. In a running cluster, use `annulet shard` and `annulet unshard`.\n";
        text + &format!("Recommended: --sharded-databases {unchanged}\n")
    }

    /// Returns the commands that suit a cluster in which the databases `sharded` are sharded now. Returns `None` if there are none.
    pub(super) fn proposal(
        &self,
        databases: &DatabaseMap,
        sharded: ShardedDatabases,
    ) -> Option<String> {
        let line = |(db, traffic): (u8, &DatabaseTraffic)| {
            let reason = traffic.reason_to_switch(sharded.contains(db))?;
            let verb = if sharded.contains(db) { "unshard" } else { "shard" };
            Some(format!("  {:18}  # {reason}\n", format!("annulet {verb} {db}")))
        };
        let lines: String = self.targets(databases).filter_map(line).collect();
        (!lines.is_empty()).then(|| {
            format!("The import changes no mode. It proposes these commands, which keep the keys:\n{lines}")
        })
    }
}
