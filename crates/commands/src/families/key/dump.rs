//! DUMP key
//!
//! The value of a key as bytes that RESTORE takes, here or on a Redis or Valkey; null if there is no such key. The deadline of
//! the key is not part of it.
//!
//! > SET greeting hello
//! OK
//! > DUMP greeting
//! "\x00\x05hello\t\x00\xb3\x80\x8e\xba1\xb2C\xbb"
//! > DUMP nobody
//! (nil)

use crate::api::prelude::*;
use crate::util::rdb;

pub(crate) const SPEC: Spec = Spec {
    name: "dump",
    summary: "Serializes the value of a key, in the format that RESTORE accepts.",
    since: "2.6.0",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS).and(Flags::KEYSPACE),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

/// Encoding a value and computing its checksum takes as long as reading it this many times.
const PASSES: usize = 8;

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    let key = args.at(1);
    let bytes = cx.value_bytes(key);
    cx.budget(Cost::Bytes(bytes.saturating_mul(PASSES)))?;
    reply.bulk_or_null(cx.value(key).map(|value| rdb::write(value, now)));
    Ok(())
}
