//! GEORADIUS key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]
//! [STORE destination | STOREDIST destination], GEORADIUSBYMEMBER key member radius unit ..., GEORADIUS_RO,
//! GEORADIUSBYMEMBER_RO without STORE
//!
//! The points in a circle, as GEOSEARCH finds them; STORE writes them to a key. These are older names.
//!
//! > GEOADD {sicily} 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
//! (integer) 2
//! > GEORADIUS {sicily} 15 37 100 km
//! 1) "Catania"
//! > GEORADIUSBYMEMBER {sicily} Palermo 200 km STOREDIST {sicily}near
//! (integer) 2
//! > ZSCORE {sicily}near Palermo
//! "0"

use annulet_store::value::{Collection, SortedSet};

use super::point::GeoPoint;
use super::query::{GeoQuery, parse_radius, point_of};
use crate::api::prelude::*;

pub(crate) const GEORADIUS: Spec = Spec {
    name: "georadius",
    summary: "Returns the locations within a radius of a point.",
    since: "3.2.0",
    group: Group::Geo,
    arity: Arity::AtLeast(6),
    keys: Keys::Radius(6),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::OVERWRITE).and(Flags::UPDATE),
    run: Run::Keys(|cx, args, reply| around_point(cx, args, true, reply)),
    extras: &Extras {
        events: EventRule::Named("georadiusstore"),
        misses: MissRule::Always,
        ..Extras::NONE
    },
};

pub(crate) const GEORADIUS_RO: Spec = Spec {
    name: "georadius_ro",
    since: "3.2.10",
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| around_point(cx, args, false, reply)),
    extras: &Extras::NONE,
    ..GEORADIUS
};

pub(crate) const GEORADIUSBYMEMBER: Spec = Spec {
    name: "georadiusbymember",
    summary: "Returns the locations within a radius of a stored location.",
    arity: Arity::AtLeast(5),
    keys: Keys::Radius(5),
    run: Run::Keys(|cx, args, reply| around_member(cx, args, true, reply)),
    ..GEORADIUS
};

pub(crate) const GEORADIUSBYMEMBER_RO: Spec = Spec {
    name: "georadiusbymember_ro",
    since: "3.2.10",
    keys: Keys::At(1),
    flags: GEORADIUS_RO.flags,
    run: Run::Keys(|cx, args, reply| around_member(cx, args, false, reply)),
    extras: &Extras::NONE,
    ..GEORADIUSBYMEMBER
};

fn around_point(
    cx: &mut Context<'_>,
    args: Args<'_>,
    may_store: bool,
    reply: &mut Reply<'_>,
) -> Outcome {
    let points = cx.owned(args.at(1))?;
    let centre = GeoPoint::parse(args.at(2), args.at(3))?;
    run(cx, args, &points, Some(centre), 4, may_store, reply)
}

fn around_member(
    cx: &mut Context<'_>,
    args: Args<'_>,
    may_store: bool,
    reply: &mut Reply<'_>,
) -> Outcome {
    let points: SortedSet = cx.owned(args.at(1))?;
    let centre = match points.view().len() {
        0 => None,
        _ => Some(point_of(points.view(), args.at(2))?),
    };
    run(cx, args, &points, centre, 3, may_store, reply)
}

/// Reads the arguments from the radius on, and searches. Without a centre, because there is no key, the radius may be anything,
/// as in Redis.
fn run<'a>(
    cx: &mut Context<'_>,
    args: Args<'a>,
    points: &SortedSet,
    centre: Option<GeoPoint>,
    radius: usize,
    may_store: bool,
    reply: &mut Reply<'_>,
) -> Outcome {
    let mut query = GeoQuery { centre, ..GeoQuery::default() };
    if centre.is_some() {
        let (shape, unit) = parse_radius(args.at(radius), args.at(radius + 1))?;
        (query.shape, query.unit) = (Some(shape), unit);
    }
    let mut at = radius + 2;
    while at < args.len() {
        at += match query.read_option(args, at)? {
            0 if may_store && at + 1 < args.len() => {
                query.stores_distances = match &*args.at(at).to_ascii_lowercase() {
                    b"store" => false,
                    b"storedist" => true,
                    _ => return Err(Error::Syntax),
                };
                query.destination = Some(args.at(at + 1));
                2
            }
            0 => return Err(Error::Syntax),
            words => words,
        };
    }
    query.run(cx, points.view(), "STORE option in GEORADIUS", reply)
}
