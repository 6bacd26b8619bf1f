//! Loads the data directory into the keyspace. Values are compressed and spilled as they come, but nothing is evicted and nothing expires: only
//! an owner does that.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use annulet_cluster::message::Config as Topology;
use annulet_cluster::settings::Settings;
use annulet_cluster::slot::{Slot as SlotRole, SlotState};
use annulet_disk::{LogEnd, NO_TERM, Record, SPILL_FILE_BYTES_MIN};
use annulet_net::{clock, process, task};
use annulet_ring::Slot;
use annulet_store::{DbKind, EvictableKeys, UnixMillis, ValueStore};
use parking_lot::Mutex;

use super::error::{LoadOverflow, PersistenceError, RecordError};
use crate::durability::persistence::Persistence;
use crate::memory::{compression, defrag, policy, spill};
use crate::node::Node;
use crate::reconfiguration::{assignment, settings};

/// How often the progress is logged.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The memory of the process is measured whenever the keys have grown by this many bytes.
const MEMORY_CHECK_BYTES: u64 = 1024 * 1024;

/// Loads the data directory, if there is one. A node that [is loading](crate::state::lifecycle::Lifecycle::is_loading) must have joined the directory's cluster.
///
/// # Errors
/// When a file cannot be read or is damaged, or the values fit neither into memory nor into the spill file.
pub(crate) async fn load(node: &Arc<Node>) -> Result<(), PersistenceError> {
    let Some(persistence) = &node.durability.persistence else { return Ok(()) };
    let loading_node = Arc::clone(node);
    let mut loading = task::spawn_on_disk(move || {
        loading_node.durability.persistence.as_ref().map(|it| read(&loading_node, it))
    });
    let end = loop {
        tokio::select! {
            biased;
            end = &mut loading => break end?.transpose()?,
            () = tokio::time::sleep(PROGRESS_INTERVAL) => {
                let progress = &persistence.load_progress;
                let loaded = progress.loaded_bytes.load(Relaxed);
                let total = progress.total_bytes.load(Relaxed);
                tracing::info!("loading: {} % of {} MB", loaded * 100 / total.max(1), total / 1_000_000);
            }
        }
    };
    *persistence.log_end.lock() = end;
    Ok(())
}

fn read(node: &Arc<Node>, persistence: &Persistence) -> Result<LogEnd, PersistenceError> {
    let log = &persistence.log;
    let started_ms = clock::boot_millis();
    let now = UnixMillis(clock::unix_millis());
    let use_own_settings = || {
        if node.lifecycle.is_loading() {
            settings::assume_eviction_settings(node, &Settings::default());
        }
    };
    use_own_settings();
    let stored_settings = Mutex::default();
    let overflow = OnceLock::new();
    let checked_bytes = AtomicU64::new(0);
    let fragmentation = LoadFragmentation::default();
    let load_record = |record: Record<'_>| {
        if !node.lifecycle.is_loading() {
            return Err(RecordError::NoCluster);
        }
        apply(node, persistence, &stored_settings, record, now)?;
        fragmentation.limit(node);
        let fits = check_spill_disk(node).and_then(|()| check_memory(node, &checked_bytes));
        Ok(fits.inspect_err(|error| _ = overflow.set(error.clone()))?)
    };
    let end = persistence.directory.load(&persistence.load_progress, |record| {
        load_record(record).map_err(|error| error.to_string())
    });
    // The directory would report a lack of room as damage of its own.
    let end = end.map_err(|error| {
        overflow.into_inner().map_or(PersistenceError::Disk(error), PersistenceError::Overflow)
    })?;
    // The stored settings may be outdated. The NameNode's first configuration brings the present ones, as changes to the node's own.
    use_own_settings();
    log.start_at(end.position);
    if !node.lifecycle.is_loading() {
        return Ok(end);
    }
    // The earlier process had released the directory's lock before `started_ms`. It has synced a topology before it became a replica.
    let view = Arc::clone(&persistence.loaded_view.lock());
    if view.members().len() > 1 || view.policy().replicas > 0 {
        node.durability.replica.grants.lock().assume_granted_at(started_ms);
    }
    let mut slots = 0;
    let mut keys = 0;
    for slot in Slot::all() {
        let mut guard = node.slots.keyspace().lock(slot);
        match log.term(slot) {
            Some(term) => {
                *guard.companion_mut() =
                    SlotRole::new(term, SlotState::Restored { term, is_in_sync: false });
                (slots, keys) = (slots + 1, keys + guard.entries().total_len());
            }
            // An import that had not ended.
            None if guard.has_ledger() || !guard.entries().is_empty() => {
                drop(assignment::detach(node, &mut guard))
            }
            None => {}
        }
        guard.set_persistent();
    }
    persistence.load_progress.keys.store(keys as u64, Relaxed);
    let path = persistence.directory.path().display();
    let took_ms = clock::boot_millis() - started_ms;
    tracing::info!("loaded {keys} keys in {slots} slots from {path} in {took_ms} ms");
    Ok(end)
}

/// The fragmentation that compression causes during a load. The background defragmentation is slower than a load, so the node would
/// run out of memory.
#[derive(Default)]
struct LoadFragmentation {
    /// The value of `Compression::freed_bytes` at the latest check.
    checked_bytes: AtomicU64,
    /// The fragmentation in bytes that the latest defragmentation has left.
    left_bytes: Mutex<u64>,
}

impl LoadFragmentation {
    /// Defragments all entries if that is due. The other threads of the load wait here meanwhile.
    fn limit(&self, node: &Node) {
        let freed_bytes = node.memory.compression.freed_bytes.load(Relaxed);
        if freed_bytes < self.checked_bytes.load(Relaxed) + MEMORY_CHECK_BYTES {
            return;
        }
        let mut left_bytes = self.left_bytes.lock();
        if process::anonymous_bytes() > policy::AMPLE.of(process::memory_limit_bytes())
            && process::fragmentation_bytes() > *left_bytes + policy::WASTE.of(node.memory.max())
        {
            defrag::run_pass(&node.slots, &node.stats);
            *left_bytes = process::fragmentation_bytes();
        }
        // This comes last, so that the other threads reach the lock during a defragmentation.
        self.checked_bytes.store(freed_bytes, Relaxed);
    }
}

/// Returns an error if values pile up in memory because the spill file has failed before it has reached `spill_max`. Going on would
/// exhaust the memory, and then evict keys that the node is configured to hold.
fn check_spill_disk(node: &Node) -> Result<(), LoadOverflow> {
    let Some(spill) = node.memory.spill.as_ref().filter(|_| spill::is_overdrawn(&node.memory))
    else {
        return Ok(());
    };
    // A full file may be smaller than `spill_max` by the reserve for its write-ahead log and by one batch.
    let has_reached_max =
        spill.store.size_bytes() + SPILL_FILE_BYTES_MIN >= node.settings.initial.spill_max;
    if has_reached_max && !spill.area.is_unwritable() {
        return Ok(());
    }
    Err(LoadOverflow::SpillFile { write_error: spill.write_error().unwrap_or_default() })
}

/// Returns an error if the keys exceed `maxmemory`, and the system is about to kill the process for them. `checked_bytes` is their memory
/// at the latest check. Keys beyond `maxmemory` are loaded as long as the machine has room, as in Redis.
fn check_memory(node: &Node, checked_bytes: &AtomicU64) -> Result<(), LoadOverflow> {
    let used_bytes = node.slots.keyspace().used_bytes();
    if used_bytes <= node.memory.max().max(checked_bytes.load(Relaxed) + MEMORY_CHECK_BYTES) {
        return Ok(());
    }
    checked_bytes.store(used_bytes, Relaxed);
    let limit_bytes = process::memory_limit_bytes();
    if used_bytes > policy::OVERFULL.of(node.memory.max()).max(policy::AMPLE.of(limit_bytes)) {
        // Compression may have been turned off after the node had filled up. Nothing can be evicted yet, and a cache must not stop the start.
        node.memory.compression.state.set_enabled(true);
        // The policy may have become narrower too, as when a release changes the default. The end of the load applies it again.
        if node.memory.policy(DbKind::Sharded).rule().is_some() {
            node.memory.compression.state.set_evictable(DbKind::Sharded, EvictableKeys::All);
        }
    }
    match process::anonymous_bytes() > policy::SYSTEM_EXHAUSTED.of(limit_bytes) {
        true => Err(LoadOverflow::Memory { limit_mb: limit_bytes / 1_000_000 }),
        false => Ok(()),
    }
}

fn apply(
    node: &Node,
    persistence: &Persistence,
    stored_settings: &Mutex<Settings>,
    record: Record<'_>,
    now: UnixMillis,
) -> Result<(), RecordError> {
    let learn = |settings: &Settings, nodes_on_machine: u64| {
        // The lock is held to the end, so that another thread cannot apply older settings afterwards.
        let mut stored = stored_settings.lock();
        let has_learned = !stored.learn(&settings.filtered(settings::controls_eviction)).is_empty();
        let nodes_before = persistence.loaded_nodes_on_machine.swap(nodes_on_machine, Relaxed);
        // Applying the same settings again would end the compression that `check_memory` may have turned on.
        if has_learned || nodes_before != nodes_on_machine {
            settings::assume_eviction_settings(node, &stored);
        }
    };
    match record {
        Record::Changes { slot, sequence, effects } => {
            spill::apply_in_parts(&node.memory, slot, effects, |effects| {
                let mut guard = node.slots.keyspace().lock(slot);
                let mut entries = guard.entries();
                entries.apply(effects, now).map(|_| entries.set_sequence(sequence))
            })
            .map_err(|error| RecordError::CorruptChanges(slot, error))?;
            compression::make_room_blocking(&node.memory);
            spill::make_room_blocking(&node.memory);
        }
        Record::Reset { slot, keys } => {
            persistence.log.set_term(slot, None);
            let mut guard = node.slots.keyspace().lock(slot);
            drop(guard.detach());
            // Each key takes some bytes of the files.
            let keys = keys.min(persistence.load_progress.total_bytes.load(Relaxed));
            if keys > 0 {
                guard.entries().reserve_keys(keys as usize);
            }
        }
        Record::Term { slot, term, sequence } => {
            persistence.log.set_term(slot, Some(term).filter(|term| *term != NO_TERM));
            node.slots.keyspace().lock(slot).entries().set_sequence(sequence);
        }
        Record::Topology(json) => {
            let topology = Topology::decode(json)?;
            let mut view = persistence.loaded_view.lock();
            // The log may begin before the snapshot, with a configuration of an earlier NameNode.
            if let Ok(next) = view.apply(&topology) {
                learn(next.settings(), node.memory.members_on_this_machine(&next));
                *view = Arc::new(next);
            }
        }
        Record::Settings { nodes_on_machine, json } => {
            learn(&Settings::decode(json)?, nodes_on_machine)
        }
        Record::Checkpoint { .. } => return Err(RecordError::StrayCheckpoint),
    }
    Ok(())
}
