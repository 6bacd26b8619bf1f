//! PFCOUNT key [key ...]
//!
//! Estimates how many different elements were added to one or several HyperLogLogs together, with an error of about 0.8 %.
//!
//! > PFADD {day}1 ann bob
//! (integer) 1
//! > PFADD {day}2 bob eve
//! (integer) 1
//! > PFCOUNT {day}1 {day}2
//! (integer) 3

use super::estimate::estimate;
use super::sketch::{Encoding, Registers, count_sparse, encoding};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "pfcount",
    summary: "Estimates how many different elements were added to HyperLogLogs.",
    since: "2.8.9",
    group: Group::HyperLogLog,
    arity: Arity::AtLeast(2),
    keys: Keys::Every { first: 1, step: 1 },
    flags: Flags::READ.and(Flags::ACCESS).and(Flags::MAY_REPLICATE),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.budget(Cost::Sketches(args.len() - 1))?;
    let mut registers: Option<Registers> = None;
    let mut counts = None;
    for at in 1..args.len() {
        match cx.string(args.at(at))? {
            Some(value) if args.len() == 2 && encoding(value)? == Encoding::Sparse => {
                counts = Some(count_sparse(value)?);
            }
            Some(value) => _ = registers.get_or_insert_default().merge(value)?,
            None => {}
        }
    }
    let counts = counts.or_else(|| registers.map(|it| it.counts()));
    reply.integer(counts.map_or(0, |it| estimate(&it) as i64));
    Ok(())
}
