//! The last step of a command such as SUNIONSTORE, whose sources are in other slots.
//!
//! The command runs in one slot, its *home slot*. Its transaction [fetches](super::fetch) the values of the other slots, and sends them along
//! with the request, by names that clients cannot call:
//!
//! ```text
//! *read-across  numkeys key... numargs arg... (key value)...
//! *store-across numkeys key... numargs arg... (key value)...
//! ```
//!
//! The first list has the keys in the home slot, and the second is the client's request. Each pair is an existing key of another
//! slot with its reply to `*value`, or only the [part](super::partial_values) of that value which the command needs. The reply is that of the
//! client's request.

use annulet_resp::OwnedArgs;
use annulet_ring::Slot;
use annulet_store::Db;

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

/// Returns the internal request that runs a request in the slot `home`. The caller has to append each existing key
/// of another slot, followed by its encoded value.
pub(super) fn home_slot_request(spec: &Spec, args: Args<'_>, db: Db, home: Slot) -> OwnedArgs {
    let internal = if spec.is_write() { &STORE_ACROSS } else { &READ_ACROSS };
    let keys = spec.keys.positions(args).map(|at| args.at(at));
    let keys: Vec<_> = keys.filter(|key| db.slot_of(key) == home).collect();
    let mut request = OwnedArgs::from_iter([internal.name, &keys.len().to_string()]);
    keys.iter().for_each(|key| request.push(key));
    request.push(args.len().to_string().as_bytes());
    args.iter().for_each(|arg| request.push(arg));
    request
}

/// Returns the key that a command with sources in other slots changes, if any.
pub(super) fn destination<'a>(spec: &Spec, args: Args<'a>) -> Option<&'a [u8]> {
    let mut keys = spec.keys.positions(args).map(|at| args.at(at)).filter(|_| spec.is_write());
    if matches!(spec.keys, Keys::Radius(_)) { keys.last() } else { keys.next() }
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, is_write: bool) -> Outcome {
    let mut words = args.iter().skip(2 + READ.keys.positions(args).len());
    let count = words.next().and_then(|it| usize::try_from(parse_integer(it)?).ok());
    let request: OwnedArgs = words.by_ref().take(count.ok_or_else(damaged)?).collect();
    let request = request.as_args();
    let spec = table::resolve(request)?;
    if spec.runs_other_commands()
        || spec.is_write() != is_write
        || destination(spec, request).is_some_and(|key| !cx.holds(key))
    {
        return Err(damaged());
    }
    // Each key may need a temporary slot.
    cx.budget(Cost::Edits(args.len()))?;
    cx.budget(decoding_cost(words.clone().skip(1).step_by(2)))?;
    let mut values = Vec::new();
    while let Some(key) = words.next() {
        let encoded = words.next().ok_or_else(damaged)?;
        let (value, expiry) =
            decode(encoded, cx.now()).filter(|_| !cx.holds(key)).ok_or_else(damaged)?;
        let omitted_members = omitted_members(encoded).ok_or_else(damaged)?;
        values.push(ForeignValue { key, value, expiry, omitted_members });
    }
    if spec.extras.sources == SourceRule::Selection
        && let Some((destination, result)) = destination(spec, request).zip(values.pop())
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
