//! Deletion of stream entries to which consumer groups may refer: the common part of XDELEX and XACKDEL.

use std::collections::BTreeSet;
use std::ops::Range;

use annulet_store::value::{Stream, StreamEdit, StreamId, StreamIds, StreamView};

use super::ids;
use crate::api::prelude::*;

/// The reply for an id without an entry (XDELEX), or without a pending entry (XACKDEL).
const NOT_FOUND: i64 = -1;
/// The reply for an id whose entry was deleted.
const DELETED: i64 = 1;
/// The reply for an id that a group has yet to read or to acknowledge.
const STILL_REFERENCED: i64 = 2;

/// How a deletion treats the references of consumer groups to an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReferencePolicy {
    /// KEEPREF: the entry stays pending.
    Keep,
    /// DELREF: the entry is removed from the pending entries of every group.
    Delete,
    /// ACKED: the entry is deleted only if every group has read and acknowledged it.
    RequireAcknowledged,
}

impl ReferencePolicy {
    fn from_option(option: &[u8]) -> Option<Self> {
        let options: [(&[u8], Self); 3] = [
            (b"keepref", Self::Keep),
            (b"delref", Self::Delete),
            (b"acked", Self::RequireAcknowledged),
        ];
        options.into_iter().find_map(|(name, it)| option.eq_ignore_ascii_case(name).then_some(it))
    }
}

/// The options of XDELEX and XACKDEL.
struct DeletionOptions {
    policy: ReferencePolicy,
    id_positions: Range<usize>,
}

impl DeletionOptions {
    /// Reads the options from position `at` on, in any order.
    fn parse(args: Args<'_>, mut at: usize) -> Result<Self, Error> {
        let mut policy = None;
        let mut id_positions = None;
        while let Some(option) = args.get(at) {
            if policy.is_none()
                && let Some(named) = ReferencePolicy::from_option(option)
            {
                (policy, at) = (Some(named), at + 1);
            } else if option.eq_ignore_ascii_case(b"ids")
                && let Some(count) = args.get(at + 1)
            {
                let Some(Ok(count @ 1..)) = parse_integer(count).map(usize::try_from) else {
                    return Err(Error::other("ERR Number of IDs must be a positive integer"));
                };
                let first = at + 2;
                if count > args.len() - first {
                    return Err(Error::other(
                        "ERR The `numids` parameter must match the number of arguments",
                    ));
                }
                at = first + count;
                id_positions = Some(first..at);
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(Self {
            policy: policy.unwrap_or(ReferencePolicy::Keep),
            id_positions: id_positions.ok_or(Error::Syntax)?,
        })
    }
}

/// Runs XACKDEL for `group`, or XDELEX if there is none.
pub(super) fn run(
    cx: &mut Context<'_>,
    args: Args<'_>,
    group: Option<&[u8]>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let key = args.at(1);
    let groups_len = cx.view::<Stream>(key)?.map_or(0, StreamView::groups_len);
    let DeletionOptions { policy, id_positions } =
        DeletionOptions::parse(args, if group.is_some() { 3 } else { 2 })?;
    if policy != ReferencePolicy::Keep {
        cx.budget(Cost::Edits(id_positions.len().saturating_mul(groups_len)))?;
    }
    reply.array(id_positions.len());
    let stream = cx.value(key).and_then(|value| value.view::<Stream>());
    let Some(stream) = stream.filter(|it| group.is_none_or(|name| it.group(name).is_some())) else {
        id_positions.for_each(|_| reply.integer(NOT_FOUND));
        return Ok(());
    };
    let mut plan = DeletionPlan { policy, group, accepted: BTreeSet::new(), deleted: Vec::new() };
    for at in id_positions {
        reply.integer(plan.add(stream, ids::parse(args.at(at), 0)?));
    }
    reply.check_room(0)?;

    let acknowledgements = plan.acknowledgements(stream);
    if acknowledgements.is_empty() && plan.deleted.is_empty() {
        return Ok(());
    }
    let mut stream = cx.edit::<Stream>(key)?;
    for (group, ids) in &acknowledgements {
        stream.apply(StreamEdit::Acknowledge { group, ids: StreamIds::Given(ids) });
    }
    if plan.deleted.is_empty() {
        drop(stream);
        cx.discard_change_events();
    } else {
        stream.apply(StreamEdit::Remove { ids: StreamIds::Given(&plan.deleted) });
    }
    Ok(())
}

/// The changes of one request, collected before the first one is made.
struct DeletionPlan<'a> {
    policy: ReferencePolicy,
    /// The group of XACKDEL.
    group: Option<&'a [u8]>,
    /// The ids of the request; for XACKDEL only those that are pending in its group.
    accepted: BTreeSet<StreamId>,
    /// The ids of the entries to delete.
    deleted: Vec<StreamId>,
}

impl DeletionPlan<'_> {
    /// Adds an id to the plan, and returns the reply for it.
    fn add(&mut self, stream: StreamView<'_>, id: StreamId) -> i64 {
        let group = self.group.and_then(|name| stream.group(name));
        if group.is_some_and(|group| group.delivery(id).is_none() || self.accepted.contains(&id)) {
            return NOT_FOUND;
        }
        let is_first = self.accepted.insert(id);
        if self.policy == ReferencePolicy::RequireAcknowledged && self.is_referenced(stream, id) {
            return STILL_REFERENCED;
        }
        let exists = is_first && stream.get(id).is_some();
        if exists {
            self.deleted.push(id);
        }
        // XACKDEL answers 1 also for a pending entry that was deleted earlier.
        if exists || group.is_some() { DELETED } else { NOT_FOUND }
    }

    /// Returns whether a group has yet to read an entry, or will still have it pending after this request.
    fn is_referenced(&self, stream: StreamView<'_>, id: StreamId) -> bool {
        stream.groups().any(|group| {
            group.last_id() < id || Some(group.name()) != self.group && group.delivery(id).is_some()
        })
    }

    /// Returns the names of the groups that lose pending entries, each with the ids of these entries.
    fn acknowledgements(&self, stream: StreamView<'_>) -> Vec<(Vec<u8>, Vec<StreamId>)> {
        let groups: Vec<_> = match self.policy {
            ReferencePolicy::Delete => stream.groups().collect(),
            ReferencePolicy::Keep | ReferencePolicy::RequireAcknowledged => {
                Vec::from_iter(self.group.and_then(|name| stream.group(name)))
            }
        };
        let pending = groups.into_iter().filter_map(|group| {
            let ids: Vec<_> =
                self.accepted.iter().copied().filter(|id| group.delivery(*id).is_some()).collect();
            (!ids.is_empty()).then(|| (group.name().to_vec(), ids))
        });
        pending.collect()
    }
}
