//! RESUMEEXPIRY
//!
//! Gives the keys and hash fields of the selected database their real deadlines back, and returns how many it has changed.
//! `annulet restore` and `annulet import` suspend expiry by adding 60,000,000,000,000 ms to each deadline, and end with this
//! command.
//!
//! > SET session data PXAT 64102444800000
//! OK
//! > HSET user token secret
//! (integer) 1
//! > HPEXPIREAT user 60000000000001 FIELDS 1 token
//! 1) (integer) 1
//! > RESUMEEXPIRY
//! (integer) 2
//! > PEXPIRETIME session
//! (integer) 4102444800000
//! > EXISTS user
//! (integer) 0
//! > RESUMEEXPIRY
//! (integer) 0

use annulet_store::value::{Hash, HashEdit};

use crate::api::prelude::*;
use crate::util::rdb::SUSPENDED_DEADLINES;

pub(crate) const SPEC: Spec = Spec {
    name: "resumeexpiry",
    summary: "Lets keys expire again after an interrupted `annulet restore` or `annulet import`, which pause expiry while they run.",
    since: "7.2.0",
    group: Group::Generic,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::WRITE
        .and(Flags::KEYSPACE)
        .and(Flags::DANGEROUS)
        .and(Flags::NO_SCRIPT)
        .and(Flags::VISITS_ALL_KEYS),
    run: Run::Slots {
        check: |_| Ok(None),
        selection: SlotSelection::All,
        slot,
        finish: Some(finish),
    },
    extras: &Extras::NONE,
};

/// A call on a slot ends when it has changed this many hash fields.
const FIELDS_PER_CALL: usize = 16 * 1024;
/// The most calls that one hash takes. Each reads the hash from its start, so a fixed number of fields would take quadratic time.
const CALLS_PER_HASH_MAX: usize = 16;

fn resumed(deadline: Option<UnixMillis>) -> Option<UnixMillis> {
    let deadline = deadline.filter(|it| SUSPENDED_DEADLINES.contains(&it.0))?;
    Some(UnixMillis((deadline.0 - SUSPENDED_DEADLINES.start).max(1)))
}

fn slot(cx: &mut SlotContext<'_>, _args: Args<'_>, gather: &mut PartialResult) -> Option<u64> {
    if cx.entries.len(cx.db) == 0 {
        return None;
    }
    // A call must not return 0, but has to repeat position 0 while hashes there have fields left. So positions are offset by one.
    cx.position = cx.position.saturating_sub(1);
    let now = cx.now;
    let db = cx.db;
    let mut keys = Vec::new();
    let mut room = FIELDS_PER_CALL;
    let next = cx.walk(|key, entry| {
        let hash = entry.value().view::<Hash>().filter(|hash| hash.next_deadline().is_some());
        let share = hash.map_or(0, |hash| hash.len().div_ceil(CALLS_PER_HASH_MAX));
        let fields_max = if room == 0 { 0 } else { room.max(share) };
        let fields = hash.into_iter().flat_map(|hash| hash.iter(now));
        let fields = fields.filter_map(|it| Some((resumed(it.deadline)?, it.name.to_vec())));
        let fields = Vec::from_iter(fields.take(fields_max));
        let deadline = resumed(entry.expires_at());
        room = room.saturating_sub(fields.len());
        if deadline.is_some() || !fields.is_empty() {
            keys.push((key.to_vec(), deadline, fields));
        }
    });
    for (key, deadline, fields) in keys {
        gather.count += fields.len() as i64 + i64::from(deadline.is_some());
        // Before the fields, of which the next access may remove all.
        if let Some(deadline) = deadline {
            cx.entries.set_expiry(now, db, &key, deadline);
        }
        if !fields.is_empty()
            && let Ok(mut hash) = cx.entries.edit::<Hash>(now, db, &key)
        {
            for (deadline, field) in &fields {
                hash.apply(HashEdit::SetDeadline { field, deadline: Some(*deadline) });
            }
        }
    }
    if room == 0 { Some(cx.position + 1) } else { next.map(|position| position + 1) }
}

fn finish(gather: &PartialResult, _args: Args<'_>, reply: &mut Reply<'_>) {
    reply.integer(gather.count);
}
