//! Searches for a linearization: the algorithm of Wing and Gong, with Lowe's cache of visited configurations.
//!
//! An operation with an unknown outcome may take effect at any time after its invocation, or never. Linearizations with
//! fewer such operations are tried first, which keeps the search small.

use std::collections::{BTreeMap, BTreeSet};

use crate::object::{Command, ObjectState, Operation};
use crate::raw_client::RawReply;

/// Upper bound for the configurations of one search. A search that reaches it fails.
const CONFIGURATIONS_MAX: usize = 300_000;

/// A linearized prefix of the operations that have a reply, and the state after it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Prefix {
    /// The index of the first operation that is not linearized.
    next: usize,
    /// The indexes above `next` of operations that are linearized.
    ahead: BTreeSet<usize>,
    state: ObjectState,
}

/// A node of the search.
#[derive(Debug, Clone, Default)]
struct Configuration {
    prefix: Prefix,
    /// The ids of the operations with an unknown outcome that have taken effect.
    applied: BTreeSet<usize>,
}

struct Search<'a> {
    key: String,
    replied: &'a [(&'a Operation, &'a RawReply)],
    unknown: &'a [&'a Operation],
    /// The ids of the unknown stream additions whose values no reply shows. They are interchangeable.
    unobserved: BTreeSet<usize>,
    /// The sets of unknown operations with which each prefix was reached.
    visited: BTreeMap<Prefix, Vec<BTreeSet<usize>>>,
    configurations: usize,
}

/// Checks that the operations on one object have an order that respects real time and the order within pipelines, and
/// in which the model gives the same replies. Both lists are sorted by id.
pub(super) fn linearize(
    replied: &[(&Operation, &RawReply)],
    unknown: &[&Operation],
) -> Result<(), String> {
    let Some((first, _)) = replied.first() else { return Ok(()) };
    let key = first.object.key();
    let is_unobserved = |operation: &&&Operation| {
        let Command::StreamAdd { value } = operation.command else { return false };
        replied.iter().all(|(_, reply)| !reply.to_string().contains(&format!("\"{value}\"")))
    };
    let unobserved = unknown.iter().filter(is_unobserved).map(|it| it.id).collect();
    let mut search =
        Search { key, replied, unknown, unobserved, visited: BTreeMap::new(), configurations: 0 };
    let mut stack = vec![Configuration::default()];
    let mut furthest = Prefix::default();
    while !stack.is_empty() && !search.is_exhausted() {
        let mut explored = Vec::new();
        while let Some(configuration) = stack.pop() {
            if configuration.prefix.next == replied.len() {
                return Ok(());
            }
            if configuration.prefix.next > furthest.next {
                furthest = configuration.prefix.clone();
            }
            search.push_replied(&configuration, &mut stack);
            explored.push(configuration);
        }
        for configuration in &explored {
            search.push_unknown(configuration, &mut stack);
        }
    }
    let (Operation { object, command, id, invoked, ended, .. }, reply) = replied[furthest.next];
    let verdict = match search.is_exhausted() {
        true => "has no linearization within the limit of the search",
        false => "is not linearizable",
    };
    Err(format!(
        "I8: {object} {verdict}: operation {id}, {command:?} from {invoked:?} to {ended:?}, gives {reply} after {:?}; {} outcomes are unknown",
        furthest.state,
        unknown.len()
    ))
}

impl Search<'_> {
    fn is_exhausted(&self) -> bool {
        self.configurations >= CONFIGURATIONS_MAX
    }

    /// Whether every operation that has a reply and precedes `operation` is linearized.
    fn is_minimal(&self, prefix: &Prefix, operation: &Operation) -> bool {
        let mut earlier = self.pending(prefix).take_while(|(_, other)| other.id < operation.id);
        !earlier.any(|(_, other)| {
            other.successor <= operation.id || other.pipeline == operation.pipeline
        })
    }

    /// Returns the operations that have a reply and are not linearized, with their indexes.
    fn pending<'p>(&'p self, prefix: &'p Prefix) -> impl Iterator<Item = (usize, &'p Operation)> {
        let indexes = (prefix.next..self.replied.len()).filter(|it| !prefix.ahead.contains(it));
        indexes.map(|index| (index, self.replied[index].0))
    }

    /// Pushes the configurations in which one more operation with a reply is linearized, the earliest on top.
    fn push_replied(&mut self, from: &Configuration, stack: &mut Vec<Configuration>) {
        let successor = self.replied[from.prefix.next].0.successor;
        let candidates: Vec<usize> = self
            .pending(&from.prefix)
            .take_while(|(_, operation)| operation.id < successor)
            .filter(|(_, operation)| self.is_minimal(&from.prefix, operation))
            .map(|(index, _)| index)
            .collect();
        for index in candidates.into_iter().rev() {
            let (operation, reply) = self.replied[index];
            let mut to = from.clone();
            if to.prefix.state.apply(operation.command, &self.key) == *reply {
                to.prefix.ahead.insert(index);
                while to.prefix.ahead.remove(&to.prefix.next) {
                    to.prefix.next += 1;
                }
                self.push(to, stack);
            }
        }
    }

    /// Pushes the configurations in which one more operation or pipeline with an unknown outcome has taken effect.
    fn push_unknown(&mut self, from: &Configuration, stack: &mut Vec<Configuration>) {
        let mut has_tried_unobserved = false;
        // An operation stays minimal, so equal commands are interchangeable from then on.
        let mut tried = Vec::new();
        for operation in self.unknown {
            if !from.applied.contains(&operation.id)
                && !tried.contains(&operation.command)
                && self.is_minimal(&from.prefix, operation)
            {
                tried.push(operation.command);
                if self.unobserved.contains(&operation.id)
                    && std::mem::replace(&mut has_tried_unobserved, true)
                {
                    continue;
                }
                self.push_applied(from, &[operation], stack);
            }
        }
        // A pipeline that runs as a transaction loses all its replies at once. Command by command, the search would get too wide.
        for pipeline in self.unknown.chunk_by(|a, b| a.pipeline == b.pipeline) {
            let may_run = |it: &&Operation| {
                !from.applied.contains(&it.id) && self.is_minimal(&from.prefix, it)
            };
            if pipeline.len() > 1 && pipeline.iter().all(may_run) {
                self.push_applied(from, pipeline, stack);
            }
        }
    }

    /// Pushes the configuration in which some operations with unknown outcomes have taken effect, one after the other.
    fn push_applied(
        &mut self,
        from: &Configuration,
        operations: &[&Operation],
        stack: &mut Vec<Configuration>,
    ) {
        let mut to = from.clone();
        for operation in operations {
            to.prefix.state.apply(operation.command, &self.key);
            to.applied.insert(operation.id);
        }
        self.push(to, stack);
    }

    /// Pushes a configuration, unless its prefix was reached with a subset of its unknown operations.
    fn push(&mut self, configuration: Configuration, stack: &mut Vec<Configuration>) {
        if self.is_exhausted() {
            return;
        }
        let reached = self.visited.entry(configuration.prefix.clone()).or_default();
        if !reached.iter().any(|applied| applied.is_subset(&configuration.applied)) {
            reached.push(configuration.applied.clone());
            self.configurations += 1;
            stack.push(configuration);
        }
    }
}
