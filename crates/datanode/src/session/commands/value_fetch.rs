//! Fetches encoded values from their owners, with bounded memory, for a command that needs them in another slot.
//!
//! The first pass gets the small values, many at a time, and the sizes of the large ones. The second pass waits until the node has
//! room for the large values, and gets them one by one. Each value is read atomically.
//!
//! In an intersection or a difference, a small source can be the *filter* of the large ones. The second pass then gets only those
//! members of the large values that are in the filter.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use annulet_commands::{VALUE, VALUE_MEMBERS, VALUE_RESULT, pack_request};
use annulet_resp::{Args, Error, OwnedArgs, Version, parse_integer};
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
/// A command gets about this many bytes without a reservation. In the first pass, further values count as large unless they are tiny.
const UNRESERVED_BYTES_MAX: usize = 256 * 1024;
/// The first pass always gets a value of up to this many bytes, which costs little more than its key does.
const TINY_BYTES_MAX: usize = 256;
/// The highest limit for the values of one command, in bytes. It keeps their request within the limits of a link.
const FETCHED_BYTES_MAX: usize = 512 * 1024 * 1024;
/// A value is filtered only if it is more than this many times as large as the filter. A smaller value is about as cheap to copy.
const FILTERED_RATIO_MIN: usize = 4;
/// The approximate memory of a fetched key besides its name and its value, in bytes.
const KEY_BYTES: usize = 128;

/// What the first pass has learned about a key.
enum SourceValue {
    Missing,
    Encoded(Vec<u8>),
    /// The value takes this many bytes of memory.
    Large(usize),
    /// Only the members that are in the filter are needed. They take about this many bytes.
    Filtered(usize),
}

impl SourceValue {
    /// Returns about how many bytes the second pass gets.
    fn second_pass_bytes(&self) -> usize {
        match self {
            Self::Missing | Self::Encoded(_) => 0,
            Self::Large(bytes) | Self::Filtered(bytes) => *bytes,
        }
    }

    fn bytes(&self) -> usize {
        if let Self::Encoded(value) = self { value.len() } else { self.second_pass_bytes() }
    }
}

/// The values that one barrier command fetches. Keep it until they have been passed on, because it holds their reservation.
pub(super) struct ValueFetch<'a> {
    shared: &'a ConnectionState,
    db: Db,
    report: &'a RefCell<CallReport>,
    /// The keys that were asked for, with their slots.
    values: BTreeMap<(Slot, &'a [u8]), SourceValue>,
    /// The key whose members are looked up in the values that are [`SourceValue::Filtered`]. It is not in `values`.
    filter: Option<(&'a [u8], SourceValue)>,
    /// The packed request whose result is fetched in place of its source.
    selection: Option<Vec<u8>>,
    /// The bytes that count towards `bytes_max`, and towards the buffers of the client.
    bytes: usize,
    bytes_max: usize,
    reservation: Option<SemaphorePermit<'a>>,
}

impl<'a> ValueFetch<'a> {
    /// Creates a fetch without keys. The time that the owners take is added to `report`.
    pub(super) fn new(
        shared: &'a ConnectionState,
        db: Db,
        report: &'a RefCell<CallReport>,
    ) -> Self {
        let bytes_max = (shared.node.memory.budget.request_bytes_max() as usize)
            .min(shared.node.clients.buffer_bytes_max() / 2)
            .min(FETCHED_BYTES_MAX);
        Self {
            shared,
            db,
            report,
            values: BTreeMap::new(),
            filter: None,
            selection: None,
            bytes: 0,
            bytes_max,
            reservation: None,
        }
    }

    /// Makes both passes get what a request such as ZRANGESTORE would store, in place of the value of its only source.
    pub(super) fn use_result_of(&mut self, request: Args<'_>) {
        self.selection = Some(pack_request(request));
    }

    /// Makes the first pass for some keys. No key is read twice.
    pub(super) async fn first_pass(
        &mut self,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), Error> {
        let mut keys = keys.peekable();
        let mut pause = TimeSlice::new();
        while keys.peek().is_some() {
            let mut chunk = Vec::new();
            for key in keys.by_ref().take(CHUNK_KEYS_MAX) {
                if let Entry::Vacant(entry) = self.values.entry((self.db.slot_of(key), key)) {
                    entry.insert(SourceValue::Missing);
                    chunk.push(key);
                }
            }
            let share = UNRESERVED_BYTES_MAX.saturating_sub(self.bytes) / chunk.len().max(1);
            let reply =
                self.ask(&chunk, share.clamp(TINY_BYTES_MAX, SMALL_BYTES_MAX), None).await?;
            for (key, element) in chunk.into_iter().zip(reply.elements()) {
                self.count(KEY_BYTES + key.len() + element.len())?;
                let value = (size_of_large(element).map(SourceValue::Large))
                    .or_else(|| string_of(element).map(|it| SourceValue::Encoded(it.to_vec())));
                self.values.extend(value.map(|it| ((self.db.slot_of(key), key), it)));
            }
            pause.step().await;
        }
        Ok(())
    }

    /// Returns the slot in which a read costs least: the one with the most bytes of large values, or else one of this node.
    pub(super) fn cheapest_home(&self) -> Option<Slot> {
        let mut slots = BTreeMap::<Slot, usize>::new();
        for ((slot, _), value) in &self.values {
            *slots.entry(*slot).or_default() += value.second_pass_bytes();
        }
        let is_local = |slot| !self.shared.node.topology.is_remote(slot);
        let home = slots.into_iter().max_by_key(|(slot, bytes)| (*bytes, is_local(*slot)));
        home.map(|(slot, _)| slot)
    }

    /// Makes the smallest of `candidates` the filter for all much larger values outside the slot `home`, if there are any.
    pub(super) async fn choose_filter(
        &mut self,
        candidates: impl Iterator<Item = &'a [u8]> + Clone,
        home: Slot,
    ) -> Result<(), Error> {
        if self.values.iter().all(|((slot, _), it)| *slot == home || it.second_pass_bytes() == 0) {
            return Ok(());
        }
        // The sources in the slot of a destination have not been asked for yet.
        self.first_pass(candidates.clone()).await?;
        let candidates = candidates.map(|key| (self.db.slot_of(key), key));
        let sizes = candidates.filter_map(|it| Some((self.values.get(&it)?.bytes(), it)));
        let Some((bytes, smallest)) = sizes.min() else { return Ok(()) };
        let mut is_used = false;
        for ((slot, _), value) in &mut self.values {
            if *slot != home && value.second_pass_bytes() > bytes.saturating_mul(FILTERED_RATIO_MIN)
            {
                *value = SourceValue::Filtered(bytes);
                is_used = true;
            }
        }
        if is_used {
            self.filter = self.values.remove(&smallest).map(|value| (smallest.1, value));
        }
        Ok(())
    }

    /// Leaves out the keys of one slot, except for the filter.
    pub(super) fn skip_slot(&mut self, skipped: Slot) {
        self.values.retain(|(slot, _), _| *slot != skipped);
    }

    /// Makes the second pass, and appends each existing key and its encoded value to `request`. The filter is appended even if its key
    /// is missing, and its value is empty then.
    pub(super) async fn append_to(&mut self, request: &mut OwnedArgs) -> Result<(), Error> {
        self.count(request.memory_bytes())?;
        let values = self.values.values().chain(self.filter.iter().map(|(_, value)| value));
        let large_bytes = values.map(SourceValue::second_pass_bytes).sum();
        self.check_room(large_bytes)?;
        if large_bytes > UNRESERVED_BYTES_MAX.saturating_sub(self.bytes) {
            let admission = &self.shared.node.clients.admission;
            self.reservation = admission.fetches.reserve(large_bytes, self.bytes_max).await;
        }
        self.count(large_bytes)?;
        let filter_position = request.as_args().len() + 1;
        if let Some((key, value)) = self.filter.take()
            && !self.append(key, value, filter_position, request).await?
        {
            [key, b""].iter().for_each(|it| request.push(it));
        }
        let mut pause = TimeSlice::new();
        for ((_, key), value) in std::mem::take(&mut self.values) {
            self.append(key, value, filter_position, request).await?;
            pause.step().await;
        }
        Ok(())
    }

    /// Appends a key and its encoded value to `request`, which has the filter at `filter_position`. Returns false if the key is missing.
    async fn append(
        &mut self,
        key: &[u8],
        value: SourceValue,
        filter_position: usize,
        request: &mut OwnedArgs,
    ) -> Result<bool, Error> {
        let reply;
        let encoded = match &value {
            SourceValue::Missing => None,
            SourceValue::Encoded(encoded) => Some(&encoded[..]),
            SourceValue::Large(bytes) | SourceValue::Filtered(bytes) => {
                let is_filtered = matches!(value, SourceValue::Filtered(_));
                let filter = is_filtered.then(|| request.as_args().at(filter_position));
                // The value may have grown, or may be gone.
                reply = self.ask(&[key], bytes + (self.bytes_max - self.bytes), filter).await?;
                let element = reply.elements().next().unwrap_or_default();
                if size_of_large(element).is_some() {
                    return Err(self.too_large());
                }
                self.count(element.len().saturating_sub(*bytes))?;
                string_of(element)
            }
        };
        encoded.into_iter().flat_map(|encoded| [key, encoded]).for_each(|it| request.push(it));
        Ok(encoded.is_some())
    }

    /// Asks the owners of `keys` for each value that takes at most `bytes_max` bytes, and for the sizes of the others. With a filter or
    /// a selection there must be only one key.
    async fn ask(
        &self,
        keys: &[&[u8]],
        bytes_max: usize,
        filter: Option<&[u8]>,
    ) -> Result<MergedReply, Error> {
        let (spec, part) = match (filter, self.selection.as_deref()) {
            (Some(filter), _) => (&VALUE_MEMBERS, Some(filter)),
            (None, Some(request)) => (&VALUE_RESULT, Some(request)),
            (None, None) => (&VALUE, None),
        };
        let bytes_max = bytes_max.to_string();
        let pairs = keys.iter().flat_map(|key| [*key, bytes_max.as_bytes()]);
        let args: OwnedArgs =
            std::iter::once(spec.name.as_bytes()).chain(pairs).chain(part).collect();
        let head = RequestHead { spec, db: self.db, version: Version::Resp2 };
        let split = SplitRequest { head, args: args.as_args() };
        split::run_parts(self.shared, &split, self.report, u64::MAX).await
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
