//! Limits the number of unauthenticated connections to a port.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// Limits the number of unauthenticated connections to a port. Clones share the limit.
///
/// At the limit, the address with the most connections loses its oldest one. So a new connection is always accepted, and
/// one address cannot displace the others.
#[derive(Debug, Clone)]
pub struct ConnectionLimiter {
    connections_max: usize,
    state: Arc<Mutex<LimiterState>>,
}

#[derive(Debug, Default)]
struct LimiterState {
    last_id: u64,
    count: usize,
    /// The connections of each network, oldest first. No queue is empty.
    by_network: BTreeMap<IpAddr, VecDeque<OpenConnection>>,
}

#[derive(Debug)]
struct OpenConnection {
    id: u64,
    revoked: Arc<Notify>,
}

/// Counts one connection towards the limit of a [`ConnectionLimiter`], until it is dropped or revoked.
#[derive(Debug)]
pub struct Permit {
    limiter: ConnectionLimiter,
    network: IpAddr,
    id: u64,
    revoked: Arc<Notify>,
}

impl ConnectionLimiter {
    /// Creates a limiter for `connections_max` connections, or for one if that is 0.
    pub fn new(connections_max: usize) -> Self {
        Self { connections_max, state: Arc::default() }
    }

    /// Returns the number of permits that are neither dropped nor revoked.
    pub fn count(&self) -> usize {
        self.lock().count
    }

    /// Returns a permit for a new connection from `address`. At the limit, revokes another permit first.
    pub fn acquire(&self, address: IpAddr) -> Permit {
        let mut state = self.lock();
        if state.count >= self.connections_max {
            state.revoke_one();
        }
        state.last_id += 1;
        state.count += 1;
        let network = network(address);
        let id = state.last_id;
        let revoked = Arc::<Notify>::default();
        let connection = OpenConnection { id, revoked: Arc::clone(&revoked) };
        state.by_network.entry(network).or_default().push_back(connection);
        Permit { limiter: self.clone(), network, id, revoked }
    }

    fn lock(&self) -> MutexGuard<'_, LimiterState> {
        // Nothing panics in the middle of a change, so a poisoned state is valid.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LimiterState {
    fn revoke_one(&mut self) {
        let networks = self.by_network.iter();
        let busiest = networks.max_by_key(|(_, open)| (open.len(), Reverse(open[0].id)));
        if let Some((&network, open)) = busiest {
            // The notification is stored if the connection's task does not wait yet.
            open[0].revoked.notify_one();
            self.remove(network, open[0].id);
        }
    }

    fn remove(&mut self, network: IpAddr, id: u64) {
        let Some(open) = self.by_network.get_mut(&network) else { return };
        let Ok(index) = open.binary_search_by_key(&id, |connection| connection.id) else { return };
        open.remove(index);
        self.count -= 1;
        if open.is_empty() {
            self.by_network.remove(&network);
        }
    }
}

impl Permit {
    /// Waits until the connection has to be closed for a newer one; for ever if the permit is dropped first. Only one
    /// waiter is woken.
    pub fn revoked(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.revoked).notified_owned()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limiter.lock().remove(self.network, self.id);
    }
}

/// Returns the network that counts as one address: for IPv6 the /64 prefix, all of which may belong to one machine.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn is_ready(future: impl Future) -> bool {
        pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn the_oldest_connection_of_the_busiest_address_is_revoked() {
        for (hosts, victim) in [([1, 2, 2, 2], 1), ([1, 2, 2, 3], 1), ([2, 1, 3, 4], 0)] {
            let limiter = ConnectionLimiter::new(3);
            let permits = hosts.map(|host| limiter.acquire([10, 0, 0, host].into()));
            for (index, permit) in permits.iter().enumerate() {
                assert_eq!(is_ready(permit.revoked()), index == victim, "{hosts:?}: {index}");
            }
            assert_eq!(limiter.count(), 3);
            drop(permits);
            assert!(limiter.count() == 0 && limiter.lock().by_network.is_empty());
        }
    }

    #[test]
    fn a_dropped_permit_is_never_revoked() {
        let limiter = ConnectionLimiter::new(1);
        let revoked = limiter.acquire([10, 0, 0, 1].into()).revoked();
        let _others = [1, 1].map(|host| limiter.acquire([10, 0, 0, host].into()));
        assert!(!is_ready(revoked));
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let parse = |text: &str| network(text.parse().expect("an address"));
        assert_eq!(parse("2001:db8::1"), parse("2001:db8::ffff:2"));
        assert_ne!(parse("2001:db8::1"), parse("2001:db8:0:1::1"));
        assert_eq!(parse("::ffff:10.0.0.1"), parse("10.0.0.1"));
    }
}
