//! The sequential model: what a single Redis server does with each command.

use std::collections::{BTreeMap, VecDeque};

use super::command::STREAM_ENTRIES_MAX;
use super::{Command, ListEnd, MEMBERS};
use crate::raw_client::RawReply;

/// The content of an object of any kind. The default is an object that does not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObjectState {
    /// The value of a register, or the holder of a lock.
    string: Option<i64>,
    /// Fields with their values, members with their scores, or accounts with their balances.
    members: BTreeMap<u8, i64>,
    /// The elements of a list, or the values of the entries of a stream.
    elements: VecDeque<i64>,
    /// The lists of a spread queue.
    lists: [VecDeque<i64>; MEMBERS as usize],
    /// Number of entries that were trimmed from a stream.
    trimmed: usize,
}

impl ObjectState {
    /// Runs a command on the object with this key, and returns its reply.
    pub(crate) fn apply(&mut self, command: Command, key: &str) -> RawReply {
        match command {
            Command::FlushBySwitch => {
                *self = Self::default();
                RawReply::Null
            }
            Command::Get => optional(self.string),
            Command::Lock { .. } if self.string.is_some() => RawReply::Null,
            Command::Set { value } | Command::Lock { holder: value } => {
                self.string = Some(value);
                RawReply::Simple("OK".to_owned())
            }
            Command::Unlock { holder } => flag(self.string.take_if(|it| *it == holder).is_some()),
            Command::HashRead | Command::Balances { .. } | Command::GetAll => {
                self.each_member(optional)
            }
            Command::GetOne { member } => optional(self.members.get(&member).copied()),
            Command::CountAll => RawReply::Integer(self.members.len() as i64),
            Command::DeleteAll => RawReply::Integer(std::mem::take(&mut self.members).len() as i64),
            Command::SetAll { value } => {
                self.members = (0..MEMBERS).map(|member| (member, value)).collect();
                RawReply::Simple("OK".to_owned())
            }
            Command::HashSet { field: member, value } | Command::SortedAdd { member, value } => {
                flag(self.members.insert(member, value).is_none())
            }
            Command::HashIncrement { field } | Command::IncrementOne { member: field } => {
                RawReply::Integer(self.add(field, 1))
            }
            Command::HashDelete { field: member } | Command::SetRemove { member } => {
                flag(self.members.remove(&member).is_some())
            }
            Command::SetRead => self.each_member(|value| flag(value.is_some())),
            Command::SetAdd { member } => flag(self.members.insert(member, 0).is_none()),
            Command::SortedRead => with_scores(&self.by_score()),
            Command::SortedIncrement { member } => bulk(self.add(member, 1)),
            Command::SortedPopMin => {
                let lowest = self.by_score().first().copied();
                self.members.retain(|member, score| lowest != Some((*score, *member)));
                with_scores(lowest.as_slice())
            }
            Command::ListRead => RawReply::Array(self.elements.iter().map(bulk).collect()),
            Command::Push { end, value } => {
                match end {
                    ListEnd::Left => self.elements.push_front(value),
                    ListEnd::Right => self.elements.push_back(value),
                }
                RawReply::Integer(self.elements.len() as i64)
            }
            Command::Pop { end: ListEnd::Left } => optional(self.elements.pop_front()),
            Command::Pop { end: ListEnd::Right } => optional(self.elements.pop_back()),
            Command::BlockingPop => match self.elements.pop_front() {
                Some(value) => RawReply::Array(vec![bulk(key), bulk(value)]),
                None => RawReply::Null,
            },
            Command::Swap { first, second } => {
                let values = [self.add(second, 0), self.add(first, 0)];
                self.members.extend([first, second].into_iter().zip(values));
                RawReply::Array(values.map(bulk).to_vec())
            }
            Command::Copy { from, to } => flag(
                self.members.get(&from).copied().map(|it| self.members.insert(to, it)).is_some(),
            ),
            Command::ReadLists => RawReply::Array(
                self.lists
                    .iter()
                    .map(|it| RawReply::Array(it.iter().map(bulk).collect()))
                    .collect(),
            ),
            Command::PushTo { member, value } => self.push(member, value),
            Command::BlockingPopAny => self.pop_any(key).unwrap_or(RawReply::Null),
            Command::BlockingMove { from, to } => optional(
                self.lists[usize::from(from)].pop_front().inspect(|it| _ = self.push(to, *it)),
            ),
            Command::StreamRead => {
                RawReply::Array((self.trimmed..).zip(&self.elements).map(stream_entry).collect())
            }
            Command::StreamAdd { value } => {
                let id = stream_id(self.trimmed + self.elements.len());
                self.elements.push_back(value);
                if self.elements.len() > STREAM_ENTRIES_MAX {
                    self.elements.pop_front();
                    self.trimmed += 1;
                }
                id
            }
            Command::Transfer { from, to, amount, .. } => {
                let balances = [self.add(from, -amount), self.add(to, amount)];
                RawReply::Array(balances.map(RawReply::Integer).to_vec())
            }
        }
    }

    fn push(&mut self, member: u8, value: i64) -> RawReply {
        let list = &mut self.lists[usize::from(member)];
        list.push_back(value);
        RawReply::Integer(list.len() as i64)
    }

    fn pop_any(&mut self, key: &str) -> Option<RawReply> {
        let (member, value) =
            self.lists.iter_mut().enumerate().find_map(|(at, it)| Some((at, it.pop_front()?)))?;
        Some(RawReply::Array(vec![bulk(format!("{key}:{member}")), bulk(value)]))
    }

    fn add(&mut self, member: u8, amount: i64) -> i64 {
        let value = self.members.entry(member).or_default();
        *value += amount;
        *value
    }

    fn each_member(&self, reply: impl Fn(Option<i64>) -> RawReply) -> RawReply {
        RawReply::Array((0..MEMBERS).map(|it| reply(self.members.get(&it).copied())).collect())
    }

    fn by_score(&self) -> Vec<(i64, u8)> {
        let mut all: Vec<_> = self.members.iter().map(|(&it, &score)| (score, it)).collect();
        all.sort_unstable();
        all
    }
}

fn bulk(value: impl ToString) -> RawReply {
    RawReply::Bulk(value.to_string().into_bytes())
}

fn optional(value: Option<i64>) -> RawReply {
    value.map_or(RawReply::Null, bulk)
}

fn flag(is_set: bool) -> RawReply {
    RawReply::Integer(is_set.into())
}

fn with_scores(members: &[(i64, u8)]) -> RawReply {
    RawReply::Array(members.iter().flat_map(|(score, it)| [bulk(it), bulk(score)]).collect())
}

fn stream_id(sequence: usize) -> RawReply {
    bulk(format!("1-{sequence}"))
}

fn stream_entry((sequence, value): (usize, &i64)) -> RawReply {
    RawReply::Array(vec![stream_id(sequence), RawReply::Array(vec![bulk("value"), bulk(value)])])
}
