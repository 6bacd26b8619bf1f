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

use std::ops::Range;

use annulet_store::value::{Hash, HashEdit};

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "resumeexpiry",
    summary: "Restores the expiry times that `annulet restore` or `annulet import` has suspended.",
    since: "7.2.0",
    group: Group::Generic,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::WRITE.and(Flags::KEYSPACE).and(Flags::DANGEROUS).and(Flags::NO_SCRIPT),
    run: Run::Slots { check: |_| Ok(None), slot, finish: Some(finish) },
};

/// The deadlines that count as suspended, in milliseconds since 1970: the years 3871 to 4188. Each stands for its distance from the
/// start of the range, which ends below the highest deadline of a hash field.
pub const SUSPENDED_DEADLINES: Range<u64> = 60_000_000_000_000..70_000_000_000_000;

/// The most hash fields that one call on a slot changes.
const FIELDS_PER_CALL: usize = 16 * 1024;

fn resumed(deadline: Option<UnixMillis>) -> Option<UnixMillis> {
    let deadline = deadline.filter(|it| SUSPENDED_DEADLINES.contains(&it.0))?;
    Some(UnixMillis((deadline.0 - SUSPENDED_DEADLINES.start).max(1)))
}

fn slot(cx: &mut SlotContext<'_>, _args: Args<'_>, gather: &mut PartialResult) -> Option<u64> {
    if cx.entries.len(cx.db) == 0 {
        return None;
    }
    // Positions are returned one higher, so that the first one can be repeated.
    cx.position = cx.position.saturating_sub(1);
    let (now, db, mut keys, mut room) = (cx.now, cx.db, Vec::new(), FIELDS_PER_CALL);
    let next = cx.walk(|key, entry| {
        let hash = entry.value().view::<Hash>().filter(|hash| hash.next_deadline().is_some());
        let fields = hash.into_iter().flat_map(|hash| hash.iter(now));
        let fields = fields.filter_map(|it| Some((resumed(it.deadline)?, it.name.to_vec())));
        let (fields, deadline) = (Vec::from_iter(fields.take(room)), resumed(entry.expires_at()));
        room -= fields.len();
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
