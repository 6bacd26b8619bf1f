//! The last step of a command that [reads across slots](Spec::reads_across_slots) (decision 0090).
//!
//! The command runs in one slot, its *home slot*. The node of the client fetches the values of the other slots, and sends them along
//! with the request, by names that clients cannot call:
//!
//! ```text
//! *read-across  numkeys key... numargs arg... (key value)...
//! *store-across numkeys key... numargs arg... (key value)...
//! ```
//!
//! The first list has the keys in the home slot, and the second is the client's request. Each pair is an existing key of another
//! slot with its reply to [`VALUE`](crate::VALUE). The reply is that of the client's request.
//!
//! A pair may have only a [part](super::partial_values) of a value. The request then also has the key and the value of the *filter*
//! that has chosen those parts, even if that key is in the home slot. The value is empty if the key is missing.

use annulet_resp::OwnedArgs;
use annulet_ring::Slot;
use annulet_store::Db;

use super::partial_values::is_within_filter;
use super::{call, table};
use crate::api::context::ForeignValue;
use crate::api::prelude::*;
use crate::families::key::transfer::{damaged, decode, decoding_cost, omitted_members};

const READ: Spec = Spec {
    name: "*read-across",
    summary: "Runs a command with values from other slots.",
    since: "7.2.0",
    group: Group::Generic,
    arity: Arity::AtLeast(5),
    keys: Keys::Counted(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| run(cx, args, reply, false)),
    extras: &Extras::NONE,
};

pub(super) static READ_ACROSS: Spec = READ;

pub(super) static STORE_ACROSS: Spec = Spec {
    name: "*store-across",
    flags: Flags::WRITE.and(Flags::DENY_OOM),
    run: Run::Keys(|cx, args, reply| run(cx, args, reply, true)),
    ..READ
};

/// Returns the internal command that runs a request in the slot `home`, and its arguments. The caller has to append each existing key
/// of another slot, followed by its encoded value.
pub fn home_slot_request(
    spec: &Spec,
    args: Args<'_>,
    db: Db,
    home: Slot,
) -> (&'static Spec, OwnedArgs) {
    let internal = if spec.is_write() { &STORE_ACROSS } else { &READ_ACROSS };
    let keys = spec.keys.positions(args).map(|at| args.at(at));
    let keys: Vec<_> = keys.filter(|key| db.slot_of(key) == home).collect();
    let mut request = OwnedArgs::from_iter([internal.name, &keys.len().to_string()]);
    keys.iter().for_each(|key| request.push(key));
    request.push(args.len().to_string().as_bytes());
    args.iter().for_each(|arg| request.push(arg));
    (internal, request)
}

/// Returns the error of a request that has not run, because its filter is in the home slot and has gained members. The other sources
/// were not searched for those members. Clients never see this error.
pub fn outdated_filter() -> Error {
    Error::other("TRYAGAIN a source has changed while its members were looked up")
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, is_write: bool) -> Outcome {
    let mut words = args.iter().skip(2 + READ.keys.positions(args).len());
    let count = words.next().and_then(|it| usize::try_from(parse_integer(it)?).ok());
    let request: OwnedArgs = words.by_ref().take(count.ok_or_else(damaged)?).collect();
    let request = request.as_args();
    let spec = table::resolve(request)?;
    if !spec.reads_across_slots()
        || spec.is_write() != is_write
        || spec.destination(request).is_some_and(|key| !cx.holds(key))
    {
        return Err(damaged());
    }
    // Each key may need a temporary slot.
    cx.budget(Cost::Edits(args.len()))?;
    cx.budget(decoding_cost(words.clone().skip(1).step_by(2)))?;
    let mut values = Vec::new();
    while let Some(key) = words.next() {
        let encoded = words.next().ok_or_else(damaged)?;
        if cx.holds(key) {
            if !is_within_filter(cx, key, encoded)? {
                return Err(outdated_filter());
            }
        } else if !encoded.is_empty() {
            let (value, expiry) = decode(encoded, cx.now()).ok_or_else(damaged)?;
            let omitted_members = omitted_members(encoded).ok_or_else(damaged)?;
            values.push(ForeignValue { key, value, expiry, omitted_members });
        }
    }
    if spec.source_rule() == SourceRule::Selection
        && let Some((destination, result)) = spec.destination(request).zip(values.pop())
    {
        cx.put_cloned(destination, result.value, Expiry::Never);
        reply.integer(cx.value_len(destination) as i64);
        cx.add_events(spec, request);
        return Ok(());
    }
    let keys = spec.keys.positions(request).map(|at| request.at(at));
    cx.with_foreign_values(keys, values, |cx| {
        let outcome = call::run(cx, spec, request, reply);
        cx.add_events(spec, request);
        outcome
    })
}
