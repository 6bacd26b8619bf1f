//! GEOSEARCH key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit | BYBOX width height unit
//! [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH], GEOSEARCHSTORE destination key ... [STOREDIST]
//!
//! The points in a circle or in a rectangle. Units are `m`, `km`, `ft` and `mi`. COUNT returns the nearest, with ANY those that
//! are found first, which is faster. GEOSEARCHSTORE writes them to a key and returns their number; with STOREDIST their scores
//! are the distances.
//!
//! > GEOADD {sicily} 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
//! (integer) 2
//! > GEOSEARCH {sicily} FROMLONLAT 15 37 BYRADIUS 200 km ASC WITHDIST
//! 1) 1) "Catania"
//!    2) "56.4413"
//! 2) 1) "Palermo"
//!    2) "190.4424"
//! > GEOSEARCH {sicily} FROMMEMBER Palermo BYBOX 100 100 km
//! 1) "Palermo"
//! > GEOSEARCHSTORE {sicily}near {sicily} FROMLONLAT 15 37 BYRADIUS 100 km
//! (integer) 1

use annulet_store::value::{Collection, SortedSet, SortedSetView};

use super::point::GeoPoint;
use super::query::{GeoQuery, parse_box, parse_radius, point_of};
use crate::api::prelude::*;

pub(crate) const GEOSEARCH: Spec = Spec {
    name: "geosearch",
    summary: "Returns the locations in a circle or in a rectangle.",
    since: "6.2.0",
    group: Group::Geo,
    arity: Arity::AtLeast(7),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| run(cx, args, None, reply)),
    extras: &Extras::NONE,
};

pub(crate) const GEOSEARCHSTORE: Spec = Spec {
    name: "geosearchstore",
    summary: "Stores the locations in a circle or in a rectangle.",
    arity: Arity::AtLeast(8),
    keys: Keys::Two(Flags::OVERWRITE.and(Flags::UPDATE), Flags::READ.and(Flags::ACCESS)),
    flags: Flags::WRITE.and(Flags::DENY_OOM),
    run: Run::Keys(|cx, args, reply| run(cx, args, Some(args.at(1)), reply)),
    extras: &Extras { misses: MissRule::Always, sources: SourceRule::Selection, ..Extras::NONE },
    ..GEOSEARCH
};

fn run<'a>(
    cx: &mut Context<'_>,
    args: Args<'a>,
    destination: Option<&'a [u8]>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let key = if destination.is_some() { 2 } else { 1 };
    let points: SortedSet = cx.owned(args.at(key))?;
    let points = points.view();
    let mut query = GeoQuery { destination, ..GeoQuery::default() };
    let mut at = key + 1;
    while at < args.len() {
        at += match query.read_option(args, at)? {
            0 => read_area(&mut query, points, args, at)?,
            words => words,
        };
    }
    let name = String::from_utf8_lossy(args.at(0));
    let missing = match &query {
        GeoQuery { centre: None, .. } => "FROMMEMBER or FROMLONLAT",
        GeoQuery { shape: None, .. } => "BYRADIUS and BYBOX",
        _ => return query.run(cx, points, "GEOSEARCHSTORE", reply),
    };
    Err(Error::Other(format!("ERR exactly one of {missing} can be specified for {name}")))
}

/// Reads an option that says where to search. Returns how many words it takes.
fn read_area(
    query: &mut GeoQuery<'_>,
    points: SortedSetView<'_>,
    args: Args<'_>,
    at: usize,
) -> Result<usize, Error> {
    let is_unit_missing = query.shape.is_none();
    let follow = args.len() - at - 1;
    match &*args.at(at).to_ascii_lowercase() {
        b"frommember" if query.centre.is_none() && follow >= 1 => {
            // If there is no key, any point will do: nothing is found there.
            query.centre = Some(match points.len() {
                0 => GeoPoint::default(),
                _ => point_of(points, args.at(at + 1))?,
            });
            Ok(2)
        }
        b"fromlonlat" if query.centre.is_none() && follow >= 2 => {
            let point = GeoPoint::parse(args.at(at + 1), args.at(at + 2))?;
            query.centre = Some(point);
            Ok(3)
        }
        b"byradius" if is_unit_missing && follow >= 2 => {
            let (shape, unit) = parse_radius(args.at(at + 1), args.at(at + 2))?;
            (query.shape, query.unit) = (Some(shape), unit);
            Ok(3)
        }
        b"bybox" if is_unit_missing && follow >= 3 => {
            let (shape, unit) = parse_box(args.at(at + 1), args.at(at + 2), args.at(at + 3))?;
            (query.shape, query.unit) = (Some(shape), unit);
            Ok(4)
        }
        b"storedist" if query.destination.is_some() => {
            query.stores_distances = true;
            Ok(1)
        }
        _ => Err(Error::Syntax),
    }
}
