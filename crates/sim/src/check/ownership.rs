//! I1, I2, I3: one server for each epoch of a slot, one writer at a time, and epochs that never fall. R5: a new owner
//! continues the numbers of effects. Also records for I23 which node served each slot.

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_datanode::sim_hooks::ExecutedCommand;
use annulet_ring::{Epoch, Incarnation, NodeRef, Slot};

use super::Violations;
use crate::world::{SimCluster, host_name};

/// Periods with beginning and end.
type TimeRanges = Vec<(Duration, Option<Duration>)>;

/// A process under one incarnation. It gets another one when it was declared dead and starts over.
type Server = ((u32, u32), Incarnation);

#[derive(Debug, Default)]
pub(crate) struct OwnershipChecker {
    /// The server of each slot and epoch.
    served: BTreeMap<(Slot, Epoch), Server>,
    /// The highest number of an effect in each life of a slot and since each failover, as seen by commands. A failover
    /// drops the effects that have not reached the replica.
    sequences: BTreeMap<(Slot, Epoch, Epoch), u64>,
    /// The state of each process at the last check.
    seen: BTreeMap<(u32, u32), u64>,
    /// The highest epoch of each slot in each process.
    epochs: BTreeMap<((u32, u32), Slot), Epoch>,
    /// The periods in which each host served a slot; the last one may be open.
    shown: BTreeMap<(u32, Slot), TimeRanges>,
}

impl OwnershipChecker {
    /// Whether a host may have served a slot at some moment between two times.
    pub(crate) fn may_have_shown(
        &self,
        host: u32,
        slot: Slot,
        from: Duration,
        to: Duration,
    ) -> bool {
        let times = self.shown.get(&(host, slot));
        times
            .into_iter()
            .flatten()
            .any(|(begin, end)| *begin <= to && end.is_none_or(|end| end >= from))
    }

    fn note_shown(&mut self, host: u32, slot: Slot, is_shown: bool, now: Duration) {
        if !is_shown && !self.shown.contains_key(&(host, slot)) {
            return;
        }
        let times = self.shown.entry((host, slot)).or_default();
        match times.last_mut() {
            Some((_, end @ None)) if !is_shown => *end = Some(now),
            Some((_, None)) => {}
            _ if is_shown => times.push((now, None)),
            _ => {}
        }
    }

    /// Checks I1, R5 and R15 for a command that ran.
    pub(super) fn ran(
        &mut self,
        world: &SimCluster,
        ran: &ExecutedCommand,
        violations: &mut Violations,
    ) {
        let content = world.disk.content();
        let decided = content.decided.get(&ran.slot).and_then(|all| all.get(&ran.epoch));
        if decided.is_none_or(|decided| decided.owner.as_ref() != Some(&ran.node)) {
            violations.add(format!(
                "I1: at {:?} slot {} is served by {} at epoch {}, at which it belongs to {:?}",
                ran.at,
                ran.slot,
                ran.node,
                ran.epoch,
                decided.map(|decided| &decided.owner)
            ));
        }
        // An operator may forget a node that other nodes still reach, and a restored store knows nothing of the leases.
        let is_guarded =
            !content.was_replaced() && !world.forgotten.borrow().contains(&host_name(&ran.node));
        if is_guarded && ran.write && content.is_reset_after(ran.slot, ran.epoch) {
            violations.add(format!(
                "R15: at {:?} {} writes to slot {} at epoch {}, although the slot has started again elsewhere",
                ran.at, ran.node, ran.slot, ran.epoch
            ));
        }
        let server = (ran.process, ran.node.inc);
        let first = *self.served.entry((ran.slot, ran.epoch)).or_insert(server);
        if first != server {
            violations.add(format!(
                "I1: at {:?} slot {} is served at epoch {} by process {:?} ({}) and was by process {:?} ({})",
                ran.at, ran.slot, ran.epoch, server.0, server.1, first.0, first.1
            ));
        }
        if let Some(decided) = decided {
            let highest =
                self.sequences.entry((ran.slot, decided.life, decided.failover)).or_default();
            let (before, after) = ran.sequence;
            if before < *highest {
                violations.add(format!(
                    "R5: at {:?} {} runs a command on slot {} at epoch {} after effect {before}, and {highest} was there before",
                    ran.at, ran.node, ran.slot, ran.epoch
                ));
            }
            *highest = after.max(*highest);
        }
    }

    /// Checks I2 and I3 when a node has begun or ceased to serve a slot.
    pub(super) fn observe(
        &mut self,
        world: &SimCluster,
        now: Duration,
        violations: &mut Violations,
    ) {
        let processes = world.processes.borrow();
        let running = processes.iter().filter_map(|(&host, process)| {
            let inspector = process.inspector.as_ref()?;
            Some(((host, process.boot), inspector, inspector.changes()?, inspector.me()?))
        });
        let running: Vec<_> = running.collect();
        let same =
            running.iter().all(|(process, _, changes, _)| self.seen.get(process) == Some(changes));
        if same {
            return;
        }
        let mut writers: BTreeMap<Slot, (NodeRef, Epoch)> = BTreeMap::new();
        let mut content = world.disk.content();
        for (process, inspector, changes, me) in &running {
            self.seen.insert(*process, *changes);
            inspector.slots(|slot, role, _| {
                self.note_shown(process.0, slot, role.serves(), now);
                let highest = self.epochs.entry((*process, slot)).or_default();
                if role.epoch() < *highest {
                    violations.add(format!("I3: at {now:?} {me} goes back to epoch {} of slot {slot} from {highest}", role.epoch()));
                }
                if role.epoch() > *highest {
                    *highest = role.epoch();
                    content.note_heard(process.0, slot, role.epoch());
                }
                if !role.may_write() || content.is_left_behind(me, slot, role.epoch()) {
                    return;
                }
                if let Some((other, epoch)) = writers.insert(slot, (me.clone(), role.epoch())) {
                    violations.add(format!(
                        "I2: at {now:?} slot {slot} is written by {other} (epoch {epoch}) and by {me} (epoch {})",
                        role.epoch()
                    ));
                }
            });
        }
    }
}
