//! One attempt of an export: a copy that begins with an empty target, and lasts while neither side loses anything.

use annulet_client::Value;
use annulet_net::clock;

use super::changes::ChangeTracker;
use super::keys::{BATCH_KEYS, KeyCopier};
use super::libraries;
use super::link::{ExportResult, Link};
use super::servers::{InfoBaseline, Servers, check_clocks};
use crate::output::count;
use crate::transfer::all_slots;
use crate::transfer::target::KeyCounts;

/// How often both sides are checked during a scan, in milliseconds. That also keeps all connections from being closed as idle.
const CHECK_INTERVAL_MS: u64 = 5000;

/// Copies the keys in steps.
///
/// Invariant: a key that differs in the target has a change that the tracker has yet to hand out, lies ahead of a scan, or is in a
/// database that is not followed yet.
pub(super) struct Attempt<'s, 'a> {
    pub(super) keys: KeyCopier,
    servers: &'s mut Servers<'a>,
    changes: ChangeTracker,
    /// The databases that have had keys. An invalidation names no database, so its key is looked up in each of these.
    followed: Vec<(u8, u8)>,
    /// The followed databases whose keys have not all been copied yet, with their cursors.
    scans: Vec<((u8, u8), Vec<u8>)>,
    /// The payload of FUNCTION DUMP that the target has.
    functions: Vec<u8>,
    source_baseline: InfoBaseline,
    target_baseline: InfoBaseline,
    target_nodes: Vec<(Link, InfoBaseline)>,
    /// When both sides were last checked for losses, in boot milliseconds.
    checked_at_ms: u64,
}

impl<'s, 'a> Attempt<'s, 'a> {
    /// Connects to both sides, begins to track changes, and empties the target.
    pub(super) async fn begin(servers: &'s mut Servers<'a>) -> ExportResult<Self> {
        let (mut source, tracker) = servers.connect_cluster().await?;
        let (mut target, dialect) = servers.connect_target().await?;
        check_clocks(&mut source, &mut target).await?;
        // The end may need a pause. This request is malformed, so it only shows whether the user has the permission.
        let pause = source.try_call(&["CLIENT", "PAUSE", "never"]).await?;
        if matches!(&pause, Value::Error(error) if error.code == "NOPERM") {
            return Err(source.unexpected(&"CLIENT PAUSE", &pause));
        }
        let source_baseline = InfoBaseline::read(&mut source).await?;
        let changes = ChangeTracker::start(tracker).await?;
        // The last copy stays in the target while the cluster cannot be read.
        for (db, _) in &servers.databases {
            source.key_count(*db).await?;
        }
        servers.empty_target(&mut target).await?;
        let target_baseline = InfoBaseline::read(&mut target).await?;
        let target_nodes = servers.connect_target_nodes(&target_baseline).await?;
        Ok(Self {
            keys: KeyCopier::new(source, target, dialect),
            servers,
            changes,
            followed: Vec::new(),
            scans: Vec::new(),
            functions: Vec::new(),
            source_baseline,
            target_baseline,
            target_nodes,
            checked_at_ms: 0,
        })
    }

    /// Copies the next keys of a scan, or else the changed keys. If the copy is complete then, returns the moment before which it
    /// has all writes, in boot milliseconds.
    pub(super) async fn step(&mut self) -> ExportResult<Option<u64>> {
        let is_check_due = clock::boot_millis() >= self.checked_at_ms + CHECK_INTERVAL_MS;
        if !self.scans.is_empty() && !self.changes.is_urgent() && !is_check_due {
            return self.scan().await.map(|()| None);
        }
        let (names, complete_at) = self.changes.take()?;
        for names in names.chunks(BATCH_KEYS) {
            for &(db, target_db) in &self.followed {
                self.changes.check()?;
                self.keys.copy(db, target_db, names).await?;
            }
        }
        for pair in &self.servers.databases {
            if !self.followed.contains(pair) && self.keys.source.key_count(pair.0).await? > 0 {
                self.followed.push(*pair);
                self.scans.push((*pair, b"0".to_vec()));
            }
        }
        self.copy_functions().await?;
        self.check_losses().await?;
        self.checked_at_ms = clock::boot_millis();
        if self.scans.is_empty() {
            return Ok(Some(complete_at));
        }
        // The scan must advance even if the changes are always urgent.
        self.scan().await.map(|()| None)
    }

    /// Copies one page of a scan.
    async fn scan(&mut self) -> ExportResult {
        self.changes.check()?;
        let Some(((db, target_db), cursor)) = self.scans.pop() else { return Ok(()) };
        let source = &mut self.keys.source;
        source.select(db).await?;
        let size = BATCH_KEYS.to_string();
        let reply = source.call(&[b"SCAN", &cursor[..], b"COUNT", size.as_bytes()]).await?;
        let Some([Value::Bulk(cursor), Value::Array(keys)]) = reply.as_elements() else {
            return Err(source.unexpected(&"SCAN", &reply));
        };
        if **cursor != *b"0" {
            self.scans.push(((db, target_db), cursor.to_vec()));
        }
        let keys = Vec::from_iter(keys.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec));
        for keys in keys.chunks(BATCH_KEYS) {
            self.keys.copy(db, target_db, keys).await?;
        }
        Ok(())
    }

    /// Waits for the transactions across slots that are under way. The keys that one has yet to change have sent no invalidation.
    pub(super) async fn await_transactions(&mut self) -> ExportResult {
        let source = &mut self.keys.source;
        let requests = all_slots::transaction(&all_slots::keys(), b"WAIT");
        for (db, _) in &self.followed {
            source.select(*db).await?;
            source.call(&["MULTI"]).await?;
            let reply = all_slots::outcome(source.pipeline(&requests).await?);
            if !matches!(reply, Value::Array(_)) {
                return Err(source.unexpected(&"DUMPSLOT", &reply));
            }
        }
        Ok(())
    }

    /// Makes the next step compare the functions with those of the target, where another client may have deleted some.
    pub(super) fn forget_functions(&mut self) {
        self.functions.clear();
    }

    async fn copy_functions(&mut self) -> ExportResult {
        let Servers { args, libraries: exported, .. } = &mut *self.servers;
        if args.skip_functions {
            return Ok(());
        }
        let payload = libraries::dump(&mut self.keys.source).await?;
        if payload != self.functions {
            exported.write(&payload, &mut self.keys.target, args).await?;
            self.functions = payload;
            self.keys.writes += 1;
        }
        Ok(())
    }

    /// Fails if either side may have lost keys, writes or changes during this attempt.
    async fn check_losses(&mut self) -> ExportResult {
        self.source_baseline.check_source(&mut self.keys.source).await?;
        self.target_baseline.check_target(&mut self.keys.target).await?;
        for (link, baseline) in &mut self.target_nodes {
            baseline.check_target(link).await?;
        }
        self.changes.check()
    }

    /// Counts the keys of the exported databases in the cluster.
    pub(super) async fn source_counts(&mut self) -> ExportResult<KeyCounts> {
        let mut counts = KeyCounts::default();
        for (db, _) in &self.servers.databases {
            counts[usize::from(*db)] = self.keys.source.key_count(*db).await?;
        }
        Ok(counts)
    }

    /// Describes a database of the target whose number of keys does not fit that of the cluster. Each side removes expired keys at
    /// its own time, so the target may lack as many keys as can expire.
    pub(super) async fn compare_counts(
        &mut self,
        counts: &KeyCounts,
    ) -> ExportResult<Option<String>> {
        for &(db, target_db) in &self.servers.databases {
            let most = counts[usize::from(db)];
            let absent = self.keys.skipped.len_in(db) + self.keys.expiring[usize::from(db)];
            let keys = self.keys.target.key_count(target_db).await?;
            if !(most.saturating_sub(absent)..=most).contains(&keys) {
                return Ok(Some(format!(
                    "database {target_db} of the target should have {} and has {keys}: another client writes to the target or to the cluster; stop it",
                    count(most, "key")
                )));
            }
        }
        Ok(None)
    }

    /// Returns a line for each key that is left out, a line for each database, and a last line with the sum.
    pub(super) async fn summary(&mut self) -> ExportResult<String> {
        let mut text = self.keys.skipped.list();
        let mut total = 0;
        self.followed.sort_unstable_by_key(|pair| pair.1);
        for (_, db) in &self.followed {
            let keys = self.keys.target.key_count(*db).await?;
            text += &format!("database {db}: {}\n", count(keys, "key"));
            total += keys;
        }
        text += &format!("exported {} to {}", count(total, "key"), self.keys.target.address);
        Ok(match self.keys.skipped.len() {
            0 => text,
            keys => format!("{text}; left out {}", count(keys, "key")),
        })
    }
}
