//! PFADD key [element ...]
//!
//! Adds elements to a HyperLogLog, which is created when there is none. Returns 1 if its estimate may have changed.
//!
//! > PFADD visitors ann bob
//! (integer) 1
//! > PFADD visitors bob
//! (integer) 0
//! > PFCOUNT visitors
//! (integer) 2

use super::hash::register_of;
use super::{dense, sketch};
use crate::api::prelude::*;
use crate::families::hyperloglog::sketch::Encoding;

pub(crate) const SPEC: Spec = Spec {
    name: "pfadd",
    summary: "Adds elements to a HyperLogLog.",
    since: "2.8.9",
    group: Group::HyperLogLog,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::INSERT),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let elements = (2..args.len()).map(|at| register_of(args.at(at)));
    cx.decompress(key);
    let (mut value, expiry, is_new) = match cx.string_and_expiry(key)? {
        Some((value, _)) if sketch::encoding(value)? == Encoding::Dense => {
            reply.integer(add_to_dense(cx, key, elements)?.into());
            return Ok(());
        }
        Some((value, expiry)) => (value.to_vec(), expiry, false),
        None => (sketch::empty(), Expiry::Never, true),
    };
    let mut has_changed = false;
    for (register, at_least) in elements {
        has_changed |= sketch::raise(&mut value, register, at_least)?;
    }
    if has_changed && let Some((at, byte)) = sketch::outdated(&value) {
        value[at] = byte;
    }
    if has_changed || is_new {
        cx.put(key, &value, expiry);
    }
    reply.integer((has_changed || is_new).into());
    Ok(())
}

/// Adds elements to a dense HyperLogLog, of which only some bytes change.
fn add_to_dense(
    cx: &mut Context<'_>,
    key: &[u8],
    elements: impl Iterator<Item = (usize, u8)>,
) -> Result<bool, Error> {
    let mut has_changed = false;
    for (register, at_least) in elements {
        let value = cx.string(key)?.unwrap_or_default();
        let Some((at, bytes)) = dense::raised(value, register, at_least) else { continue };
        let bytes = &bytes[..bytes.len().min(value.len() - at)];
        let outdated = sketch::outdated(value);
        cx.write_at(key, at, bytes);
        if let Some((at, byte)) = outdated {
            cx.write_at(key, at, &[byte]);
        }
        has_changed = true;
    }
    Ok(has_changed)
}
