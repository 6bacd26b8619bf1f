//! Keeps track of the requests on one link that are not answered yet.

/// One connection to another node has at most this many unanswered requests.
pub(super) const PENDING_REQUESTS_MAX: usize = 1 << PLACE_BITS;
/// This many low bits of a request id are the index of the request in the table. The other bits are a counter.
const PLACE_BITS: u32 = 16;

/// The unanswered requests on one connection to another node, by id. An id is never reused, so a late answer cannot be mistaken for
/// the answer to a newer request.
#[derive(Debug)]
pub(super) struct InFlightRequests<T> {
    places: Vec<Option<(u64, T)>>,
    free: Vec<u32>,
    issued: u64,
}

impl<T> Default for InFlightRequests<T> {
    fn default() -> Self {
        Self { places: Vec::new(), free: Vec::new(), issued: 0 }
    }
}

impl<T> InFlightRequests<T> {
    /// Returns whether all requests are answered.
    pub(super) fn is_empty(&self) -> bool {
        self.free.len() == self.places.len()
    }

    /// Returns whether the table has no room for another request.
    pub(super) fn is_full(&self) -> bool {
        self.places.len() - self.free.len() >= PENDING_REQUESTS_MAX
    }

    /// Returns how many requests have been added so far, including those that are answered.
    pub(super) fn issued(&self) -> u64 {
        self.issued
    }

    /// Returns the boundary between the ids of the first `issued` requests and the ids of later requests. The earlier ids are below
    /// the boundary, and all later ids are at or above it.
    pub(super) const fn first_id(issued: u64) -> u64 {
        (issued + 1) << PLACE_BITS
    }

    /// Adds a request and returns its id. The caller must have checked that the table is not full.
    pub(super) fn add(&mut self, request: T) -> u64 {
        debug_assert!(!self.is_full(), "the index of the request would not fit into its id");
        self.issued += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(None);
            (self.places.len() - 1) as u32
        });
        let id = self.issued << PLACE_BITS | u64::from(place);
        self.places[place as usize] = Some((id, request));
        id
    }

    /// Returns the request with this id, or `None` if it has already ended.
    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut T> {
        match self.places.get_mut(Self::place(id)) {
            Some(Some((found, request))) if *found == id => Some(request),
            Some(_) | None => None,
        }
    }

    /// Removes and returns the request with this id. Returns `None` if it has already ended.
    pub(super) fn remove(&mut self, id: u64) -> Option<T> {
        self.get_mut(id)?;
        let place = Self::place(id);
        self.free.push(place as u32);
        self.places[place].take().map(|(_, request)| request)
    }

    /// Returns all requests, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.places.iter().flatten().map(|(_, request)| request)
    }

    /// Returns the ids of the requests for which `is_meant` returns true, oldest first.
    pub(super) fn ids(&self, is_meant: impl Fn(&T) -> bool) -> Vec<u64> {
        let meant = self.places.iter().flatten().filter(|(_, request)| is_meant(request));
        let mut ids: Vec<u64> = meant.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    fn place(id: u64) -> usize {
        id as usize % PENDING_REQUESTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_not_used_twice_though_its_place_is() {
        let mut pending = InFlightRequests::default();
        let a = pending.add("a");
        let sent = pending.issued();
        let b = pending.add("b");
        assert_eq!(pending.remove(a), Some("a"));
        assert_eq!(pending.remove(a), None);
        let c = pending.add("c");
        assert_ne!(a, c);
        assert_eq!(pending.places.len(), 2, "the place is used again");
        assert_eq!(pending.get_mut(a), None);
        assert_eq!(pending.get_mut(c), Some(&mut "c"));
        assert_eq!(pending.ids(|_| true), [b, c], "in the order in which they were added");
        assert!(
            a < InFlightRequests::<&str>::first_id(sent)
                && b >= InFlightRequests::<&str>::first_id(sent)
        );
        assert_eq!((pending.remove(b), pending.remove(c)), (Some("b"), Some("c")));
        assert!(pending.is_empty() && !pending.is_full());
    }
}
