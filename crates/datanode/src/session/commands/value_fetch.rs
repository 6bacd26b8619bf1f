//! Fetches encoded values from their owners, with bounded memory, for a command that needs them in another slot.
//!
//! The first pass gets the small values, many at a time, and the sizes of the large ones. The second pass waits until the node has
//! room for the large values, and gets them one by one. Each value is read atomically.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use annulet_commands::VALUE;
use annulet_resp::{Error, OwnedArgs, Version, parse_integer};
use annulet_ring::Slot;
use annulet_store::Db;
use tokio::sync::SemaphorePermit;

use crate::exec::call::RequestHead;
use crate::session::connection::state::ConnectionState;
use crate::session::routing::merge::{MergedReply, string_of};
use crate::session::routing::split::{self, SplitRequest};
use crate::state::stats::CallReport;
use crate::util::time_slice::TimeSlice;

/// The first pass asks for this many keys at a time.
const CHUNK_KEYS_MAX: usize = 64;
/// The first pass gets values of up to this many bytes of memory, which includes every HyperLogLog.
const SMALL_BYTES_MAX: usize = 20 * 1024;
/// The first pass has no reservation, so it gets about this many bytes in all. Further values count as large, unless they are tiny.
const UNRESERVED_BYTES_MAX: usize = 256 * 1024;
/// The first pass always gets a value of up to this many bytes, which costs little more than its key does.
const TINY_BYTES_MAX: usize = 256;
/// The highest limit for the values of one command, in bytes. It keeps their request within the limits of a link.
const FETCHED_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The approximate memory of a fetched key besides its name and its value, in bytes.
const KEY_BYTES: usize = 128;

/// What the first pass has learned about an existing key.
enum SourceValue {
    Encoded(Vec<u8>),
    /// The value takes this many bytes of memory.
    Large(usize),
}

/// The values that one barrier command fetches. Keep it until they have been passed on, because it holds their reservation.
pub(super) struct ValueFetch<'a> {
    shared: &'a ConnectionState,
    db: Db,
    report: &'a RefCell<CallReport>,
    /// The keys of each slot that was asked. Missing keys are left out.
    slots: BTreeMap<Slot, Vec<(&'a [u8], SourceValue)>>,
    /// The bytes that count towards `bytes_max`, and towards the buffers of the client.
    bytes: usize,
    bytes_max: usize,
    reservation: Option<SemaphorePermit<'a>>,
}

impl<'a> ValueFetch<'a> {
    /// Makes the first pass. A repeated key is read once. The time that the owners take is added to `report`.
    pub(super) async fn begin(
        shared: &'a ConnectionState,
        db: Db,
        keys: impl Iterator<Item = &'a [u8]>,
        report: &'a RefCell<CallReport>,
    ) -> Result<Self, Error> {
        let bytes_max = (shared.node.memory.budget.request_bytes_max() as usize)
            .min(shared.node.clients.buffer_bytes_max() / 2)
            .min(FETCHED_BYTES_MAX);
        let slots = BTreeMap::new();
        let mut fetch = Self { shared, db, report, slots, bytes: 0, bytes_max, reservation: None };
        let mut seen = BTreeSet::new();
        let mut keys = keys.peekable();
        let mut pause = TimeSlice::new();
        while keys.peek().is_some() {
            let chunk: Vec<_> =
                keys.by_ref().take(CHUNK_KEYS_MAX).filter(|key| seen.insert(*key)).collect();
            let share = UNRESERVED_BYTES_MAX.saturating_sub(fetch.bytes) / chunk.len().max(1);
            let reply = fetch.ask(&chunk, share.clamp(TINY_BYTES_MAX, SMALL_BYTES_MAX)).await?;
            for (key, element) in chunk.into_iter().zip(reply.elements()) {
                fetch.count(KEY_BYTES + key.len() + element.len())?;
                let value = (size_of_large(element).map(SourceValue::Large))
                    .or_else(|| string_of(element).map(|it| SourceValue::Encoded(it.to_vec())));
                fetch.slots.entry(db.slot_of(key)).or_default().extend(value.map(|it| (key, it)));
            }
            pause.step().await;
        }
        Ok(fetch)
    }

    /// Returns the slot in which a read costs least: the one with the most bytes of large values, or else one of this node.
    pub(super) fn cheapest_home(&self) -> Option<Slot> {
        let is_local = |slot| !self.shared.node.topology.is_remote(slot);
        let home = self.slots.iter().max_by_key(|(slot, it)| (large_bytes(it), is_local(**slot)));
        home.map(|(slot, _)| *slot)
    }

    /// Leaves out the keys of one slot.
    pub(super) fn skip_slot(&mut self, slot: Slot) {
        self.slots.remove(&slot);
    }

    /// Makes the second pass, and appends each existing key and its encoded value to `request`.
    pub(super) async fn append_to(&mut self, request: &mut OwnedArgs) -> Result<(), Error> {
        self.count(request.memory_bytes())?;
        let large_bytes = self.slots.values().map(|values| large_bytes(values)).sum();
        if large_bytes > 0 {
            self.check_room(large_bytes)?;
            let admission = &self.shared.node.clients.admission;
            self.reservation = admission.fetches.reserve(large_bytes, self.bytes_max).await;
            self.count(large_bytes)?;
        }
        let mut pause = TimeSlice::new();
        for (key, value) in std::mem::take(&mut self.slots).into_values().flatten() {
            let mut append = |value: &[u8]| [key, value].iter().for_each(|it| request.push(it));
            match value {
                SourceValue::Encoded(value) => append(&value),
                SourceValue::Large(bytes) => {
                    // The value may have grown, or may be gone.
                    let reply = self.ask(&[key], bytes + (self.bytes_max - self.bytes)).await?;
                    let element = reply.elements().next().unwrap_or_default();
                    if size_of_large(element).is_some() {
                        return Err(self.too_large());
                    }
                    self.count(element.len().saturating_sub(bytes))?;
                    string_of(element).into_iter().for_each(append);
                }
            }
            pause.step().await;
        }
        Ok(())
    }

    /// Asks the owners of `keys` for each value that takes at most `bytes_max` bytes, and for the sizes of the others.
    async fn ask(&self, keys: &[&[u8]], bytes_max: usize) -> Result<MergedReply, Error> {
        let bytes_max = bytes_max.to_string();
        let pairs = keys.iter().flat_map(|key| [*key, bytes_max.as_bytes()]);
        let args: OwnedArgs = std::iter::once(VALUE.name.as_bytes()).chain(pairs).collect();
        let head = RequestHead { spec: &VALUE, db: self.db, version: Version::Resp2 };
        let split = SplitRequest { head, args: args.as_args() };
        split::run_parts(self.shared, &split, 0..keys.len(), self.report).await
    }

    fn count(&mut self, bytes: usize) -> Result<(), Error> {
        self.check_room(bytes)?;
        self.bytes += bytes;
        self.shared.add_barrier_bytes(bytes);
        Ok(())
    }

    fn check_room(&self, bytes: usize) -> Result<(), Error> {
        if bytes <= self.bytes_max - self.bytes { Ok(()) } else { Err(self.too_large()) }
    }

    fn too_large(&self) -> Error {
        Error::Other(format!(
            "ERR the command would fetch more than {} bytes of values from other slots, and did not run. Use fewer or smaller keys, keep them in one database with one {{hash tag}}, or give the node more memory for buffers",
            self.bytes_max
        ))
    }
}

impl Drop for ValueFetch<'_> {
    fn drop(&mut self) {
        self.shared.subtract_barrier_bytes(self.bytes);
    }
}

/// Returns the size that an owner has sent in place of a large value.
fn size_of_large(element: &[u8]) -> Option<usize> {
    usize::try_from(parse_integer(element.strip_prefix(b":")?.trim_ascii_end())?).ok()
}

fn large_bytes(values: &[(&[u8], SourceValue)]) -> usize {
    values.iter().map(|(_, it)| if let SourceValue::Large(bytes) = it { *bytes } else { 0 }).sum()
}
