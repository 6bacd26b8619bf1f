//! A model of a stream made of maps, and random changes of it.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use super::super::*;
use super::time;
use crate::primitives::UnixMillis;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// An edit that owns its arguments.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Add(StreamId, Pairs),
    /// Appends this many small entries at once.
    AddMany(u64),
    Remove(Vec<StreamId>),
    Trim(StreamId),
    TrimToLength(u64),
    SetCounters(u64),
    SetGroup(u8, StreamId, Option<u64>),
    RemoveGroup(u8),
    SetConsumer(u8, u8, u64, Option<u64>),
    RemoveConsumer(u8, u8),
    Deliver(u8, u8, Vec<(StreamId, u64, u64)>),
    Acknowledge(u8, Vec<StreamId>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    entries: BTreeMap<StreamId, Pairs>,
    last_id: StreamId,
    added: u64,
    max_deleted: StreamId,
    groups: BTreeMap<Vec<u8>, Group>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Group {
    last_id: StreamId,
    read: Option<u64>,
    /// When each consumer last sent a command, and last received entries.
    consumers: BTreeMap<Vec<u8>, (u64, Option<u64>)>,
    /// Consumer, time and count of each delivery.
    pending: BTreeMap<StreamId, (Vec<u8>, u64, u64)>,
}

/// Ids from a small range, so that they often repeat.
pub(super) fn id() -> impl Strategy<Value = StreamId> {
    let usual = (0..40_u64, 0..4_u64).prop_map(|(ms, seq)| StreamId::new(ms, seq));
    prop_oneof![20 => usual, 1 => Just(StreamId::MIN), 1 => Just(StreamId::MAX)]
}

fn pairs() -> impl Strategy<Value = Pairs> {
    let name = prop_oneof![Just(b"name".to_vec()), Just(b"x".to_vec()), vec(any::<u8>(), 0..3)];
    let size = prop_oneof![30 => 0..20_usize, 2 => 100..2000_usize, 1 => 4000..6000_usize];
    let value = (any::<u8>(), size).prop_map(|(byte, size)| vec![byte; size]);
    let usual = (any::<u8>(), any::<u8>())
        .prop_map(|(a, b)| vec![(b"a".to_vec(), vec![a]), (b"b".to_vec(), vec![b; 9])]);
    prop_oneof![usual, vec((name, value), 1..4)]
}

pub(super) fn changes(most: usize) -> impl Strategy<Value = Vec<Change>> {
    let step = (0..3_u64, 0..3_u64).prop_map(|(ms, seq)| StreamId::new(ms, seq));
    let ids = || vec(id(), 0..5);
    let delivery = (id(), 0..99_u64, 1..9_u64);
    let change = prop_oneof![
        12 => (step, pairs()).prop_map(|(step, pairs)| Change::Add(step, pairs)),
        2 => (1..300_u64).prop_map(Change::AddMany),
        4 => ids().prop_map(Change::Remove),
        1 => id().prop_map(Change::Trim),
        1 => (0..300_u64).prop_map(Change::TrimToLength),
        1 => any::<u64>().prop_map(Change::SetCounters),
        2 => (0..3_u8, id(), any::<Option<u64>>()).prop_map(|(g, id, read)| Change::SetGroup(g, id, read)),
        1 => (0..3_u8).prop_map(Change::RemoveGroup),
        2 => (0..3_u8, 0..5_u8, any::<u64>(), any::<Option<u64>>())
            .prop_map(|(g, c, seen, active)| Change::SetConsumer(g, c, seen, active)),
        1 => (0..3_u8, 0..5_u8).prop_map(|(g, c)| Change::RemoveConsumer(g, c)),
        6 => (0..3_u8, 0..5_u8, vec(delivery, 0..80)).prop_map(|(g, c, all)| Change::Deliver(g, c, all)),
        4 => (0..3_u8, vec(id(), 0..40)).prop_map(|(g, ids)| Change::Acknowledge(g, ids)),
    ];
    vec(change, 0..most)
}

fn group_name(number: u8) -> Vec<u8> {
    format!("group {number}").into_bytes()
}

fn consumer_name(number: u8) -> Vec<u8> {
    vec![b'c'; number.into()]
}

/// Returns the id that is `step` after `last`: a higher sequence number, or some milliseconds later.
fn after(last: StreamId, step: StreamId) -> StreamId {
    match step.ms {
        0 => StreamId::new(last.ms, last.seq.saturating_add(step.seq)),
        ms => StreamId::new(last.ms.saturating_add(ms), step.seq),
    }
}

impl Change {
    /// Calls `with` with the change as an edit of the model's current content.
    pub(super) fn with_edit<R>(&self, model: &Model, with: impl FnOnce(StreamEdit<'_>) -> R) -> R {
        match self {
            Self::Add(step, pairs) => {
                let parts: Vec<&[u8]> =
                    pairs.iter().flat_map(|(name, value)| [&**name, &**value]).collect();
                let id = after(model.last_id, *step);
                with(StreamEdit::Add { id, fields: StreamFields::given(&parts) })
            }
            Self::AddMany(_) => {
                let mut one = Model { last_id: model.last_id, ..Model::default() };
                one.apply(self);
                let mut stream = Stream::default();
                for (id, pairs) in &one.entries {
                    let parts = [&*pairs[0].0, &*pairs[0].1];
                    stream.apply(StreamEdit::Add { id: *id, fields: StreamFields::given(&parts) });
                }
                let mut bytes = Vec::new();
                assert_eq!(stream.export_from(0, usize::MAX, &mut bytes), None);
                let Some(StreamEdit::Several(edits)) = Stream::decode(&bytes) else {
                    panic!("several")
                };
                let mut pages = vec![bytes[0]];
                let edits = edits.filter(|edit| matches!(edit, StreamEdit::AddPage { .. }));
                edits.for_each(|edit| Stream::encode(edit, &mut pages));
                with(Stream::decode(&pages).unwrap())
            }
            Self::Remove(ids) => with(StreamEdit::Remove { ids: StreamIds::Given(ids) }),
            Self::Trim(last) => with(StreamEdit::Trim { last: *last }),
            Self::TrimToLength(_) => with(StreamEdit::Trim { last: model.last_to_trim(self) }),
            Self::SetCounters(added) => {
                let last_id = model.last_id;
                let max_deleted_id = StreamId::new(*added, 1);
                with(StreamEdit::SetCounters { last_id, entries_added: *added, max_deleted_id })
            }
            _ => self.with_edit_of_group(with),
        }
    }

    fn with_edit_of_group<R>(&self, with: impl FnOnce(StreamEdit<'_>) -> R) -> R {
        match self {
            Self::SetGroup(group, last_id, entries_read) => {
                let group = &group_name(*group);
                with(StreamEdit::SetGroup { group, last_id: *last_id, entries_read: *entries_read })
            }
            Self::RemoveGroup(group) => {
                with(StreamEdit::RemoveGroup { group: &group_name(*group) })
            }
            Self::SetConsumer(group, consumer, seen, active) => with(StreamEdit::SetConsumer {
                group: &group_name(*group),
                consumer: &consumer_name(*consumer),
                seen: time(*seen),
                active: active.map(UnixMillis),
            }),
            Self::RemoveConsumer(group, consumer) => with(StreamEdit::RemoveConsumer {
                group: &group_name(*group),
                consumer: &consumer_name(*consumer),
            }),
            Self::Deliver(group, consumer, all) => {
                let delivery = |&(id, at, count)| StreamDelivery { id, time: time(at), count };
                let all: Vec<_> = all.iter().map(delivery).collect();
                with(StreamEdit::Deliver {
                    group: &group_name(*group),
                    consumer: &consumer_name(*consumer),
                    deliveries: StreamDeliveries::Given(&all),
                })
            }
            Self::Acknowledge(group, ids) => with(StreamEdit::Acknowledge {
                group: &group_name(*group),
                ids: StreamIds::Given(ids),
            }),
            _ => unreachable!("{self:?} is of no group"),
        }
    }
}

impl Model {
    pub(super) fn has(&self, id: StreamId) -> bool {
        self.entries.contains_key(&id)
    }

    /// Returns the ids of the entries from `first` to `last`.
    pub(super) fn ids(&self, first: StreamId, last: StreamId) -> Vec<StreamId> {
        self.entries.keys().filter(|id| (first..=last).contains(id)).copied().collect()
    }

    /// Returns the last entry that a trim by length removes, `0-0` for none.
    fn last_to_trim(&self, change: &Change) -> StreamId {
        let Change::TrimToLength(length) = change else { unreachable!("{change:?}") };
        let removed = self.entries.len().saturating_sub(*length as usize);
        self.entries.keys().take(removed).next_back().copied().unwrap_or_default()
    }

    fn remove(&mut self, mut goes: impl FnMut(StreamId) -> bool) -> u64 {
        let before = self.entries.len();
        self.entries.retain(|id, _| !goes(*id));
        (before - self.entries.len()) as u64
    }

    fn add(&mut self, id: StreamId, pairs: Pairs) -> u64 {
        if id <= self.last_id {
            return 0;
        }
        self.entries.insert(id, pairs);
        self.last_id = id;
        self.added = self.added.wrapping_add(1);
        1
    }

    pub(super) fn apply(&mut self, change: &Change) -> u64 {
        match change {
            Change::Add(step, pairs) => self.add(after(self.last_id, *step), pairs.clone()),
            Change::AddMany(number) => {
                let add = |n: u64| {
                    let id = after(self.last_id, StreamId::new(n % 2, 1));
                    self.add(id, vec![(b"n".to_vec(), n.to_string().into_bytes())])
                };
                (0..*number).map(add).sum()
            }
            Change::Remove(ids) => {
                let mut removed = 0;
                for id in ids {
                    if self.entries.remove(id).is_some() {
                        removed += 1;
                        self.max_deleted = self.max_deleted.max(*id);
                    }
                }
                removed
            }
            Change::Trim(last) => self.remove(|id| id <= *last),
            Change::TrimToLength(_) => {
                let last = self.last_to_trim(change);
                self.remove(|id| id <= last)
            }
            Change::SetCounters(added) => {
                (self.added, self.max_deleted) = (*added, StreamId::new(*added, 1));
                0
            }
            _ => self.apply_to_group(change),
        }
    }

    fn apply_to_group(&mut self, change: &Change) -> u64 {
        let (Change::SetGroup(group, ..)
        | Change::RemoveGroup(group)
        | Change::SetConsumer(group, ..)
        | Change::RemoveConsumer(group, _)
        | Change::Deliver(group, ..)
        | Change::Acknowledge(group, _)) = change
        else {
            unreachable!("{change:?} is of no group")
        };
        let name = group_name(*group);
        if let Change::SetGroup(_, last_id, read) = change {
            let is_new = !self.groups.contains_key(&name);
            let group = self.groups.entry(name).or_default();
            (group.last_id, group.read) = (*last_id, *read);
            return is_new.into();
        }
        if let Change::RemoveGroup(_) = change {
            return self.groups.remove(&name).is_some().into();
        }
        self.groups.get_mut(&name).map_or(0, |group| group.apply(change))
    }

    pub(super) fn assert_equals(&self, view: StreamView<'_>) {
        assert_eq!(view.last_id(), self.last_id);
        assert_eq!(view.entries_added(), self.added);
        assert_eq!(view.max_deleted_id(), self.max_deleted);
        assert_eq!(view.len(), self.entries.len() as u64);
        let owned = |entry: StreamEntry<'_>| {
            let pairs = entry.fields.map(|(name, value)| (name.to_vec(), value.to_vec()));
            (entry.id, pairs.collect::<Pairs>())
        };
        let expected: Vec<_> = self.entries.clone().into_iter().collect();
        let found: Vec<_> = view.range(StreamId::MIN, StreamId::MAX).map(owned).collect();
        assert_eq!(found, expected);
        let mut back: Vec<_> = view.range_back(StreamId::MIN, StreamId::MAX).map(owned).collect();
        back.reverse();
        assert_eq!(back, expected);
        assert_eq!(view.first_entry().map(|entry| entry.id), expected.first().map(|entry| entry.0));
        let groups: BTreeMap<_, _> =
            view.groups().map(|group| (group.name().to_vec(), Group::of(group))).collect();
        assert_eq!(groups, self.groups);
        assert!(self.groups.keys().all(|name| view.group(name).is_some()));
    }
}

impl Group {
    fn of(group: &StreamGroup) -> Self {
        let of_consumer = |consumer: &StreamConsumer| {
            let of_all = group.deliveries(StreamId::MIN, StreamId::MAX);
            let of_all = of_all.filter(|(_, other)| other.name() == consumer.name());
            let own = group.deliveries_to(consumer, StreamId::MIN, StreamId::MAX);
            assert!(of_all.map(|(delivery, _)| delivery).eq(own));
            (
                consumer.name().to_vec(),
                (consumer.seen().0, consumer.active().map(|active| active.0)),
            )
        };
        let of_delivery = |(delivery, consumer): (StreamDelivery, &StreamConsumer)| {
            (delivery.id, (consumer.name().to_vec(), delivery.time.0, delivery.count))
        };
        let found = Self {
            last_id: group.last_id(),
            read: group.entries_read(),
            consumers: group.consumers().map(of_consumer).collect(),
            pending: group.deliveries(StreamId::MIN, StreamId::MAX).map(of_delivery).collect(),
        };
        assert_eq!(found.consumers.len(), group.consumers_len());
        assert_eq!(found.pending.len() as u64, group.pending_len());
        assert_eq!(found.pending.keys().last().copied(), group.last_pending());
        found
    }

    fn apply(&mut self, change: &Change) -> u64 {
        match change {
            Change::SetConsumer(_, consumer, seen, active) => {
                let before = self.consumers.get(&consumer_name(*consumer)).copied();
                let active = active.or(before.and_then(|before| before.1));
                self.consumers.insert(consumer_name(*consumer), (*seen, active));
                before.is_none().into()
            }
            Change::RemoveConsumer(_, consumer) => {
                let name = consumer_name(*consumer);
                let before = self.pending.len();
                self.consumers.remove(&name);
                self.pending.retain(|_, pending| pending.0 != name);
                (before - self.pending.len()) as u64
            }
            Change::Deliver(_, consumer, all) => {
                if let Some((_, first, _)) = all.first() {
                    self.consumers.entry(consumer_name(*consumer)).or_insert((*first, None));
                }
                let pending = |(id, at, count): &_| (*id, (consumer_name(*consumer), *at, *count));
                self.pending.extend(all.iter().map(pending));
                0
            }
            Change::Acknowledge(_, ids) => {
                ids.iter().filter(|id| self.pending.remove(id).is_some()).count() as u64
            }
            _ => unreachable!("{change:?} is of no consumer"),
        }
    }
}
