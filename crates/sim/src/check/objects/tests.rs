//! Each check accepts a good history and rejects a bad one.

use super::*;
use crate::object::{Atomicity, ListEnd, ObjectHistory, ObjectKind, ObjectState};

const POP: Command = Command::BlockingPop;

/// A history of one object. Every event takes a millisecond.
struct Story {
    object: Object,
    history: ObjectHistory,
    now: Duration,
}

impl Story {
    fn new(kind: ObjectKind) -> Self {
        let object = Object { kind, database: 0, number: 0 };
        Self { object, history: ObjectHistory::default(), now: Duration::ZERO }
    }

    fn invoke(&mut self, commands: &[Command]) -> usize {
        self.now += Duration::from_millis(1);
        self.history.invoke(self.object, commands, self.now)
    }

    fn end(&mut self, id: usize, reply: RawReply) -> &mut Self {
        self.now += Duration::from_millis(1);
        self.history.end(id, reply, self.now);
        self
    }

    fn call(&mut self, command: Command, reply: RawReply) -> &mut Self {
        let id = self.invoke(&[command]);
        self.end(id, reply)
    }

    fn is_linearizable(&self) -> bool {
        check_linearizable(&self.history.operations, None).is_ok()
    }
}

fn ok() -> RawReply {
    RawReply::Simple("OK".to_owned())
}

fn error(text: &str) -> RawReply {
    RawReply::Error(text.to_owned())
}

fn bulk(text: &str) -> RawReply {
    RawReply::Bulk(text.into())
}

fn array(texts: &[&str]) -> RawReply {
    RawReply::Array(texts.iter().copied().map(bulk).collect())
}

fn push(value: i64) -> Command {
    Command::Push { end: ListEnd::Right, value }
}

fn popped(element: &str) -> RawReply {
    array(&["{Queue:0}", element])
}

#[test]
fn a_write_of_any_type_is_neither_lost_nor_run_twice_nor_run_when_refused() {
    let writes = [
        (ObjectKind::Register, Command::Set { value: 1 }),
        (ObjectKind::Lock, Command::Lock { holder: 1 }),
        (ObjectKind::Hash, Command::HashIncrement { field: 0 }),
        (ObjectKind::Set, Command::SetAdd { member: 0 }),
        (ObjectKind::SortedSet, Command::SortedIncrement { member: 0 }),
        (ObjectKind::List, push(1)),
        (ObjectKind::Stream, Command::StreamAdd { value: 1 }),
        (ObjectKind::Bank, Command::Transfer { from: 0, to: 1, amount: 5, by: Atomicity::Script }),
    ];
    for (kind, write) in writes {
        let read = Command::read(kind);
        let mut state = ObjectState::default();
        let [never, acknowledged, once, _, twice] =
            [read, write, read, write, read].map(|command| state.apply(command, ""));
        let accepts = |reply: &RawReply, found: &RawReply| {
            Story::new(kind).call(write, reply.clone()).call(read, found.clone()).is_linearizable()
        };
        let unknown = error("INDETERMINATE gone");
        let refused = error("TRYAGAIN moving");
        assert!(accepts(&acknowledged, &once) && !accepts(&acknowledged, &never), "{kind:?}");
        assert!(accepts(&refused, &never) && !accepts(&refused, &once), "{kind:?}");
        assert!(accepts(&unknown, &never) && accepts(&unknown, &once), "{kind:?}");
        assert_eq!(accepts(&unknown, &twice), twice == once, "{kind:?}");
        assert!(!accepts(&error("ERR unexpected"), &never), "{kind:?}");
    }
}

#[test]
fn a_read_may_miss_a_concurrent_write_until_another_read_has_seen_it() {
    let mut story = Story::new(ObjectKind::Register);
    let write = story.invoke(&[Command::Set { value: 1 }]);
    story.call(Command::Get, RawReply::Null).call(Command::Get, bulk("1"));
    assert!(story.is_linearizable());
    assert!(!story.call(Command::Get, RawReply::Null).end(write, ok()).is_linearizable());
}

#[test]
fn a_read_does_not_see_the_write_behind_it_in_its_pipeline() {
    for write_reply in [ok(), error("INDETERMINATE gone")] {
        for (found, is_good) in [(RawReply::Null, true), (bulk("1"), false)] {
            let mut story = Story::new(ObjectKind::Register);
            let read = story.invoke(&[Command::Get, Command::Set { value: 1 }]);
            story.end(read, found).end(read + 1, write_reply.clone());
            assert_eq!(story.is_linearizable(), is_good);
        }
    }
}

#[test]
fn a_write_with_an_unknown_outcome_may_run_late_but_not_early() {
    let mut story = Story::new(ObjectKind::Register);
    story.invoke(&[Command::Set { value: 1 }]);
    story.call(Command::Set { value: 2 }, ok()).call(Command::Get, bulk("1"));
    assert!(story.is_linearizable());
    story.call(Command::Get, bulk("3")).invoke(&[Command::Set { value: 3 }]);
    assert!(!story.is_linearizable());
}

#[test]
fn a_pipeline_whose_replies_are_lost_is_found_among_many_other_unknown_writes() {
    let story_of = |unknown_transfers: i64, balances: [&str; 3]| {
        let mut story = Story::new(ObjectKind::Spread);
        for amount in (1..=unknown_transfers).map(|it| 1000 * it * it) {
            story.invoke(&[Command::Transfer {
                from: 0,
                to: 1,
                amount,
                by: Atomicity::Transaction,
            }]);
        }
        story.invoke(&[0, 1, 2].map(|member| Command::IncrementOne { member }).repeat(4));
        story.call(Command::GetAll, array(&balances)).is_linearizable()
    };
    assert!(story_of(30, ["4", "4", "4"]));
    assert!(!story_of(1, ["5", "5", "5"]));
}

#[test]
fn a_lock_has_one_holder() {
    let mut story = Story::new(ObjectKind::Lock);
    story
        .call(Command::Lock { holder: 1 }, ok())
        .call(Command::Lock { holder: 2 }, RawReply::Null)
        .call(Command::Unlock { holder: 1 }, RawReply::Integer(1))
        .call(Command::Lock { holder: 2 }, ok());
    assert!(story.is_linearizable());
    assert!(!story.call(Command::Lock { holder: 3 }, ok()).is_linearizable());
}

#[test]
fn a_pop_with_an_unknown_outcome_accounts_for_one_missing_element() {
    for unknown_pops in 0..3 {
        let mut story = Story::new(ObjectKind::Queue);
        story.invoke(&vec![POP; unknown_pops]);
        story.call(push(1), RawReply::Integer(1)).call(push(2), RawReply::Integer(2));
        story.call(Command::ListRead, array(&[]));
        assert_eq!(story.is_linearizable(), unknown_pops == 2);
    }
}

#[test]
fn an_element_is_delivered_once_and_only_if_it_was_pushed() {
    let mut story = Story::new(ObjectKind::Queue);
    let waiter = story.invoke(&[POP]);
    story.call(push(1), RawReply::Integer(1)).end(waiter, popped("1"));
    assert!(story.is_linearizable() && check_deliveries(&story.history.operations).is_ok());
    story.call(POP, popped("1"));
    assert!(!story.is_linearizable() && check_deliveries(&story.history.operations).is_err());

    let mut story = Story::new(ObjectKind::Queue);
    story.call(push(1), error("CLUSTERDOWN no owner")).call(POP, popped("1"));
    assert!(check_deliveries(&story.history.operations).is_err());
}

#[test]
fn a_transfer_is_never_half_applied() {
    let read = Command::read(ObjectKind::Bank);
    let mut story = Story::new(ObjectKind::Bank);
    story.invoke(&[Command::Transfer { from: 0, to: 1, amount: 5, by: Atomicity::Transaction }]);
    story.call(read, RawReply::Array(vec![bulk("-5"), bulk("5"), RawReply::Null]));
    assert!(story.is_linearizable() && check_balances(&story.history.operations).is_ok());
    story.call(read, RawReply::Array(vec![bulk("-5"), RawReply::Null, RawReply::Null]));
    assert!(!story.is_linearizable() && check_balances(&story.history.operations).is_err());
}

#[test]
fn an_excuse_covers_only_what_ends_after_the_loss() {
    let mut story = Story::new(ObjectKind::Register);
    let before_read = story.call(Command::Set { value: 1 }, ok()).now;
    let after_read = story.call(Command::Get, RawReply::Null).now + Duration::from_millis(1);
    assert!(check_linearizable(&story.history.operations, Some(before_read)).is_ok());
    assert!(check_linearizable(&story.history.operations, Some(after_read)).is_err());
}
