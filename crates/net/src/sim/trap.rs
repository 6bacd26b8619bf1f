//! Stops a connection when certain bytes are written to it, so that a scenario can cause a fault between two messages.
//!
//! turmoil still carries the bytes at once. The receiving socket hides them until the connection is released.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::task::{Context, Poll, Waker};

use super::firewall::Flow;

thread_local! {
    static TRAPS: RefCell<Traps> = RefCell::default();
}

/// The bytes at which a connection is stopped.
#[derive(Debug)]
pub struct Trap {
    /// The host that writes the bytes.
    pub sender: IpAddr,
    /// The host to which they are written.
    pub receiver: IpAddr,
    /// The bytes, which must not be empty.
    pub pattern: Vec<u8>,
    /// How often the bytes pass before the connection is stopped.
    pub passes: usize,
}

/// A connection that a trap has stopped in both directions. It stays so if this value is dropped.
#[derive(Debug)]
pub struct HeldConnection {
    /// The direction in which the pattern was written.
    flow: Flow,
    /// The bytes of the write, from the pattern on.
    pub bytes: Vec<u8>,
}

#[derive(Debug, Default)]
struct Traps {
    armed: Option<Trap>,
    caught: Option<HeldConnection>,
    /// The flows whose bytes are hidden, each with the task that waits for them.
    held: BTreeMap<Flow, Option<Waker>>,
    reset: BTreeSet<Flow>,
}

/// Sets a trap, in place of an earlier one that has caught nothing.
pub fn set(trap: Trap) {
    TRAPS.with_borrow_mut(|traps| traps.armed = Some(trap));
}

/// Takes the connection that the trap has stopped, if there is one yet.
pub fn take_caught() -> Option<HeldConnection> {
    TRAPS.with_borrow_mut(|traps| traps.caught.take())
}

impl HeldConnection {
    /// Lets the pattern and the bytes behind it arrive. The answers stay hidden.
    pub fn deliver(&self) {
        release(self.flow);
    }

    /// Lets the connection go on in both directions.
    pub fn release(self) {
        release(self.flow);
        release(self.flow.reversed());
    }

    /// Resets the connection, so that the hidden bytes are lost.
    pub fn reset(self) {
        TRAPS.with_borrow_mut(|traps| traps.reset.extend([self.flow, self.flow.reversed()]));
        self.release();
    }
}

fn release(flow: Flow) {
    if let Some(Some(reader)) = TRAPS.with_borrow_mut(|traps| traps.held.remove(&flow)) {
        reader.wake();
    }
}

/// Removes the trap and its effects before a new run on this thread.
pub(super) fn clear() {
    TRAPS.set(Traps::default());
}

/// Looks for the pattern of the trap in a write. Only the first `count` of the `bytes` were written, and a match has to begin there.
pub(crate) fn inspect(flow: Flow, bytes: &[u8], count: usize) {
    TRAPS.with_borrow_mut(|traps| {
        let Some(trap) = &mut traps.armed else { return };
        let hosts = match flow.is_from_caller {
            true => (flow.caller.ip(), flow.callee.ip()),
            false => (flow.callee.ip(), flow.caller.ip()),
        };
        if hosts != (trap.sender, trap.receiver) {
            return;
        }
        let starts: Vec<usize> =
            (0..count).filter(|&start| bytes[start..].starts_with(&trap.pattern)).collect();
        let Some(&start) = starts.get(trap.passes) else {
            trap.passes -= starts.len();
            return;
        };
        traps.armed = None;
        traps.caught = Some(HeldConnection { flow, bytes: bytes[start..].to_vec() });
        traps.held.extend([(flow, None), (flow.reversed(), None)]);
    });
}

/// Is ready unless the bytes of a flow are hidden.
pub(crate) fn poll_released(flow: Flow, cx: &mut Context<'_>) -> Poll<()> {
    TRAPS.with_borrow_mut(|traps| match traps.held.get_mut(&flow) {
        Some(reader) => {
            *reader = Some(cx.waker().clone());
            Poll::Pending
        }
        None => Poll::Ready(()),
    })
}

/// Returns an error if the connection of a flow was reset.
pub(crate) fn check_open(flow: Flow) -> io::Result<()> {
    match TRAPS.with_borrow(|traps| traps.reset.contains(&flow)) {
        true => Err(io::ErrorKind::ConnectionReset.into()),
        false => Ok(()),
    }
}
