//! GEOPOS key [member ...]
//!
//! Longitude and latitude of points; null for those that are missing.
//!
//! > GEOADD sicily 13.361389 38.115556 Palermo
//! (integer) 1
//! > GEOPOS sicily Palermo Rome
//! 1) 1) "13.36138933897018433"
//!    2) "38.11555639549629859"
//! 2) (nil)

use annulet_store::value::SortedSet;

use super::point::GeoPoint;
use super::write_point;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "geopos",
    summary: "Returns the longitude and latitude of locations.",
    since: "3.2.0",
    group: Group::Geo,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let points = cx.view::<SortedSet>(args.at(1))?;
    reply.array(args.len() - 2);
    for at in 2..args.len() {
        match points.and_then(|points| points.score(args.at(at))) {
            Some(score) => write_point(GeoPoint::of_score(score), reply),
            None => reply.null_array(),
        }
    }
    Ok(())
}
