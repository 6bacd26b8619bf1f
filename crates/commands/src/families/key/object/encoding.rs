//! OBJECT ENCODING key
//!
//! How Redis would keep the value: `int` for a 64-bit integer, `embstr` for a string of up to 44 bytes, `raw` for a longer one;
//! `listpack` for a small hash, `listpackex` if fields of it have deadlines, `hashtable` for a larger one. It depends on the
//! value alone. In Redis a short string is `raw`, too, once it was changed in place, and a hash that was large stays
//! `hashtable`.
//!
//! > SET number 17
//! OK
//! > OBJECT ENCODING number
//! "int"
//! > SET word short
//! OK
//! > OBJECT ENCODING word
//! "embstr"
//! > SETRANGE word 44 x
//! (integer) 45
//! > OBJECT ENCODING word
//! "raw"
//! > OBJECT ENCODING nobody
//! (nil)

use annulet_store::Value;
use annulet_store::value::{
    Field, Hash, HashView, List, ListView, Set, SetView, SortedSet, SortedSetView, Type,
};

use super::OBJECT_FLAGS;
use crate::api::prelude::*;
use crate::util::listpack_scores::fits_listpack;

pub(crate) const SPEC: Spec = Spec {
    name: "object|encoding",
    summary: "Returns how the value of a key is encoded.",
    since: "2.2.3",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    keys: Keys::At(2),
    flags: OBJECT_FLAGS,
    run: Run::Keys(run),
    extras: &Extras { misses: MissRule::Never, ..Extras::NONE },
};

/// The longest string that Redis keeps embedded in its object, in bytes.
const EMBEDDED_BYTES_MAX: usize = 44;

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    match cx.value(args.at(2)) {
        None => reply.null(),
        Some(Value::String(value)) if parse_integer(value).is_some() => reply.bulk(b"int"),
        Some(Value::String(value)) if value.len() <= EMBEDDED_BYTES_MAX => reply.bulk(b"embstr"),
        Some(Value::String(_)) => reply.bulk(b"raw"),
        Some(value) => reply.bulk(encoding_of(value, now).as_bytes()),
    }
    Ok(())
}

/// Most fields of a hash that Redis keeps in a compact encoding.
const LISTPACK_FIELDS_MAX: usize = 512;
/// Longest name or value in a hash that Redis keeps in a compact encoding, in bytes.
const LISTPACK_VALUE_BYTES_MAX: usize = 64;

/// Returns the encoding that Redis would use for a collection.
fn encoding_of(value: Value<'_>, now: UnixMillis) -> &'static str {
    match value.type_of() {
        Type::String => "raw",
        Type::Set => value.view::<Set>().map_or("hashtable", encoding_of_set),
        Type::List => value.view::<List>().map_or("quicklist", encoding_of_list),
        Type::SortedSet => value.view::<SortedSet>().map_or("skiplist", encoding_of_sorted_set),
        Type::Stream => "stream",
        Type::Hash => value.view::<Hash>().map_or("hashtable", |hash| encoding_of_hash(hash, now)),
    }
}

fn encoding_of_hash(hash: HashView<'_>, now: UnixMillis) -> &'static str {
    let is_short =
        |field: Field<'_>| field.name.len().max(field.value.len()) <= LISTPACK_VALUE_BYTES_MAX;
    if hash.len() > LISTPACK_FIELDS_MAX || !hash.iter(now).all(is_short) {
        "hashtable"
    } else if hash.next_deadline().is_some() {
        "listpackex"
    } else {
        "listpack"
    }
}

/// Most members of a set of integers that Redis keeps in a compact encoding.
const INTSET_MEMBERS_MAX: usize = 512;
/// Most members of any other set that Redis keeps in a compact encoding.
const LISTPACK_MEMBERS_MAX: usize = 128;

fn encoding_of_set(set: SetView<'_>) -> &'static str {
    let is_short = |member: &[u8]| member.len() <= LISTPACK_VALUE_BYTES_MAX;
    let is_integer = |member: &[u8]| parse_integer(member).is_some();
    if set.len() <= INTSET_MEMBERS_MAX && set.iter().all(is_integer) {
        "intset"
    } else if set.len() <= LISTPACK_MEMBERS_MAX && set.iter().all(is_short) {
        "listpack"
    } else {
        "hashtable"
    }
}

/// Longest list that Redis keeps in a compact encoding, in bytes.
const LISTPACK_LIST_BYTES_MAX: usize = 8 * 1024;

fn encoding_of_list(list: ListView<'_>) -> &'static str {
    // Includes what Redis stores around each member.
    let mut bytes = 0;
    let fits = |member: &[u8]| {
        bytes += member.len() + 2;
        bytes <= LISTPACK_LIST_BYTES_MAX
    };
    if list.iter().all(fits) { "listpack" } else { "quicklist" }
}

fn encoding_of_sorted_set(set: SortedSetView<'_>) -> &'static str {
    if fits_listpack(set.iter().map(|(member, _)| member)) { "listpack" } else { "skiplist" }
}
