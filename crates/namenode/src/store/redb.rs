//! The store in one file, `namenode.redb`: ACID, one fsync per group of decisions.

use std::collections::VecDeque;
use std::fmt::Display;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use annulet_cluster::coordinator::{
    Decision, DepartedNode, DurableState, EpochConflict, SlotRecord, StoredMember, record_departure,
};
use annulet_ring::Slot;
use redb::{
    Database, DatabaseError, ReadableDatabase, ReadableTable, Table, TableDefinition, TableError,
    WriteTransaction,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{FORMAT, MetaStore, READABLE_FORMATS, StoreError, StoreService};

/// Name of the file in the data directory.
const FILE_NAME: &str = "namenode.redb";
/// Name of the file after its state has moved to a shared store.
const RETIRED_FILE_NAME: &str = "namenode.redb.imported";

/// Returns the empty file that shows that a NameNode with this data directory has had its store in `service`.
fn marker_path(data_dir: &Path, service: StoreService) -> PathBuf {
    data_dir.join(match service {
        StoreService::Etcd => "uses-etcd",
        StoreService::Kubernetes => "uses-kubernetes",
    })
}

/// Single values by name, as JSON.
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
/// [`StoredMember`]s by id, as JSON.
const MEMBERS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("members");
/// [`SlotRecord`]s by slot, as JSON.
const SLOTS: TableDefinition<'_, u16, &[u8]> = TableDefinition::new("slots");

/// The durable store of a NameNode.
#[derive(Debug)]
pub struct RedbStore {
    path: PathBuf,
    was_emptied: bool,
    /// `None` after an error: the file has to be opened again.
    database: Option<Database>,
}

impl RedbStore {
    /// Opens the store in `data_dir`, and creates both if they are missing.
    ///
    /// # Errors
    /// When another process uses it, it cannot be opened, or a NameNode with a shared store has used the directory.
    pub fn open(data_dir: &Path) -> Result<Self, StoreError> {
        // This NameNode would lead beside the elected one: with a new store, or with one that was imported but not yet renamed.
        for service in [StoreService::Etcd, StoreService::Kubernetes] {
            let path = marker_path(data_dir, service);
            if path.exists() {
                return Err(StoreError::Moved { service, path });
            }
        }
        Self::open_ignoring_marker(data_dir)
    }

    fn open_ignoring_marker(data_dir: &Path) -> Result<Self, StoreError> {
        let unavailable = &unavailable::<std::io::Error>(data_dir);
        fs::create_dir_all(data_dir).map_err(unavailable)?;
        let path = data_dir.join(FILE_NAME);
        let was_emptied = fs::metadata(&path).is_ok_and(|file| file.len() == 0);
        // The store has the hashes of passwords, so only the owner may read a new file.
        File::options().append(true).create(true).mode(0o600).open(&path).map_err(unavailable)?;
        let mut store = Self { path, was_emptied, database: None };
        store.database()?;
        // Makes the file's name durable too.
        File::open(data_dir).and_then(|directory| directory.sync_all()).map_err(unavailable)?;
        Ok(store)
    }

    /// Marks `data_dir` as that of a NameNode with its store in `service`, so that [`Self::open`] refuses it.
    ///
    /// # Errors
    /// When the directory cannot be written.
    pub fn mark_as_using(data_dir: &Path, service: StoreService) -> std::io::Result<()> {
        fs::create_dir_all(data_dir)?;
        File::create(marker_path(data_dir, service))?;
        File::open(data_dir)?.sync_all()
    }

    /// Opens the store in `data_dir` if there is one, to import it into a shared store.
    pub(crate) fn open_existing(data_dir: &Path) -> Result<Option<Self>, StoreError> {
        let path = data_dir.join(FILE_NAME);
        let exists = path.try_exists().map_err(unavailable(&path))?;
        exists.then(|| Self::open_ignoring_marker(data_dir)).transpose()
    }

    /// Returns the file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Renames the file after its state has moved to a shared store, so that it is never taken for the present state. Returns the new name.
    pub(crate) fn retire(&self) -> Result<PathBuf, StoreError> {
        let retired = self.path.with_file_name(RETIRED_FILE_NAME);
        fs::rename(&self.path, &retired).map_err(unavailable(&self.path))?;
        let directory = File::open(retired.parent().unwrap_or(Path::new(".")));
        directory.and_then(|it| it.sync_all()).map_err(unavailable(&retired))?;
        Ok(retired)
    }

    fn database(&mut self) -> Result<&Database, StoreError> {
        let database = match self.database.take() {
            Some(database) => database,
            None => Database::create(&self.path).map_err(|error| match error {
                DatabaseError::DatabaseAlreadyOpen => StoreError::InUse { path: self.path.clone() },
                error => unavailable(&self.path)(error),
            })?,
        };
        Ok(self.database.insert(database))
    }

    fn read(&mut self) -> Result<Option<DurableState>, StoreError> {
        let path = self.path.clone();
        let failed = |error: redb::Error| unavailable(&path)(error);
        let read = self.database()?.begin_read().map_err(|error| failed(error.into()))?;
        let meta = match read.open_table(META) {
            Ok(meta) => meta,
            Err(TableError::TableDoesNotExist(_)) => return Ok(None),
            Err(error) => return Err(failed(error.into())),
        };
        let missing =
            || StoreError::Corrupt { path: path.clone(), reason: "it has no identity".to_owned() };
        // First, since another format may have other tables.
        let found: u64 = value(&path, &meta, "format")?.ok_or_else(missing)?;
        if !READABLE_FORMATS.contains(&found) {
            return Err(StoreError::UnknownFormat { location: path.display().to_string(), found });
        }
        let open = |error: TableError| failed(error.into());
        let members = read.open_table(MEMBERS).map_err(open)?;
        let slots = read.open_table(SLOTS).map_err(open)?;
        let mut stored = DurableState {
            cluster_id: value(&path, &meta, "cluster_id")?.ok_or_else(missing)?,
            hash_seed: value(&path, &meta, "hash_seed")?.ok_or_else(missing)?,
            generation: value(&path, &meta, "generation")?.ok_or_else(missing)?,
            version: value(&path, &meta, "version")?.unwrap_or_default(),
            epoch_floor: value(&path, &meta, "epoch_floor")?.unwrap_or_default(),
            members_rank: value(&path, &meta, "members_rank")?.unwrap_or_default(),
            store_state: value(&path, &meta, "store_state")?.unwrap_or_default(),
            is_established: value(&path, &meta, "is_established")?.unwrap_or_default(),
            timelines: value(&path, &meta, "timelines")?.unwrap_or_default(),
            absences: value(&path, &meta, "absences")?.unwrap_or_default(),
            ring: value(&path, &meta, "ring")?.unwrap_or_default(),
            departed: value(&path, &meta, "departed")?.unwrap_or_default(),
            settings: value(&path, &meta, "settings")?.unwrap_or_default(),
            ..DurableState::default()
        };
        let storage = |error: redb::StorageError| failed(error.into());
        for entry in members.iter().map_err(storage)? {
            let member: StoredMember = from_json(&path, entry.map_err(storage)?.1.value())?;
            stored.members.insert(member.info.node.id.clone(), member);
        }
        for entry in slots.iter().map_err(storage)? {
            let (slot, record) = entry.map_err(storage)?;
            let reason = || format!("it has a slot {}", slot.value());
            let slot = Slot::new(slot.value())
                .ok_or_else(|| StoreError::Corrupt { path: path.clone(), reason: reason() })?;
            stored.slots[slot] = from_json(&path, record.value())?;
        }
        Ok(Some(stored))
    }

    fn write(&mut self, decisions: &[Decision]) -> Result<(), StoreError> {
        let path = self.path.clone();
        let failed = |error: redb::Error| unavailable(&path)(error);
        let transaction = self.database()?.begin_write().map_err(|error| failed(error.into()))?;
        write_all(&path, &transaction, decisions)?;
        transaction.commit().map_err(|error| failed(error.into()))
    }
}

impl MetaStore for RedbStore {
    fn load(&mut self) -> Result<Option<DurableState>, StoreError> {
        self.read()
    }

    fn deletion_step(&self) -> String {
        let path = std::path::absolute(&self.path).unwrap_or_else(|_| self.path.clone());
        format!("stop the NameNode, delete {}, and start the NameNode again", path.display())
    }

    fn was_emptied(&self) -> bool {
        self.was_emptied
    }

    fn apply(&mut self, decisions: &[Decision]) -> Result<(), StoreError> {
        let result = self.write(decisions);
        if let Err(StoreError::Unavailable { .. }) = result {
            self.database = None;
        }
        result
    }
}

fn write_all(
    path: &Path,
    transaction: &WriteTransaction,
    decisions: &[Decision],
) -> Result<(), StoreError> {
    let open = |error: TableError| unavailable(path)(error);
    let mut meta = transaction.open_table(META).map_err(open)?;
    let mut members = transaction.open_table(MEMBERS).map_err(open)?;
    let mut slots = transaction.open_table(SLOTS).map_err(open)?;
    put(path, &mut meta, "format", &FORMAT)?;
    for decision in decisions {
        match decision {
            Decision::Identity { cluster_id, hash_seed } => {
                put(path, &mut meta, "cluster_id", cluster_id)?;
                put(path, &mut meta, "hash_seed", hash_seed)?;
            }
            Decision::Generation(generation) => put(path, &mut meta, "generation", generation)?,
            Decision::Version(version) => put(path, &mut meta, "version", version)?,
            Decision::EpochFloor(epoch) => put(path, &mut meta, "epoch_floor", epoch)?,
            Decision::MembersRank(rank) => put(path, &mut meta, "members_rank", rank)?,
            Decision::StoreState(state) => put(path, &mut meta, "store_state", state)?,
            Decision::Established(it) => put(path, &mut meta, "is_established", it)?,
            Decision::Timelines(timelines) => put(path, &mut meta, "timelines", timelines)?,
            Decision::Absences(absences) => put(path, &mut meta, "absences", absences)?,
            Decision::Settings(settings) => put(path, &mut meta, "settings", settings)?,
            Decision::Ring(ring) => put(path, &mut meta, "ring", ring)?,
            Decision::MemberPut(member) => {
                put(path, &mut members, member.info.node.id.as_str(), member)?
            }
            Decision::MemberGone(id) => {
                members.remove(id.as_str()).map_err(unavailable(path))?;
            }
            Decision::Departed(departed) => {
                let mut list: VecDeque<DepartedNode> =
                    value(path, &meta, "departed")?.unwrap_or_default();
                record_departure(&mut list, departed.clone());
                put(path, &mut meta, "departed", &list)?;
            }
            Decision::Slots { slots: set, expected, record } => {
                let bytes = json(path, record)?;
                for slot in set.iter() {
                    let before = slots.get(slot.get()).map_err(unavailable(path))?;
                    let before: Option<SlotRecord> =
                        before.map(|before| from_json(path, before.value())).transpose()?;
                    let before = before.unwrap_or_default();
                    // A repeated group may have been written although the first try failed.
                    if before == *record {
                        continue;
                    }
                    if before.epoch != *expected {
                        let expected = *expected;
                        let found = before.epoch;
                        return Err(EpochConflict { slot, expected, found }.into());
                    }
                    slots.insert(slot.get(), bytes.as_slice()).map_err(unavailable(path))?;
                }
            }
        }
    }
    Ok(())
}

fn put(
    path: &Path,
    table: &mut Table<'_, &'static str, &'static [u8]>,
    key: &str,
    value: &impl Serialize,
) -> Result<(), StoreError> {
    table.insert(key, json(path, value)?.as_slice()).map(drop).map_err(unavailable(path))
}

fn value<T: DeserializeOwned>(
    path: &Path,
    table: &impl ReadableTable<&'static str, &'static [u8]>,
    key: &str,
) -> Result<Option<T>, StoreError> {
    let found = table.get(key).map_err(unavailable(path))?;
    found.map(|found| from_json(path, found.value())).transpose()
}

fn json(path: &Path, value: &impl Serialize) -> Result<Vec<u8>, StoreError> {
    serde_json::to_vec(value).map_err(unavailable(path))
}

fn from_json<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T, StoreError> {
    serde_json::from_slice(bytes)
        .map_err(|error| StoreError::Corrupt { path: path.to_owned(), reason: error.to_string() })
}

fn unavailable<E: Display>(path: &Path) -> impl Fn(E) -> StoreError {
    move |error| StoreError::Unavailable { path: path.to_owned(), reason: error.to_string() }
}

#[cfg(test)]
mod tests;
