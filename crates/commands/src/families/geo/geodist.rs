//! GEODIST key member member [unit]
//!
//! The distance between two points, in metres or in the unit `km`, `ft` or `mi`; null if one of them is missing.
//!
//! > GEOADD sicily 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
//! (integer) 2
//! > GEODIST sicily Palermo Catania km
//! "166.2742"
//! > GEODIST sicily Palermo Rome
//! (nil)

use annulet_store::value::SortedSet;

use super::point::GeoPoint;
use super::{parse_unit, write_distance};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "geodist",
    summary: "Returns the distance between two locations.",
    since: "3.2.0",
    group: Group::Geo,
    arity: Arity::AtLeast(4),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let unit = match args.len() {
        4 => 1.0,
        5 => parse_unit(args.at(4))?,
        _ => return Err(Error::Syntax),
    };
    let points = cx.view::<SortedSet>(args.at(1))?;
    let point = |at| points.and_then(|points| points.score(args.at(at))).map(GeoPoint::of_score);
    match (point(2), point(3)) {
        (Some(from), Some(to)) => write_distance(from.distance(to) / unit, reply),
        _ => reply.null(),
    }
    Ok(())
}
