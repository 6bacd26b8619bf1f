//! Collects the names of changed keys, with CLIENT TRACKING in broadcast mode (docs/internals/client-features.md#client-tracking).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use annulet_client::{CallError, Value};
use annulet_net::clock;
use tokio::task::JoinHandle;

use super::link::{ExportError, ExportResult, Link};
use crate::transfer::source::SOURCE_TIMEOUT;

/// The most memory for the names, in bytes.
const BYTES_MAX: usize = 64 * 1024 * 1024;
/// From this many bytes on, the changed keys are copied before a scan goes on.
const URGENT_BYTES: usize = BYTES_MAX / 16;
/// The memory of one name besides its bytes.
const NAME_BYTES: usize = 64;
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The keys that have changed in any database.
#[derive(Default)]
struct ChangedNames {
    names: BTreeSet<Vec<u8>>,
    bytes: usize,
    /// All writes that were acknowledged before this moment have been reported, in boot milliseconds.
    complete_at: u64,
    /// Why changes may be missing.
    loss: Option<String>,
}

/// Receives changes in a task of its own, which ends when this is dropped.
pub(super) struct ChangeTracker {
    changed: Arc<Mutex<ChangedNames>>,
    task: JoinHandle<()>,
}

fn lock(changed: &Mutex<ChangedNames>) -> MutexGuard<'_, ChangedNames> {
    changed.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ChangeTracker {
    /// Begins to track all keys on a connection to the cluster.
    pub(super) async fn start(mut link: Link) -> ExportResult<Self> {
        link.call(&["HELLO", "3"]).await?;
        let complete_at = clock::boot_millis();
        // Unlike a pipeline, a call skips the invalidations that precede its reply. They are older than every read.
        match link.connection.call(&["CLIENT", "TRACKING", "ON", "BCAST"]).await {
            Ok(_) => {}
            Err(CallError::Server(error)) => return Err(link.refusal(&"CLIENT TRACKING", &error)),
            Err(error) => return Err(link.broken(&error)),
        }
        let changed = Arc::new(Mutex::new(ChangedNames { complete_at, ..ChangedNames::default() }));
        let shared = Arc::clone(&changed);
        let task = tokio::spawn(async move {
            let Err(reason) = receive(&mut link, &shared).await;
            *lock(&shared) = ChangedNames { loss: Some(reason), ..ChangedNames::default() };
        });
        Ok(Self { changed, task })
    }

    /// Fails if changes may have been missed.
    pub(super) fn check(&self) -> ExportResult {
        lock(&self.changed).loss.clone().map_or(Ok(()), |it| Err(ExportError::Transient(it)))
    }

    /// Returns whether the names take so much memory that they should be taken now.
    pub(super) fn is_urgent(&self) -> bool {
        lock(&self.changed).bytes >= URGENT_BYTES
    }

    /// Takes the names, with the moment before which they cover all writes, in boot milliseconds.
    pub(super) fn take(&self) -> ExportResult<(Vec<Vec<u8>>, u64)> {
        let mut changed = lock(&self.changed);
        if let Some(reason) = &changed.loss {
            return Err(ExportError::Transient(reason.clone()));
        }
        changed.bytes = 0;
        Ok((Vec::from_iter(std::mem::take(&mut changed.names)), changed.complete_at))
    }
}

impl Drop for ChangeTracker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Collects names until changes may have been missed, and returns the reason.
///
/// The invalidation of an acknowledged write precedes the reply to any later command. TIME serves as that command, because
/// `next_push` accepts only arrays.
async fn receive(
    link: &mut Link,
    changed: &Mutex<ChangedNames>,
) -> Result<std::convert::Infallible, String> {
    let Link { address, connection } = link;
    let broken = |error| format!("the connection to {address} has failed: {error}");
    loop {
        let sent_at = clock::boot_millis();
        let mut value = connection.pipeline(&[vec!["TIME"]]).await.map_err(broken)?.pop();
        while let Some(Value::Push(push)) = &value {
            lock(changed).add(push)?;
            let next = tokio::time::timeout(SOURCE_TIMEOUT, connection.next_push()).await;
            value = Some(next.unwrap_or(Err(CallError::TimedOut(SOURCE_TIMEOUT))).map_err(broken)?);
        }
        if let Some(Value::Error(error)) = value {
            return Err(broken(CallError::Server(error)));
        }
        lock(changed).complete_at = sent_at;
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

impl ChangedNames {
    /// Adds the keys of an invalidation. Fails if it is for all keys, or if the names take too much memory.
    fn add(&mut self, push: &[Value]) -> Result<(), &'static str> {
        let keys = push.get(1).and_then(Value::as_elements).ok_or(
            "the cluster has invalidated all keys, as it does after a flush, a change of its nodes, or a large burst of writes",
        )?;
        for key in keys.iter().filter_map(Value::as_bytes) {
            if self.names.insert(key.to_vec()) {
                self.bytes += NAME_BYTES + key.len();
            }
        }
        if self.bytes > BYTES_MAX { Err("keys change faster than they are copied") } else { Ok(()) }
    }
}
