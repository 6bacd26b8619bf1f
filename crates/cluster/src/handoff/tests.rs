//! Tests of single batches as sequences of events.

use annulet_ring::{Generation, Incarnation, NodeId};

use super::*;

const MIB: u64 = 1024 * 1024;

fn target(inc: u128) -> NodeRef {
    NodeRef { id: NodeId::new("b").expect("a valid id"), inc: Incarnation(inc) }
}

fn attempt(number: u64) -> Attempt {
    Attempt { generation: Generation(1), number }
}

/// A batch and its time.
struct Story {
    now_ms: u64,
    batch: Batch,
}

impl Story {
    fn new() -> Self {
        let mut effects = Vec::new();
        let batch = Batch::new(attempt(7), target(2), 1000, &mut effects);
        assert_eq!(effects, [MoveEffect::Connect]);
        Self { now_ms: 1000, batch }
    }

    fn step(&mut self, event: MoveEvent) -> Vec<MoveEffect> {
        let mut effects = Vec::new();
        self.batch.step(self.now_ms, event, &mut effects);
        effects
    }

    /// Advances the time to the batch's next tick.
    fn tick(&mut self) -> Vec<MoveEffect> {
        self.now_ms = self.batch.wake_ms().expect("it waits for something");
        self.step(MoveEvent::Tick)
    }

    /// Creates a batch that has sent all entries once.
    fn copied() -> Self {
        let mut story = Self::new();
        assert_eq!(story.step(MoveEvent::Learning), [MoveEffect::Copy]);
        assert_eq!(story.step(MoveEvent::Copied), [MoveEffect::SendChanges { mark: 1 }]);
        story
    }

    fn frozen() -> Self {
        let mut story = Self::copied();
        assert_eq!(story.step(marked(1, 0, 0)), [MoveEffect::Admit]);
        assert_eq!(story.step(MoveEvent::Admitted), [MoveEffect::Freeze]);
        assert_eq!(story.step(MoveEvent::Finished { digest: 9 }), []);
        story
    }

    fn in_doubt() -> Self {
        let mut story = Self::frozen();
        assert_eq!(story.step(ready(7, 2, 9)), [MoveEffect::Ask]);
        assert_eq!(story.step(MoveEvent::Asked { all: true }), [MoveEffect::Commit]);
        story
    }

    fn assert_given_up(&self, effects: &[MoveEffect], why: &str) {
        match effects {
            [MoveEffect::GiveUp { reason, .. }] => assert!(reason.contains(why), "{reason}"),
            other => panic!("{other:?}"),
        }
        assert_eq!(self.batch.phase(), &Phase::Over);
        assert_eq!(self.batch.wake_ms(), None);
    }
}

fn marked(mark: u64, sent_bytes: u64, left_bytes: u64) -> MoveEvent {
    MoveEvent::Marked { mark, sent_bytes, left_bytes }
}

fn ready(number: u64, inc: u128, digest: u64) -> MoveEvent {
    MoveEvent::Ready(Promise { attempt: attempt(number), target: target(inc), digest })
}

fn failed(reason: &str) -> MoveEvent {
    MoveEvent::Failed { reason: reason.to_owned(), cause: Cause::Trouble }
}

#[test]
fn a_batch_is_copied_frozen_and_committed() {
    let mut story = Story::in_doubt();
    assert_eq!(
        story.step(MoveEvent::Settled { committed: true }),
        [MoveEffect::End { committed: true }]
    );
    assert_eq!(story.batch.wake_ms(), None);
}

#[test]
fn changes_are_sent_round_by_round_until_little_is_left() {
    let mut story = Story::copied();
    story.now_ms += 100;
    assert_eq!(story.step(marked(1, 8 * MIB, 2 * MIB)), [MoveEffect::SendChanges { mark: 2 }]);
    assert_eq!(story.step(marked(1, 0, 0)), [], "an old mark says nothing");
    story.now_ms += 25;
    assert_eq!(story.step(marked(2, 2 * MIB, LAG_BYTES_MAX)), [MoveEffect::Admit]);
}

#[test]
fn a_fast_stream_may_have_more_left_than_a_slow_one() {
    let mut story = Story::copied();
    story.now_ms += 20;
    // 8 MiB in 20 ms: 2 MiB are 5 ms, and a byte more is more.
    assert_eq!(story.step(marked(1, 8 * MIB, 2 * MIB + 1)), [MoveEffect::SendChanges { mark: 2 }]);
    story.now_ms += 20;
    assert_eq!(story.step(marked(2, 8 * MIB, 2 * MIB)), [MoveEffect::Admit]);
}

#[test]
fn a_batch_that_waits_for_its_turn_stays_near() {
    let mut story = Story::copied();
    assert_eq!(story.step(marked(1, 0, 0)), [MoveEffect::Admit]);
    for mark in 2..5 {
        assert_eq!(story.tick(), [MoveEffect::SendChanges { mark }]);
        assert_eq!(story.step(marked(mark, 10, 10)), []);
    }
    story.now_ms += LAG_MS_MAX + 1;
    assert_eq!(
        story.step(MoveEvent::Admitted),
        [MoveEffect::SendChanges { mark: 5 }],
        "it was near then"
    );
    assert_eq!(story.step(marked(5, 10, 10)), [MoveEffect::Freeze]);
}

#[test]
fn a_batch_that_is_not_near_in_its_turn_gives_it_to_the_next_one() {
    let mut story = Story::copied();
    assert_eq!(story.step(marked(1, 0, 0)), [MoveEffect::Admit]);
    assert_eq!(story.tick(), [MoveEffect::SendChanges { mark: 2 }]);
    assert_eq!(story.step(MoveEvent::Admitted), []);
    story.now_ms += 100;
    let far = story.step(marked(2, 8 * MIB, 2 * MIB));
    assert_eq!(far, [MoveEffect::Withdraw, MoveEffect::SendChanges { mark: 3 }]);
    assert_eq!(story.step(marked(3, 10, 10)), [MoveEffect::Admit]);
    assert_eq!(story.step(MoveEvent::Admitted), [MoveEffect::Freeze]);
}

#[test]
fn a_batch_that_is_not_near_any_more_leaves_the_line() {
    let mut story = Story::copied();
    assert_eq!(story.step(marked(1, 0, 0)), [MoveEffect::Admit]);
    assert_eq!(story.tick(), [MoveEffect::SendChanges { mark: 2 }]);
    story.now_ms += 100;
    let far = story.step(marked(2, 8 * MIB, 2 * MIB));
    assert_eq!(far, [MoveEffect::Withdraw, MoveEffect::SendChanges { mark: 3 }]);
    assert_eq!(story.step(MoveEvent::Admitted), [], "too late");
    assert_eq!(story.step(marked(3, 10, 10)), [MoveEffect::Admit]);
}

#[test]
fn a_target_that_stands_still_costs_a_batch_its_turn_and_then_its_life() {
    let mut story = Story::copied();
    assert_eq!(story.step(marked(1, 0, 0)), [MoveEffect::Admit]);
    assert_eq!(story.tick(), [MoveEffect::SendChanges { mark: 2 }]);
    let granted_ms = story.now_ms;
    assert_eq!(story.step(MoveEvent::Admitted), []);
    story.now_ms += FREEZE_MS_MAX / 2;
    assert_eq!(story.step(MoveEvent::Progress), [], "what trickles in keeps no turn");
    assert_eq!(story.tick(), [MoveEffect::Withdraw]);
    assert_eq!(story.now_ms, granted_ms + FREEZE_MS_MAX);
    let effects = story.tick();
    assert_eq!(story.now_ms, granted_ms + FREEZE_MS_MAX + STALL_MS_MAX);
    story.assert_given_up(&effects, "took nothing");
}

#[test]
fn nothing_freezes_before_it_is_near_however_long_it_takes() {
    let mut story = Story::copied();
    let end_ms = story.now_ms + CATCH_UP_MS_MAX;
    let mut mark = 1;
    while story.now_ms + 100 < end_ms {
        story.now_ms += 100;
        assert_eq!(
            story.step(marked(mark, MIB, MIB)),
            [MoveEffect::SendChanges { mark: mark + 1 }],
            "as much is left as was sent"
        );
        mark += 1;
    }
    let effects = story.tick();
    assert_eq!(story.now_ms, end_ms);
    story.assert_given_up(&effects, "did not come near");
}

#[test]
fn a_target_that_stands_still_is_given_up_in_time() {
    let mut connecting = Story::new();
    let effects = connecting.tick();
    assert_eq!(connecting.now_ms, 1000 + LEARN_MS_MAX);
    connecting.assert_given_up(&effects, "did not answer");

    let mut copying = Story::new();
    copying.step(MoveEvent::Learning);
    copying.now_ms += STALL_MS_MAX - 1;
    assert_eq!(copying.step(MoveEvent::Progress), [], "it took something");
    let effects = copying.tick();
    assert_eq!(copying.now_ms, 1000 + 2 * STALL_MS_MAX - 1);
    copying.assert_given_up(&effects, "took nothing");

    let mut catching_up = Story::copied();
    let effects = catching_up.tick();
    assert_eq!(catching_up.now_ms, 1000 + STALL_MS_MAX);
    catching_up.assert_given_up(&effects, "took nothing");

    let mut frozen = Story::frozen();
    let effects = frozen.tick();
    assert_eq!(frozen.now_ms, 1000 + FREEZE_MS_MAX);
    frozen.assert_given_up(&effects, "not ready within 500 ms");
}

#[test]
fn a_promise_for_anything_but_what_was_sent_is_not_believed() {
    for wrong in [ready(6, 2, 9), ready(7, 3, 9), ready(7, 2, 8)] {
        let mut story = Story::frozen();
        let effects = story.step(wrong);
        story.assert_given_up(&effects, "promised");
    }
    let mut early = Story::copied();
    assert_eq!(early.step(ready(7, 2, 9)), [], "nothing is frozen");
    early.step(marked(1, 0, 0));
    early.step(MoveEvent::Admitted);
    let effects = early.step(ready(7, 2, 9));
    early.assert_given_up(&effects, "before it had everything");
}

#[test]
fn trouble_ends_a_batch_until_it_is_in_doubt_and_not_after() {
    let full = MoveEvent::Failed { reason: "full".to_owned(), cause: Cause::TargetFull };
    for mut story in [Story::new(), Story::copied(), Story::frozen()] {
        assert_eq!(
            story.step(full.clone()),
            [MoveEffect::GiveUp { reason: "full".to_owned(), cause: Cause::TargetFull }]
        );
        assert_eq!(story.step(failed("again")), []);
    }
    let mut story = Story::in_doubt();
    assert_eq!(story.step(failed("the connection broke")), []);
    assert_eq!(story.batch.phase(), &Phase::InDoubt);
}

#[test]
fn doubt_is_asked_about_until_it_ends() {
    let mut story = Story::in_doubt();
    for _ in 0..100 {
        assert_eq!(story.tick(), [MoveEffect::Query]);
    }
    assert_eq!(story.now_ms, 1000 + 100 * QUERY_INTERVAL_MS);
    assert_eq!(
        story.step(MoveEvent::Settled { committed: false }),
        [MoveEffect::End { committed: false }]
    );
}

#[test]
fn a_batch_that_was_decided_about_in_part_is_not_committed() {
    let mut story = Story::frozen();
    story.step(ready(7, 2, 9));
    assert_eq!(story.step(MoveEvent::Asked { all: false }), [MoveEffect::Query]);
    assert_eq!(story.batch.phase(), &Phase::InDoubt);
}
