//! PFMERGE destination [source ...]
//!
//! Adds to a HyperLogLog all elements of others. It is created when there is none.
//!
//! > PFADD {day}1 ann bob
//! (integer) 1
//! > PFADD {day}2 bob eve
//! (integer) 1
//! > PFMERGE {day}both {day}1 {day}2
//! OK
//! > PFCOUNT {day}both
//! (integer) 3

use super::sketch::{self, Encoding, Registers};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "pfmerge",
    summary: "Merges several HyperLogLogs into one.",
    since: "2.8.9",
    group: Group::HyperLogLog,
    arity: Arity::AtLeast(2),
    keys: Keys::Into(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::ACCESS).and(Flags::INSERT),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("pfadd"), misses: MissRule::Always, ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.budget(Cost::Sketches(args.len() - 1))?;
    let mut registers = Registers::default();
    let mut is_dense = false;
    for at in 1..args.len() {
        if let Some(value) = cx.string(args.at(at))? {
            is_dense |= registers.merge(value)? == Encoding::Dense;
        }
    }
    let (mut merged, expiry) = match cx.string_and_expiry(args.at(1))? {
        Some((value, expiry)) => (value.to_vec(), expiry),
        None => (sketch::empty(), Expiry::Never),
    };
    if is_dense && sketch::encoding(&merged)? == Encoding::Sparse {
        sketch::make_dense(&mut merged)?;
    }
    registers.raise_in(&mut merged)?;
    if let Some((at, byte)) = sketch::outdated(&merged) {
        merged[at] = byte;
    }
    cx.put(args.at(1), &merged, expiry);
    reply.ok();
    Ok(())
}
