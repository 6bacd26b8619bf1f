//! The queues of waiting requests by key.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use annulet_ring::Slot;
use annulet_store::{Db, KeyChange};
use parking_lot::Mutex;

use super::{ArrivalOrder, BlockedRequest, ServeOutcome, Waiter};
use crate::state::node::Node;

type Key = (Db, Vec<u8>);

/// All requests that wait on this node.
#[derive(Debug, Default)]
pub(crate) struct BlockedClients(Mutex<QueueTable>);

#[derive(Debug, Default)]
struct QueueTable {
    /// The waiting requests by key, in order of arrival.
    queues: HashMap<Key, BTreeMap<ArrivalOrder, Arc<Waiter>>>,
    /// Number of waiting requests in each slot.
    slots: HashMap<Slot, usize>,
    /// Keys whose queues could not be served because their slots were occupied.
    occupied: Vec<Key>,
}

impl BlockedClients {
    /// Adds a request to the queues of all its keys. Its slot must be locked.
    pub(super) fn join(&self, waiter: &Arc<Waiter>) {
        let mut state = self.0.lock();
        *state.slots.entry(waiter.slot).or_default() += 1;
        for key in waiter.blocked.keys() {
            let queue = state.queues.entry((waiter.blocked.db, key.to_vec())).or_default();
            queue.insert(waiter.blocked.since, Arc::clone(waiter));
        }
    }

    /// Removes a request. Returns whether no other request waits in its slot.
    pub(super) fn leave(&self, waiter: &Arc<Waiter>) -> bool {
        let mut state = self.0.lock();
        for key in waiter.blocked.keys() {
            let key = (waiter.blocked.db, key.to_vec());
            if let Some(queue) = state.queues.get_mut(&key) {
                let since = &waiter.blocked.since;
                if queue.get(since).is_some_and(|other| Arc::ptr_eq(other, waiter)) {
                    queue.remove(since);
                }
                if queue.is_empty() {
                    state.queues.remove(&key);
                }
            }
        }
        let count = state.slots.get_mut(&waiter.slot).map_or(0, |count| {
            *count -= 1;
            *count
        });
        if count == 0 {
            state.slots.remove(&waiter.slot);
        }
        count == 0
    }

    /// Whether a request waits in the slot.
    pub(crate) fn has(&self, slot: Slot) -> bool {
        self.0.lock().slots.contains_key(&slot)
    }

    /// Returns whether a request that arrived earlier waits for one of the same keys.
    pub(super) fn has_before(&self, blocked: &BlockedRequest) -> bool {
        let state = self.0.lock();
        !state.queues.is_empty()
            && blocked.keys().any(|key| {
                let queue = state.queues.get(&(blocked.db, key.to_vec()));
                queue.is_some_and(|queue| queue.range(..blocked.since).next().is_some())
            })
    }

    /// Serves the requests that wait for keys that have changed. No slot may be locked.
    pub(crate) fn serve(&self, node: &Node, changed: Vec<KeyChange>) {
        let mut keys = VecDeque::new();
        self.add_awaited(changed, &mut keys);
        self.serve_keys(node, keys);
    }

    /// Serves the requests that a long command has kept waiting. Must be called when one does not occupy its slots any more.
    pub(crate) fn serve_occupied(&self, node: &Node) {
        let keys = std::mem::take(&mut self.0.lock().occupied);
        self.serve_keys(node, keys.into());
    }

    /// Tries a request, after those that arrived earlier if it would take an element from them.
    pub(super) fn check(&self, node: &Node, waiter: &Arc<Waiter>) {
        if waiter.blocked.spec.takes_awaited() {
            let keys = waiter.blocked.keys().map(|key| (waiter.blocked.db, key.to_vec()));
            return self.serve_keys(node, keys.collect());
        }
        let mut changed = Vec::new();
        waiter.try_now(node, &mut changed);
        self.serve(node, changed);
    }

    /// Adds those changed keys for which requests wait.
    fn add_awaited(&self, changed: Vec<KeyChange>, keys: &mut VecDeque<Key>) {
        if !changed.is_empty() {
            let state = self.0.lock();
            let changed = changed.into_iter().map(|it| (it.db, it.key.into_vec()));
            keys.extend(changed.filter(|key| state.queues.contains_key(key)));
        }
    }

    fn serve_keys(&self, node: &Node, mut keys: VecDeque<Key>) {
        while let Some(key) = keys.pop_front() {
            if self.serve_key(node, &key, &mut keys) {
                continue;
            }
            let slot = key.0.slot_of(&key.1);
            {
                let occupied = &mut self.0.lock().occupied;
                if !occupied.contains(&key) {
                    occupied.push(key);
                }
            }
            if !node.occupied.has(&[slot]) {
                // The long command has ended just before, and may not have seen the key.
                keys.extend(std::mem::take(&mut self.0.lock().occupied));
            }
        }
    }

    /// Serves the requests that wait for a key, as far as there are elements. Returns false if a long command occupies its slot.
    /// Adds the keys that this changes and for which others wait: they have to be served afterwards.
    fn serve_key(&self, node: &Node, key: &Key, keys: &mut VecDeque<Key>) -> bool {
        let mut last = None;
        while let Some(waiter) = self.next(key, last) {
            last = Some(waiter.blocked.since);
            let mut changed = Vec::new();
            let tried = waiter.try_now(node, &mut changed);
            self.add_awaited(changed, keys);
            match tried {
                ServeOutcome::Over => {}
                ServeOutcome::Nothing if waiter.has_more(node, &key.1) => {}
                ServeOutcome::Nothing => return true,
                ServeOutcome::Occupied => return false,
            }
        }
        true
    }

    /// Returns the request that arrived next after `last`.
    fn next(&self, key: &Key, last: Option<ArrivalOrder>) -> Option<Arc<Waiter>> {
        use std::ops::Bound::{Excluded, Unbounded};
        let state = self.0.lock();
        let queue = state.queues.get(key)?;
        let from = last.map_or(Unbounded, Excluded);
        queue.range((from, Unbounded)).next().map(|(_, waiter)| Arc::clone(waiter))
    }
}
