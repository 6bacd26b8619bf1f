//! Liveness: after the last fault the slot is served again, by one node, with all data that must not be lost.

use super::action::Action;
use super::control_link::HashedRc;
use super::explore::TransitionSystem;
use super::world::ModelCluster;
use crate::coordinator::{DurableState, StoreState};
use crate::slot::SlotState;

/// The largest number of actions until no work is pending.
const STEPS_MAX: usize = 1000;
/// The largest number of connection attempts before time has to pass.
const CONNECTS_MAX: usize = 8;
/// The largest number of rounds of pending work; a pause between two migrations takes up to 100 of them.
const ROUNDS_MAX: usize = 300;

impl ModelCluster {
    /// Continues without faults until no work is pending. Returns what is wrong if that state is never reached.
    pub(super) fn heal(mut self) -> Result<(), String> {
        self.budget.writes = 0;
        self.budget.faults = 0;
        for _ in 0..ROUNDS_MAX {
            self.run_until_idle()?;
            // The search itself finds violations on the way, with a shorter one.
            if self.is_healed() || self.fault().is_some() {
                return Ok(());
            }
            if self.restored && self.stored.store_state == StoreState::Stale {
                self.delete_store();
            }
            self.tick_all();
            self.wait();
        }
        let states: Vec<_> = self.nodes.iter().map(|node| node.slot.state().clone()).collect();
        Err(format!("I25: it never heals: {states:?}"))
    }

    /// Takes the operator's step that repairs a stale store.
    fn delete_store(&mut self) {
        self.name_node_crash();
        self.stored = HashedRc::new(DurableState::default());
        self.forget();
        self.name_node_start();
    }

    /// Does all pending work.
    fn run_until_idle(&mut self) -> Result<(), String> {
        let mut connects = 0;
        for _ in 0..STEPS_MAX {
            let is_due = |action: &Action| match action {
                Action::DeclareDead(_) => false,
                Action::Connect(_) => connects < CONNECTS_MAX,
                _ => true,
            };
            let Some(action) = self.actions().into_iter().find(is_due) else { return Ok(()) };
            connects += usize::from(matches!(action, Action::Connect(_)));
            *self = self.after(&action);
            if self.fault().is_some() {
                return Ok(());
            }
        }
        Err("I25: it never becomes idle".to_owned())
    }

    fn tick_all(&mut self) {
        for n in 0..self.nodes.len() {
            let attempts: Vec<_> =
                self.nodes[n].outgoing.iter().map(|outgoing| outgoing.batch.attempt()).collect();
            for attempt in attempts {
                self.step_migration(n, attempt, crate::migration::MigrationEvent::Tick);
            }
        }
    }

    fn is_healed(&self) -> bool {
        let record = &self.stored.slots[self.slot];
        let serves = |node: &super::data_node::ModelDataNode| {
            record.owner.as_ref() == Some(&node.me)
                && node.slot.state() == &SlotState::Owner
                && node.slot.epoch() == record.epoch
        };
        let owners = self.nodes.iter().filter(|node| serves(node)).count();
        let idle = self.nodes.iter().filter(|node| node.slot.state() == &SlotState::None).count();
        owners == 1 && owners + idle == self.nodes.len()
    }
}
