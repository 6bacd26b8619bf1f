//! Decides whether the commands of one server would run in a sharded database.
//!
//! MONITOR shows the commands of a script directly after its EVAL. It shows those of a transaction between MULTI and EXEC, where the
//! commands of other clients may appear too.

use std::collections::HashSet;

use annulet_commands::{
    Flags, NodeCommand, Run, Spec, Transaction, check_nested_flushall, find, printable, resolve,
};
use annulet_ring::Slot;

use super::monitor::{ARG_BYTES_MAX, ObservedCommand};
use super::report::{DatabaseTraffic, Problem};
use crate::transfer::replay::has_foreign_pattern;

/// The most clients in MULTI that are followed. MONITOR does not show that a client has disconnected.
pub(super) const TRANSACTIONS_MAX: usize = 20_000;

/// The first key, and the first key in another slot, each with its slot and its printable name.
#[derive(Default)]
struct KeySample(Vec<(Slot, String)>);

impl KeySample {
    fn add<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        for key in keys {
            if !self.crosses_slots() && !self.has_slot_of(key) {
                self.0.push((Slot::of_key(key), printable(key)));
            }
        }
    }

    fn has_slot_of(&self, key: &[u8]) -> bool {
        self.0.iter().any(|(slot, _)| *slot == Slot::of_key(key))
    }

    fn crosses_slots(&self) -> bool {
        self.0.len() > 1
    }

    fn example(&self, client: &str) -> String {
        let keys: String = self.0.iter().map(|(_, key)| format!("\"{key}\" ")).collect();
        format!("{keys}from {}", client.escape_debug())
    }
}

/// The script whose commands follow.
struct RunningScript {
    client: String,
    declared_keys: KeySample,
    /// Whether a problem has been reported for this run. Only the first one is.
    has_problem: bool,
}

/// Follows the transactions and scripts of one server.
#[derive(Default)]
pub(super) struct TrafficClassifier {
    /// The addresses of the clients that are in MULTI.
    transactions: HashSet<String>,
    script: Option<RunningScript>,
}

impl TrafficClassifier {
    /// Adds the server's next command to the `traffic` of its database.
    pub(super) fn add(&mut self, command: &ObservedCommand, traffic: &mut DatabaseTraffic) {
        let args = command.args.as_args();
        let is_in_script = command.client == "lua";
        if !is_in_script {
            self.script = None;
        }
        let mut sample = KeySample::default();
        let problem = match resolve(args) {
            _ if command.is_truncated => Some(Problem::TooLarge),
            // Libraries try subcommands such as CLIENT CAPA, and go on without them.
            Err(_) if find(args.name()).is_some_and(|it| it.flags.contains(Flags::CONTAINER)) => {
                None
            }
            Err(_) => Some(Problem::Unsupported),
            Ok(spec) if keys(spec, command).any(|key| key.len() >= ARG_BYTES_MAX) => {
                Some(Problem::TooLarge)
            }
            Ok(spec) => {
                sample.add(keys(spec, command));
                traffic.commands += u64::from(!sample.0.is_empty());
                match spec.run {
                    _ if is_in_script => self.check_script_call(spec, command, &sample),
                    Run::Transaction(step) => self.check_step(step, command),
                    _ => self.check_request(spec, command, &sample),
                }
            }
        };
        let Some(problem) = problem else { return };
        let mut client = &command.client;
        if let Some(script) = &mut self.script {
            if std::mem::replace(&mut script.has_problem, true) {
                return;
            }
            client = &script.client;
        }
        traffic
            .add(problem, printable(&args.name().to_ascii_uppercase()), || sample.example(client));
    }

    fn check_script_call(
        &self,
        spec: &Spec,
        command: &ObservedCommand,
        sample: &KeySample,
    ) -> Option<Problem> {
        let Some(script) = &self.script else { return Some(Problem::UnknownCaller) };
        if !keys(spec, command).all(|key| script.declared_keys.has_slot_of(key)) {
            return Some(Problem::UndeclaredKey);
        }
        check_nested(spec).or_else(|| check_patterns(spec, command, sample))
    }

    /// Follows MULTI, EXEC and the like.
    fn check_step(&mut self, step: Transaction, command: &ObservedCommand) -> Option<Problem> {
        // All clients of a Unix socket have the same address.
        if command.client.starts_with("unix:") {
            return (step == Transaction::Exec).then_some(Problem::UnixSocket);
        }
        match step {
            Transaction::Multi if self.transactions.len() >= TRANSACTIONS_MAX => {
                return Some(Problem::TooManyTransactions);
            }
            Transaction::Multi => _ = self.transactions.insert(command.client.clone()),
            Transaction::Exec | Transaction::Discard => {
                _ = self.transactions.remove(&command.client)
            }
            Transaction::Watch | Transaction::Unwatch => {}
        }
        None
    }

    /// Checks a command that a client has sent alone or in a transaction.
    fn check_request(
        &mut self,
        spec: &Spec,
        command: &ObservedCommand,
        sample: &KeySample,
    ) -> Option<Problem> {
        if matches!(spec.node_command(), Some(NodeCommand::Reset | NodeCommand::Quit)) {
            self.transactions.remove(&command.client);
        }
        if spec.is_script() {
            let client = command.client.clone();
            let declared_keys = KeySample(sample.0.clone());
            self.script = Some(RunningScript { client, declared_keys, has_problem: false });
        }
        let mut takes_any_keys = matches!(spec.run, Run::Split { .. });
        if !self.transactions.contains(&command.client) {
            takes_any_keys |= spec.reads_across_slots();
        } else if let Some(problem) = check_nested(spec) {
            return Some(problem);
        }
        if sample.crosses_slots() && !takes_any_keys {
            return Some(Problem::CrossSlot);
        }
        // Such a command would run, but a sharded database evicts jobs by default.
        if matches!(spec.run, Run::Blocking(_)) && spec.is_write() {
            return Some(Problem::JobQueue);
        }
        check_patterns(spec, command, sample)
    }
}

fn keys<'a>(spec: &Spec, command: &'a ObservedCommand) -> impl Iterator<Item = &'a [u8]> {
    let args = command.args.as_args();
    spec.keys.positions(args).map(move |position| args.at(position))
}

/// Checks whether a command may be part of a transaction or a script.
fn check_nested(spec: &Spec) -> Option<Problem> {
    if spec.flags.contains(Flags::BEFORE_MULTI) || check_nested_flushall(spec).is_err() {
        return Some(Problem::UnsupportedWhenNested);
    }
    matches!(spec.run, Run::Slots { .. } | Run::Scan).then_some(Problem::NeedsAllSlots)
}

/// Checks the BY and GET patterns of SORT.
fn check_patterns(spec: &Spec, command: &ObservedCommand, sample: &KeySample) -> Option<Problem> {
    let leaves_slot = has_foreign_pattern(spec, &command.args, |key| sample.has_slot_of(key));
    leaves_slot.then_some(Problem::CrossSlot)
}
