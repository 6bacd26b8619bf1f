//! A store that is a log, written by one leader at a time (R22).
//!
//! The log is a sequence of JSON arrays of [`Decision`]s. The first array is a checkpoint of the whole state, and each further one is a
//! group of decisions. A [`LogStorage`] keeps the bytes and fences the writer.

use std::fmt::Display;
use std::sync::Arc;

use annulet_cluster::coordinator::{Decision, DurableState};
use annulet_cluster::message::ClusterId;
use annulet_ring::Generation;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{MetaStore, READABLE_FORMATS, StoreError, StoreService};
use crate::publisher::json;

/// Identifies the state that a log leads to, so that a stand-by need not read the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateId {
    pub(crate) cluster_id: ClusterId,
    /// The generation of the latest leader.
    pub(crate) generation: Generation,
    /// The topology version.
    pub(crate) version: u64,
}

impl StateId {
    pub(crate) fn of(state: &DurableState) -> Self {
        Self {
            cluster_id: state.cluster_id.clone(),
            generation: state.generation,
            version: state.version,
        }
    }
}

/// How a [`LogStore`] starts.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogOptions {
    /// The state with which an empty store is filled.
    pub(crate) import: Option<Arc<DurableState>>,
    /// Whether this process has seen a state in the store, so that an empty store has lost it.
    pub(crate) had_state: bool,
}

/// A group of decisions that is to be committed.
pub(crate) struct LogAppend<'a> {
    /// The group as a JSON array.
    pub(super) group: &'a [u8],
    /// The state before the group; `None` in a new store.
    pub(super) before: Option<&'a DurableState>,
    /// The state after the group.
    pub(super) after: &'a DurableState,
}

/// Where the log of one leader is kept. After [`StoreError::Fenced`] it is of no further use.
pub(crate) trait LogStorage: Send {
    /// The value of [`MetaStore::write_interval_ms`].
    const WRITE_INTERVAL_MS: u64 = 0;

    /// Returns the committed log, and the state that it must lead to; `None` if the store is empty. From then on, no earlier leader
    /// can commit.
    fn read(&mut self) -> Result<Option<(Vec<u8>, StateId)>, StoreError>;

    /// Commits a group, or a new checkpoint that includes it. After [`StoreError::Remote`] the outcome is unknown, and the next call
    /// repeats the group: it must then count once.
    fn append(&mut self, append: &LogAppend<'_>) -> Result<(), StoreError>;

    /// Returns the error for content that is not valid.
    fn corrupt(&self, reason: &dyn Display) -> StoreError;

    /// Returns how an operator deletes the store, as an instruction for messages.
    fn deletion_step(&self) -> String;
}

/// The store of one leader.
#[derive(Debug)]
pub(crate) struct LogStore<S> {
    storage: S,
    options: LogOptions,
    /// The state after the committed log; before the first commit to a new store, the state to import.
    pub(super) state: Option<DurableState>,
    was_emptied: bool,
}

impl<S> LogStore<S> {
    pub(crate) fn new(storage: S, options: LogOptions) -> Self {
        Self { storage, options, state: None, was_emptied: false }
    }
}

impl<S: LogStorage> MetaStore for LogStore<S> {
    fn load(&mut self) -> Result<Option<DurableState>, StoreError> {
        let Some((bytes, expected)) = self.storage.read()? else {
            self.was_emptied = self.options.had_state;
            self.state = self.options.import.take().map(Arc::unwrap_or_clone);
            return Ok(self.state.clone());
        };
        let mut state = DurableState::default();
        for group in serde_json::Deserializer::from_slice(&bytes).into_iter::<Vec<Decision>>() {
            for decision in group.map_err(|error| self.storage.corrupt(&error))? {
                state.apply(&decision).map_err(|error| self.storage.corrupt(&error))?;
            }
        }
        if StateId::of(&state) != expected {
            return Err(self.storage.corrupt(&"the log does not match its head"));
        }
        self.state = Some(state);
        Ok(self.state.clone())
    }

    fn deletion_step(&self) -> String {
        self.storage.deletion_step()
    }

    fn was_emptied(&self) -> bool {
        self.was_emptied
    }

    fn write_interval_ms(&self) -> u64 {
        S::WRITE_INTERVAL_MS
    }

    fn apply(&mut self, decisions: &[Decision]) -> Result<(), StoreError> {
        let mut after = self.state.clone().unwrap_or_default();
        decisions.iter().try_for_each(|decision| after.apply(decision))?;
        let group = json(&decisions);
        let before = self.state.as_ref();
        self.storage.append(&LogAppend { group: &group, before, after: &after })?;
        self.state = Some(after);
        Ok(())
    }
}

/// Parses the head of a log: a JSON object that says which bytes count, and has the field `format`. `corrupt` makes the error for
/// one that is malformed.
pub(super) fn parse_head<T: DeserializeOwned>(
    service: StoreService,
    bytes: &[u8],
    corrupt: impl Fn(String) -> StoreError,
) -> Result<T, StoreError> {
    let malformed = |error| corrupt(format!("the head is malformed: {error}"));
    let head: serde_json::Value = serde_json::from_slice(bytes).map_err(malformed)?;
    match head["format"].as_u64().filter(|it| !READABLE_FORMATS.contains(it)) {
        Some(found) => {
            Err(StoreError::UnknownFormat { location: format!("the state in {service}"), found })
        }
        None => serde_json::from_value(head).map_err(malformed),
    }
}
