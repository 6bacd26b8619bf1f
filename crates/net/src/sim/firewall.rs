//! Partitions as TCP on Linux sees them: packets are dropped, and the sender's kernel retransmits them.
//!
//! The pause between two retransmissions doubles each time, so bytes may arrive long after a partition has healed, when new
//! connections already work. The kernel goes on after the socket is closed or its process has died.
//!
//! turmoil still carries the bytes at once. The receiving socket hides them until a retransmission gets through.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The first retransmission timeout of a connection (`TCP_RTO_MIN`).
const RTO_MIN: Duration = Duration::from_millis(200);
/// The first retransmission timeout of a SYN (`TCP_TIMEOUT_INIT`).
const SYN_RTO: Duration = Duration::from_secs(1);

thread_local! {
    static FIREWALL: RefCell<Firewall> = RefCell::default();
}

/// A rule that drops the packets of the connections that one host opens to another, in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DropRule {
    /// The host that opens the connections.
    pub caller: IpAddr,
    /// The host that accepts them.
    pub callee: IpAddr,
    /// The rule matches the connections whose source port is a multiple of this number. With 1 it matches all, and no new
    /// connection can be opened.
    pub port_divisor: u16,
}

/// One direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    pub(crate) caller: SocketAddr,
    pub(crate) callee: SocketAddr,
    pub(crate) is_from_caller: bool,
}

/// The timer of a flow whose packets were dropped.
#[derive(Debug)]
struct Retransmission {
    at: Duration,
    timeout: Duration,
    /// The task that waits for the bytes.
    reader: Option<Waker>,
}

#[derive(Debug, Default)]
struct Firewall {
    rules: Vec<DropRule>,
    retransmissions: BTreeMap<Flow, Retransmission>,
}

impl DropRule {
    fn matches(&self, flow: &Flow) -> bool {
        (self.caller, self.callee) == (flow.caller.ip(), flow.callee.ip())
            && flow.caller.port().is_multiple_of(self.port_divisor)
    }
}

/// Adds rules. A rule may be added several times.
pub fn add_rules(rules: &[DropRule]) {
    FIREWALL.with_borrow_mut(|firewall| firewall.rules.extend(rules));
}

/// Undoes one call of [`add_rules`].
pub fn remove_rules(rules: &[DropRule]) {
    FIREWALL.with_borrow_mut(|firewall| {
        for rule in rules {
            if let Some(index) = firewall.rules.iter().position(|it| it == rule) {
                firewall.rules.remove(index);
            }
        }
    });
}

/// Whether a task waits for bytes that have yet to be retransmitted.
pub fn has_late_bytes() -> bool {
    FIREWALL.with_borrow(|firewall| firewall.retransmissions.values().any(|it| it.reader.is_some()))
}

/// Removes all rules and timers before a new run on this thread.
pub(super) fn clear() {
    FIREWALL.set(Firewall::default());
}

/// Carries out the retransmissions that are due. One that no rule drops delivers all that was written meanwhile.
pub(super) fn retransmit(now: Duration) {
    FIREWALL.with_borrow_mut(|Firewall { rules, retransmissions }| {
        retransmissions.retain(|flow, retransmission| {
            if now < retransmission.at {
                return true;
            }
            if rules.iter().any(|rule| rule.matches(flow)) {
                retransmission.timeout *= 2;
                retransmission.at = now + retransmission.timeout;
                return true;
            }
            if let Some(reader) = retransmission.reader.take() {
                tracing::debug!(?flow, "a retransmission arrives");
                reader.wake();
            }
            false
        });
    });
}

/// Waits until a SYN from the current host gets through to `callee`.
pub(crate) async fn send_syn(callee: IpAddr) {
    let rule = DropRule { caller: super::address(), callee, port_divisor: 1 };
    let mut timeout = SYN_RTO;
    while FIREWALL.with_borrow(|firewall| firewall.rules.contains(&rule)) {
        tokio::time::sleep(timeout).await;
        timeout *= 2;
    }
}

impl Flow {
    /// Returns the other direction of the connection.
    pub(crate) fn reversed(self) -> Self {
        Self { is_from_caller: !self.is_from_caller, ..self }
    }

    /// Notes that bytes or a FIN are sent. Returns whether they have to wait for a retransmission.
    pub(crate) fn send(self) -> bool {
        FIREWALL.with_borrow_mut(|Firewall { rules, retransmissions }| {
            if rules.iter().any(|rule| rule.matches(&self)) {
                let at = super::NOW.get() + RTO_MIN;
                let first = Retransmission { at, timeout: RTO_MIN, reader: None };
                retransmissions.entry(self).or_insert(first);
            }
            retransmissions.contains_key(&self)
        })
    }

    /// Is ready unless bytes of the flow wait for a retransmission.
    pub(crate) fn poll_delivered(self, cx: &mut Context<'_>) -> Poll<()> {
        FIREWALL.with_borrow_mut(|firewall| match firewall.retransmissions.get_mut(&self) {
            Some(retransmission) => {
                retransmission.reader = Some(cx.waker().clone());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
    }

    /// Drops the timer of a flow whose receiver has closed its socket.
    pub(crate) fn close_receiver(self) {
        FIREWALL.with_borrow_mut(|firewall| firewall.retransmissions.remove(&self));
    }
}
