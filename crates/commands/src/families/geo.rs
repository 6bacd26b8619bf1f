//! Commands on points on a map. They are members of sorted sets, whose scores are the points.

mod area;
pub(crate) mod geoadd;
pub(crate) mod geodist;
pub(crate) mod geohash;
pub(crate) mod geopos;
mod point;
mod query;
pub(crate) mod radius;
pub(crate) mod search;

use annulet_resp::{Error, Reply};

use self::point::GeoPoint;
use crate::api::spec::Spec;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &geoadd::SPEC,
    &geodist::SPEC,
    &geohash::SPEC,
    &geopos::SPEC,
    &radius::GEORADIUS,
    &radius::GEORADIUS_RO,
    &radius::GEORADIUSBYMEMBER,
    &radius::GEORADIUSBYMEMBER_RO,
    &search::GEOSEARCH,
    &search::GEOSEARCHSTORE,
];

/// Returns how many metres a unit of distance has.
fn parse_unit(word: &[u8]) -> Result<f64, Error> {
    match &*word.to_ascii_lowercase() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => {
            let text = "ERR unsupported unit provided. please use M, KM, FT, MI";
            Err(Error::other(text))
        }
    }
}

/// Writes a distance, with four digits after the point.
fn write_distance(distance: f64, reply: &mut Reply<'_>) {
    reply.bulk(format!("{distance:.4}").as_bytes());
}

/// Writes longitude and latitude.
fn write_point(point: GeoPoint, reply: &mut Reply<'_>) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        let text = format!("{degrees:.17}");
        reply.double_text(text.trim_end_matches('0').trim_end_matches('.'));
    }
}
