//! Connections to the peer port that have not identified themselves yet, or not proved the cluster secret.
//!
//! Their number is limited separately from that of the nodes. At the limit, the address with the most connections loses
//! its oldest one, so that a new connection is always accepted and one address cannot displace the others.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The largest number of unidentified connections.
pub(super) const STRANGERS_MAX: usize = 128;

/// The unidentified connections of one peer port.
#[derive(Debug, Default)]
pub(super) struct Strangers(Mutex<Open>);

#[derive(Debug, Default)]
struct Open {
    issued: u64,
    /// Unidentified connections by their number, which is the order of arrival.
    strangers: BTreeMap<u64, Stranger>,
    by_origin: HashMap<IpAddr, usize>,
}

#[derive(Debug)]
struct Stranger {
    origin: IpAddr,
    /// Dropped to close the connection in favour of a newer one.
    _stay: oneshot::Sender<()>,
}

/// The registration of one connection, which ends when this is dropped.
#[derive(Debug)]
pub(super) struct Seat {
    strangers: Arc<Strangers>,
    id: u64,
    stay: oneshot::Receiver<()>,
}

impl Strangers {
    /// Registers a new connection. True: another one was closed for it.
    pub(super) fn enter(self: &Arc<Self>, address: IpAddr) -> (Seat, bool) {
        let (sender, stay) = oneshot::channel();
        let mut open = self.0.lock();
        let crowded = open.strangers.len() >= STRANGERS_MAX;
        if crowded {
            open.evict_to_fit();
        }
        let origin = origin(address);
        open.issued += 1;
        let id = open.issued;
        open.strangers.insert(id, Stranger { origin, _stay: sender });
        *open.by_origin.entry(origin).or_default() += 1;
        (Seat { strangers: Arc::clone(self), id, stay }, crowded)
    }
}

impl Open {
    /// Closes the oldest connection of the address that has the most.
    fn evict_to_fit(&mut self) {
        let Some(most) = self.by_origin.values().max().copied() else { return };
        let oldest =
            self.strangers.iter().find(|(_, s)| self.by_origin.get(&s.origin) == Some(&most));
        if let Some(id) = oldest.map(|(id, _)| *id) {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: u64) {
        let Some(Stranger { origin, .. }) = self.strangers.remove(&id) else { return };
        if let Some(count) = self.by_origin.get_mut(&origin) {
            *count -= 1;
            if *count == 0 {
                self.by_origin.remove(&origin);
            }
        }
    }
}

impl Seat {
    /// Waits until the connection has to be closed in favour of a newer one.
    pub(super) async fn lost(&mut self) {
        // No message is ever sent: the sender is dropped.
        let _ = (&mut self.stay).await;
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.strangers.0.lock().remove(self.id);
    }
}

/// Returns the network that counts as one address: with IPv6 the first 64 bits, since one machine may own all addresses
/// in them.
fn origin(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let network = u128::from(address) >> 64 << 64;
            IpAddr::V6(Ipv6Addr::from(network))
        }
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn has_lost(seat: &mut Seat) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        pin!(seat.lost()).poll(&mut context) == Poll::Ready(())
    }

    #[test]
    fn a_newcomer_gets_the_place_of_the_oldest_of_whoever_has_the_most() {
        let strangers = Arc::new(Strangers::default());
        let address = |last: u8| IpAddr::from([10, 0, 0, last]);
        let (mut node, _) = strangers.enter(address(1));
        let mut crowd: Vec<Seat> =
            (1..STRANGERS_MAX).map(|_| strangers.enter(address(2)).0).collect();
        for turn in 0..3 * STRANGERS_MAX {
            let (seat, crowded) = strangers.enter(address(2));
            assert!(crowded);
            assert!(has_lost(&mut crowd[turn]) && !has_lost(&mut crowd[turn + 1]));
            crowd.push(seat);
        }
        assert!(!has_lost(&mut node), "one connection of another address is left alone");
        let (mut second, crowded) = strangers.enter(address(3));
        assert!(crowded && !has_lost(&mut second));
        drop(crowd);
        let (_seat, crowded) = strangers.enter(address(3));
        assert!(!crowded);
        drop((node, second));
        assert_eq!(strangers.0.lock().strangers.len(), 1);
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let parse = |text: &str| origin(text.parse().expect("an address"));
        assert_eq!(parse("2001:db8::1"), parse("2001:db8::ffff:2"));
        assert_ne!(parse("2001:db8::1"), parse("2001:db8:0:1::1"));
        assert_eq!(parse("::ffff:10.0.0.1"), parse("10.0.0.1"));
    }
}
