//! GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]
//!
//! Adds points to a sorted set. NX only adds, XX only changes. Returns how many are new, with CH also how many have changed.
//!
//! > GEOADD sicily 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
//! (integer) 2
//! > ZSCORE sicily Palermo
//! "3479099956230698"
//! > GEOADD sicily 200 0 nowhere
//! (error) ERR invalid longitude,latitude pair 200.000000,0.000000

use super::point::GeoPoint;
use crate::api::prelude::*;
use crate::families::sorted_set::add::{self, ZaddOptions};

pub(crate) const SPEC: Spec = Spec {
    name: "geoadd",
    summary: "Adds locations to a geospatial index.",
    since: "3.2.0",
    group: Group::Geo,
    arity: Arity::AtLeast(5),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("zadd"), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut options = ZaddOptions::default();
    let mut at = 2;
    while let Some(word @ (b"nx" | b"xx" | b"ch")) =
        args.get(at).map(<[u8]>::to_ascii_lowercase).as_deref()
    {
        if let Some(option) = options.named(word) {
            *option = true;
        }
        at += 1;
    }
    let points = (at..args.len()).step_by(3);
    if !(args.len() - at).is_multiple_of(3) || options.contradict() {
        return Err(Error::Syntax);
    }
    let pairs = points.map(|at| {
        let point = GeoPoint::parse(args.at(at), args.at(at + 1))?;
        Ok((point.score(), args.at(at + 2)))
    });
    let pairs: Vec<(f64, &[u8])> = pairs.collect::<Result<_, Error>>()?;
    add::run(cx, args.at(1), &options, &pairs, reply)
}
