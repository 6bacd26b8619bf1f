//! Tests of single batches as sequences of events.

use annulet_ring::{Generation, Incarnation, NodeId};

use super::*;

const MIB: u64 = 1024 * 1024;

fn target(inc: u128) -> NodeRef {
    NodeRef { id: NodeId::new("b").expect("a valid id"), inc: Incarnation(inc) }
}

fn attempt(number: u64) -> AttemptId {
    AttemptId { generation: Generation(1), number }
}

/// A batch and its time.
struct Fixture {
    now_ms: u64,
    batch: MigrationSource,
}

impl Fixture {
    fn new() -> Self {
        let mut effects = Vec::new();
        let batch = MigrationSource::new(attempt(7), target(2), 1000, &mut effects);
        assert_eq!(effects, [MigrationEffect::Connect]);
        Self { now_ms: 1000, batch }
    }

    fn step(&mut self, event: MigrationEvent) -> Vec<MigrationEffect> {
        let mut effects = Vec::new();
        self.batch.step(self.now_ms, event, &mut effects);
        effects
    }

    /// Advances the time to the batch's next tick.
    fn tick(&mut self) -> Vec<MigrationEffect> {
        self.now_ms = self.batch.wake_ms().expect("it waits for something");
        self.step(MigrationEvent::Tick)
    }

    /// Creates a batch that has sent all entries once.
    fn copied() -> Self {
        let mut fixture = Self::new();
        assert_eq!(fixture.step(MigrationEvent::Accepted), [MigrationEffect::Export]);
        assert_eq!(
            fixture.step(MigrationEvent::Exported),
            [MigrationEffect::SendChanges { mark: 1 }]
        );
        fixture
    }

    fn frozen() -> Self {
        let mut fixture = Self::copied();
        assert_eq!(fixture.step(marked(1, 0, 0)), [MigrationEffect::Admit]);
        assert_eq!(fixture.step(MigrationEvent::Admitted), [MigrationEffect::Freeze]);
        assert_eq!(fixture.step(MigrationEvent::Finished { digest: 9 }), []);
        fixture
    }

    fn in_doubt() -> Self {
        let mut fixture = Self::frozen();
        assert_eq!(fixture.step(ready(7, 2, 9)), [MigrationEffect::PrepareCommit]);
        assert_eq!(fixture.step(MigrationEvent::Prepared { all: true }), [MigrationEffect::Commit]);
        fixture
    }

    fn assert_aborted(&self, effects: &[MigrationEffect], why: &str) {
        match effects {
            [MigrationEffect::Abort { reason, .. }] => assert!(reason.contains(why), "{reason}"),
            other => panic!("{other:?}"),
        }
        assert_eq!(self.batch.phase(), &MigrationPhase::Done);
        assert_eq!(self.batch.wake_ms(), None);
    }
}

fn marked(mark: u64, sent_bytes: u64, left_bytes: u64) -> MigrationEvent {
    MigrationEvent::Marked { mark, sent_bytes, left_bytes }
}

fn ready(number: u64, inc: u128, digest: u64) -> MigrationEvent {
    MigrationEvent::Ready(ImportReceipt { attempt: attempt(number), target: target(inc), digest })
}

fn failed(reason: &str) -> MigrationEvent {
    MigrationEvent::Failed { reason: reason.to_owned(), cause: AbortCause::Other }
}

#[test]
fn a_batch_is_copied_frozen_and_committed() {
    let mut fixture = Fixture::in_doubt();
    assert_eq!(
        fixture.step(MigrationEvent::Decided { committed: true }),
        [MigrationEffect::End { committed: true }]
    );
    assert_eq!(fixture.batch.wake_ms(), None);
}

#[test]
fn changes_are_sent_round_by_round_until_little_is_left() {
    let mut fixture = Fixture::copied();
    fixture.now_ms += 100;
    assert_eq!(
        fixture.step(marked(1, 8 * MIB, 2 * MIB)),
        [MigrationEffect::SendChanges { mark: 2 }]
    );
    assert_eq!(fixture.step(marked(1, 0, 0)), [], "an old mark says nothing");
    fixture.now_ms += 25;
    assert_eq!(fixture.step(marked(2, 2 * MIB, LAG_BYTES_MAX)), [MigrationEffect::Admit]);
}

#[test]
fn a_fast_stream_may_have_more_left_than_a_slow_one() {
    let mut fixture = Fixture::copied();
    fixture.now_ms += 20;
    // 8 MiB in 20 ms: 2 MiB are 5 ms, and a byte more is more.
    assert_eq!(
        fixture.step(marked(1, 8 * MIB, 2 * MIB + 1)),
        [MigrationEffect::SendChanges { mark: 2 }]
    );
    fixture.now_ms += 20;
    assert_eq!(fixture.step(marked(2, 8 * MIB, 2 * MIB)), [MigrationEffect::Admit]);
}

#[test]
fn a_batch_that_waits_for_its_turn_stays_near() {
    let mut fixture = Fixture::copied();
    assert_eq!(fixture.step(marked(1, 0, 0)), [MigrationEffect::Admit]);
    for mark in 2..5 {
        assert_eq!(fixture.tick(), [MigrationEffect::SendChanges { mark }]);
        assert_eq!(fixture.step(marked(mark, 10, 10)), []);
    }
    fixture.now_ms += LAG_MS_MAX + 1;
    assert_eq!(
        fixture.step(MigrationEvent::Admitted),
        [MigrationEffect::SendChanges { mark: 5 }],
        "it was near then"
    );
    assert_eq!(fixture.step(marked(5, 10, 10)), [MigrationEffect::Freeze]);
}

#[test]
fn a_batch_that_is_not_near_in_its_turn_gives_it_to_the_next_one() {
    let mut fixture = Fixture::copied();
    assert_eq!(fixture.step(marked(1, 0, 0)), [MigrationEffect::Admit]);
    assert_eq!(fixture.tick(), [MigrationEffect::SendChanges { mark: 2 }]);
    assert_eq!(fixture.step(MigrationEvent::Admitted), []);
    fixture.now_ms += 100;
    let far = fixture.step(marked(2, 8 * MIB, 2 * MIB));
    assert_eq!(far, [MigrationEffect::Withdraw, MigrationEffect::SendChanges { mark: 3 }]);
    assert_eq!(fixture.step(marked(3, 10, 10)), [MigrationEffect::Admit]);
    assert_eq!(fixture.step(MigrationEvent::Admitted), [MigrationEffect::Freeze]);
}

#[test]
fn a_batch_that_is_not_near_any_more_leaves_the_line() {
    let mut fixture = Fixture::copied();
    assert_eq!(fixture.step(marked(1, 0, 0)), [MigrationEffect::Admit]);
    assert_eq!(fixture.tick(), [MigrationEffect::SendChanges { mark: 2 }]);
    fixture.now_ms += 100;
    let far = fixture.step(marked(2, 8 * MIB, 2 * MIB));
    assert_eq!(far, [MigrationEffect::Withdraw, MigrationEffect::SendChanges { mark: 3 }]);
    assert_eq!(fixture.step(MigrationEvent::Admitted), [], "too late");
    assert_eq!(fixture.step(marked(3, 10, 10)), [MigrationEffect::Admit]);
}

#[test]
fn a_target_that_stands_still_costs_a_batch_its_turn_and_then_its_life() {
    let mut fixture = Fixture::copied();
    assert_eq!(fixture.step(marked(1, 0, 0)), [MigrationEffect::Admit]);
    assert_eq!(fixture.tick(), [MigrationEffect::SendChanges { mark: 2 }]);
    let granted_ms = fixture.now_ms;
    assert_eq!(fixture.step(MigrationEvent::Admitted), []);
    fixture.now_ms += FREEZE_MS_MAX / 2;
    assert_eq!(fixture.step(MigrationEvent::Progress), [], "what trickles in keeps no turn");
    assert_eq!(fixture.tick(), [MigrationEffect::Withdraw]);
    assert_eq!(fixture.now_ms, granted_ms + FREEZE_MS_MAX);
    let effects = fixture.tick();
    assert_eq!(fixture.now_ms, granted_ms + FREEZE_MS_MAX + STALL_MS_MAX);
    fixture.assert_aborted(&effects, "made no progress");
}

#[test]
fn nothing_freezes_before_it_is_near_however_long_it_takes() {
    let mut fixture = Fixture::copied();
    let end_ms = fixture.now_ms + CATCH_UP_MS_MAX;
    let mut mark = 1;
    while fixture.now_ms + 100 < end_ms {
        fixture.now_ms += 100;
        assert_eq!(
            fixture.step(marked(mark, MIB, MIB)),
            [MigrationEffect::SendChanges { mark: mark + 1 }],
            "as much is left as was sent"
        );
        mark += 1;
    }
    let effects = fixture.tick();
    assert_eq!(fixture.now_ms, end_ms);
    fixture.assert_aborted(&effects, "did not catch up");
}

#[test]
fn a_target_that_stands_still_times_out() {
    let mut connecting = Fixture::new();
    let effects = connecting.tick();
    assert_eq!(connecting.now_ms, 1000 + ACCEPT_MS_MAX);
    connecting.assert_aborted(&effects, "did not answer");

    let mut copying = Fixture::new();
    copying.step(MigrationEvent::Accepted);
    copying.now_ms += STALL_MS_MAX - 1;
    assert_eq!(copying.step(MigrationEvent::Progress), [], "it took something");
    let effects = copying.tick();
    assert_eq!(copying.now_ms, 1000 + 2 * STALL_MS_MAX - 1);
    copying.assert_aborted(&effects, "made no progress");

    let mut catching_up = Fixture::copied();
    let effects = catching_up.tick();
    assert_eq!(catching_up.now_ms, 1000 + STALL_MS_MAX);
    catching_up.assert_aborted(&effects, "made no progress");

    let mut frozen = Fixture::frozen();
    let effects = frozen.tick();
    assert_eq!(frozen.now_ms, 1000 + FREEZE_MS_MAX);
    frozen.assert_aborted(&effects, "not ready within 500 ms");
}

#[test]
fn a_promise_for_anything_but_what_was_sent_is_not_believed() {
    for wrong in [ready(6, 2, 9), ready(7, 3, 9), ready(7, 2, 8)] {
        let mut fixture = Fixture::frozen();
        let effects = fixture.step(wrong);
        fixture.assert_aborted(&effects, "acknowledged");
    }
    let mut early = Fixture::copied();
    assert_eq!(early.step(ready(7, 2, 9)), [], "nothing is frozen");
    early.step(marked(1, 0, 0));
    early.step(MigrationEvent::Admitted);
    let effects = early.step(ready(7, 2, 9));
    early.assert_aborted(&effects, "before the end of");
}

#[test]
fn trouble_ends_a_batch_until_it_is_in_doubt_and_not_after() {
    let full = MigrationEvent::Failed { reason: "full".to_owned(), cause: AbortCause::TargetFull };
    for mut fixture in [Fixture::new(), Fixture::copied(), Fixture::frozen()] {
        assert_eq!(
            fixture.step(full.clone()),
            [MigrationEffect::Abort { reason: "full".to_owned(), cause: AbortCause::TargetFull }]
        );
        assert_eq!(fixture.step(failed("again")), []);
    }
    let mut fixture = Fixture::in_doubt();
    assert_eq!(fixture.step(failed("the connection broke")), []);
    assert_eq!(fixture.batch.phase(), &MigrationPhase::InDoubt);
}

#[test]
fn doubt_is_asked_about_until_it_ends() {
    let mut fixture = Fixture::in_doubt();
    for _ in 0..100 {
        assert_eq!(fixture.tick(), [MigrationEffect::Query]);
    }
    assert_eq!(fixture.now_ms, 1000 + 100 * QUERY_INTERVAL_MS);
    assert_eq!(
        fixture.step(MigrationEvent::Decided { committed: false }),
        [MigrationEffect::End { committed: false }]
    );
}

#[test]
fn a_batch_that_was_decided_about_in_part_is_not_committed() {
    let mut fixture = Fixture::frozen();
    fixture.step(ready(7, 2, 9));
    assert_eq!(fixture.step(MigrationEvent::Prepared { all: false }), [MigrationEffect::Query]);
    assert_eq!(fixture.batch.phase(), &MigrationPhase::InDoubt);
}
