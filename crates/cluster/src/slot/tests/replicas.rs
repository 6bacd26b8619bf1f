//! Tests of a slot as a replica, and of its promotion.

use super::*;
use RecordAction::{Apply, Diverged, Duplicate, Skip};
use SlotEffect::{Deposed, DropData, Fence, StopLog, Wake};

/// Returns a replica that follows term 3.
fn replica() -> Slot {
    Slot::new(Epoch(3), SlotState::Replica { term: Epoch(3), is_attached: true })
}

fn version(term: Option<u64>, sequence: u64) -> SlotVersion {
    SlotVersion { term: term.map(Epoch), sequence }
}

fn assign(slot: &mut Slot, epoch: u64, role: Role) -> Vec<SlotEffect> {
    step(slot, SlotEvent::Config(assignment(epoch, role)))
}

/// Applies a decision that follows a failover.
fn fail_over(slot: &mut Slot, epoch: u64, role: Role, failover: u64) -> Vec<SlotEffect> {
    step(
        slot,
        SlotEvent::Config(Assignment { failover: Epoch(failover), ..assignment(epoch, role) }),
    )
}

#[test]
fn a_sealed_import_becomes_a_replica_that_follows_only_later_terms() {
    let mut slot = Slot::new(Epoch(3), SlotState::Importing { attempt: attempt(1), sealed: true });
    assert_eq!(assign(&mut slot, 4, Role::Replica), [Wake]);
    assert_eq!(slot.access(false), Access::NotOwner);
    assert_eq!(slot.check_record(Epoch(3), 7, 7), Skip, "the import has it");
    assert_eq!(slot.attach(Epoch(3), version(None, 7), 7), Skip);
    assert_eq!(slot.check_record(Epoch(4), 7, 7), Diverged, "not attached yet");
    assert_eq!(slot.attach(Epoch(4), version(None, 7), 7), Apply);
    assert_eq!(slot.check_record(Epoch(4), 7, 7), Apply);
}

#[test]
fn a_replica_applies_the_records_of_its_term_without_a_gap() {
    let mut slot = replica();
    assert_eq!(assign(&mut slot, 5, Role::Replica), [Wake], "a higher epoch does not end the term");
    assert_eq!(slot.check_record(Epoch(3), 7, 7), Apply);
    assert_eq!(slot.check_record(Epoch(3), 8, 7), Diverged);
    assert_eq!(slot.check_record(Epoch(3), 6, 7), Duplicate);
    assert_eq!(slot.check_record(Epoch(2), 7, 7), Skip);
}

#[test]
fn a_new_owner_attaches_only_replicas_with_its_own_version() {
    for other in [version(Some(3), 6), version(Some(3), 8), version(Some(2), 7)] {
        let mut slot = replica();
        assert_eq!(slot.attach(Epoch(4), other, 7), Diverged);
        assert_eq!(slot, replica());
    }
    let mut slot = replica();
    assert_eq!(slot.attach(Epoch(4), version(Some(3), 7), 7), Apply);
    assert_eq!(slot.check_record(Epoch(3), 7, 7), Skip, "from the former owner");
}

#[test]
fn a_removed_replica_drops_its_copy_and_skips_records() {
    let mut slot = replica();
    assert_eq!(assign(&mut slot, 4, Role::None), [DropData, Wake]);
    assert_eq!(slot.check_record(Epoch(3), 0, 0), Skip);
    assert_eq!(slot.attach(Epoch(4), version(None, 0), 0), Skip);
}

#[test]
fn a_replica_imports_only_from_a_source_that_knows_of_its_removal() {
    let import = |epoch| SlotEvent::StartImport { attempt: attempt(1), epoch: Epoch(epoch) };
    assert_eq!(step(&mut replica(), import(3)), [SlotEffect::Refuse]);
    assert_eq!(step(&mut replica(), import(4)), [DropData]);
}

#[test]
fn a_promoted_replica_serves_only_after_its_activation() {
    // At epoch 6 it has missed the decision of the failover itself.
    for epoch in [4, 6] {
        let mut slot = replica();
        assert_eq!(fail_over(&mut slot, epoch, Role::Owner, 4), [Fence, Wake]);
        assert_eq!(fail_over(&mut slot, 7, Role::Owner, 4), [Wake]);
        assert_eq!(slot.state(), &SlotState::Promoting { term: Some(Epoch(3)) });
        assert_eq!((slot.access(false), slot.access(true)), (Access::Wait, Access::Wait));
        assert_eq!(slot.check_record(Epoch(3), 7, 7), Apply);
        assert_eq!(slot.check_record(Epoch(3), 8, 7), Skip);
        assert_eq!(step(&mut slot, SlotEvent::Activate), [Wake]);
        assert_eq!(slot.check_record(Epoch(3), 7, 7), Skip);
        assert!(slot.may_write());
    }
    assert_eq!(step(&mut replica(), SlotEvent::Activate), [SlotEffect::Refuse]);
}

#[test]
fn the_target_of_a_switchover_serves_at_once() {
    let mut slot = replica();
    assert_eq!(step(&mut slot, config(4, true, Some(1))), [Wake]);
    assert!(slot.may_write());
}

#[test]
fn a_source_keeps_its_copy_as_a_replica_and_is_deposed_only_by_a_failover() {
    let doubt = || {
        Slot::new(Epoch(3), SlotState::InDoubt { attempt: attempt(1), target: Box::new(target()) })
    };
    let mut slot = doubt();
    assert_eq!(assign(&mut slot, 4, Role::Replica), [StopLog, Wake]);
    assert_eq!(slot.state(), &SlotState::Replica { term: Epoch(3), is_attached: false });
    assert_eq!(fail_over(&mut doubt(), 4, Role::None, 4), [StopLog, Deposed, DropData, Wake]);
    assert_eq!(fail_over(&mut owner(), 4, Role::None, 4), [Deposed, DropData, Wake]);
}

#[test]
fn a_replica_of_a_slot_that_has_become_empty_starts_over() {
    let mut slot = replica();
    let emptied = Assignment { began: Epoch(5), ..assignment(6, Role::Replica) };
    assert_eq!(step(&mut slot, SlotEvent::Config(emptied)), [DropData, Wake]);
    assert_eq!(slot.attach(Epoch(4), version(None, 0), 0), Skip);
    assert_eq!(slot.attach(Epoch(5), version(None, 0), 0), Apply);
}
