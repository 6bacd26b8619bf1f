//! The memory of simulated hosts. A host without a [`Machine`] has no limit and no fragmentation.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// The size of a host, and the holes between the allocations of its process, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Machine {
    /// The memory of the host.
    pub bytes: u64,
    /// The holes that a defragmentation closes.
    pub movable_bytes: u64,
    /// The holes that stay.
    pub lasting_bytes: u64,
}

thread_local! { static MACHINES: RefCell<BTreeMap<u32, Machine>> = RefCell::default(); }

/// Sets the memory of the host with this number.
pub fn set(number: u32, machine: Machine) {
    MACHINES.with_borrow_mut(|all| all.insert(number, machine));
}

/// Returns the memory of the host with this number.
pub fn of(number: u32) -> Option<Machine> {
    MACHINES.with_borrow(|all| all.get(&number).copied())
}

pub(crate) fn current() -> Option<Machine> {
    of(super::host())
}

pub(crate) fn defragment() {
    current().inspect(|it| set(super::host(), Machine { movable_bytes: 0, ..*it }));
}

pub(super) fn clear() {
    MACHINES.take();
}
