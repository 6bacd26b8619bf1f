//! GEOHASH key [member ...]
//!
//! The geohashes of points: texts of 11 letters and digits, as other programs know them. The longer the beginning that two of
//! them have in common, the nearer are the points. Null for those that are missing.
//!
//! > GEOADD sicily 13.361389 38.115556 Palermo
//! (integer) 1
//! > GEOHASH sicily Palermo Rome
//! 1) "sqc8b49rny0"
//! 2) (nil)

use annulet_store::value::SortedSet;

use super::point::{GeoPoint, LONGITUDE_MAX, STEPS, cell, interleaved};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "geohash",
    summary: "Returns the geohashes of locations.",
    since: "3.2.0",
    group: Group::Geo,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
/// Geohashes go up to the poles, other than our scores.
const POLE: f64 = 90.0;

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let points = cx.view::<SortedSet>(args.at(1))?;
    reply.array(args.len() - 2);
    for at in 2..args.len() {
        let score = points.and_then(|points| points.score(args.at(at)));
        reply.bulk_or_null(score.map(GeoPoint::of_score).map(geohash));
    }
    Ok(())
}

/// Returns the geohash. The last of its letters is always 0, since our points have no more bits.
fn geohash(point: GeoPoint) -> [u8; 11] {
    let bits = interleaved(cell(point.longitude, LONGITUDE_MAX), cell(point.latitude, POLE));
    std::array::from_fn(|letter| match (2 * STEPS).checked_sub((letter as u32 + 1) * 5) {
        Some(shift) => LETTERS[(bits >> shift) as usize % LETTERS.len()],
        None => LETTERS[0],
    })
}
