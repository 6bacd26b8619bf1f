//! Finds the points in an area: what GEOSEARCH, GEORADIUS and their variants have in common.

use std::ops::Range;

use annulet_store::value::SortedSetView;

use super::area::SearchShape;
use super::point::GeoPoint;
use super::{parse_unit, write_distance, write_point};
use crate::api::prelude::*;
use crate::util::double;
use crate::util::sorted_set_builder::build_sorted_set;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SortOrder {
    Ascending,
    Descending,
}

/// Which points are wanted, and what is returned of them.
#[derive(Default)]
pub(super) struct GeoQuery<'a> {
    pub(super) centre: Option<GeoPoint>,
    pub(super) shape: Option<SearchShape>,
    /// Metres in the unit in which distances are returned.
    pub(super) unit: f64,
    pub(super) order: Option<SortOrder>,
    /// The most points to return; 0: all.
    pub(super) count: usize,
    /// Any points are right, not only the nearest.
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_score: bool,
    pub(super) with_coordinates: bool,
    /// The key to which the points are written.
    pub(super) destination: Option<&'a [u8]>,
    /// Distances are written as scores, not points.
    pub(super) stores_distances: bool,
}

/// A point that was found.
struct GeoMatch<'a> {
    member: &'a [u8],
    score: f64,
    distance: f64,
}

impl<'a> GeoQuery<'a> {
    /// Reads the option at a position, if it is one that all commands have. Returns how many words it takes; 0 if it is not.
    pub(super) fn read_option(&mut self, args: Args<'a>, at: usize) -> Result<usize, Error> {
        match &*args.at(at).to_ascii_lowercase() {
            b"withdist" => self.with_distance = true,
            b"withhash" => self.with_score = true,
            b"withcoord" => self.with_coordinates = true,
            b"any" => self.takes_any = true,
            b"asc" => self.order = Some(SortOrder::Ascending),
            b"desc" => self.order = Some(SortOrder::Descending),
            b"count" if at + 1 < args.len() => {
                let count = parse_integer(args.at(at + 1)).ok_or(Error::NotAnInteger)?;
                match usize::try_from(count) {
                    Ok(count @ 1..) => self.count = count,
                    _ => return Err(Error::other("ERR COUNT must be > 0")),
                }
                return Ok(2);
            }
            _ => return Ok(0),
        }
        Ok(1)
    }

    /// Searches points, and returns or stores them. `store` is the name of the command or option that stores.
    pub(super) fn run(
        mut self,
        cx: &mut Context<'_>,
        points: SortedSetView<'_>,
        store: &str,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        if self.destination.is_some()
            && (self.with_distance || self.with_score || self.with_coordinates)
        {
            let text = "is not compatible with WITHDIST, WITHHASH and WITHCOORD options";
            return Err(Error::Other(format!("ERR {store} {text}")));
        }
        if self.takes_any && self.count == 0 {
            let text = "ERR the ANY argument requires COUNT argument";
            return Err(Error::other(text));
        }
        if self.count > 0 && !self.takes_any && self.order.is_none() {
            self.order = Some(SortOrder::Ascending);
        }
        let found = self.search(cx, points)?;
        let Some(destination) = self.destination else {
            self.write(&found, reply);
            return Ok(());
        };
        let members = found.iter().map(|GeoMatch { member, score, distance }| {
            (member, if self.stores_distances { distance / self.unit } else { *score })
        });
        let stored = build_sorted_set(members, |bytes| cx.check_foreign_result(bytes))?;
        reply.integer(found.len() as i64);
        cx.put_collection(destination, stored, Expiry::Never);
        Ok(())
    }

    fn search<'v>(
        &self,
        cx: &mut Context<'_>,
        points: SortedSetView<'v>,
    ) -> Result<Vec<GeoMatch<'v>>, Error> {
        let mut found = Vec::new();
        let (Some(centre), Some(shape)) = (self.centre, self.shape) else { return Ok(found) };
        let below = |score| points.count_below(score, false);
        let ranges = shape.scores(centre).into_iter();
        let ranges: Vec<_> = ranges.map(|scores| below(scores.start)..below(scores.end)).collect();
        cx.budget(Cost::Lookups(ranges.iter().map(Range::len).sum()))?;
        'all: for range in ranges {
            for (member, score) in points.range(range) {
                if let Some(distance) = shape.distance(centre, GeoPoint::of_score(score)) {
                    found.push(GeoMatch { member, score, distance });
                    if self.takes_any && found.len() == self.count {
                        break 'all;
                    }
                }
            }
        }
        match self.order {
            Some(SortOrder::Ascending) => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
            Some(SortOrder::Descending) => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
            None => {}
        }
        if self.count > 0 {
            found.truncate(self.count);
        }
        Ok(found)
    }

    fn write(&self, found: &[GeoMatch<'_>], reply: &mut Reply<'_>) {
        let details = [self.with_distance, self.with_score, self.with_coordinates];
        let details = details.into_iter().filter(|with| *with).count();
        reply.array(found.len());
        for GeoMatch { member, score, distance } in found {
            if details > 0 {
                reply.array(details + 1);
            }
            reply.bulk(member);
            if self.with_distance {
                write_distance(distance / self.unit, reply);
            }
            if self.with_score {
                reply.integer(*score as i64);
            }
            if self.with_coordinates {
                write_point(GeoPoint::of_score(*score), reply);
            }
        }
    }
}

/// Returns where a member is.
pub(super) fn point_of(points: SortedSetView<'_>, member: &[u8]) -> Result<GeoPoint, Error> {
    let score = points.score(member);
    score
        .map(GeoPoint::of_score)
        .ok_or_else(|| Error::other("ERR could not decode requested zset member"))
}

/// Reads a radius and its unit. Returns it in metres, with the metres in the unit.
pub(super) fn parse_radius(radius: &[u8], unit: &[u8]) -> Result<(SearchShape, f64), Error> {
    let length = parse_length(radius, "radius")?;
    if length < 0.0 {
        return Err(Error::other("ERR radius cannot be negative"));
    }
    let unit = parse_unit(unit)?;
    Ok((SearchShape::Circle { radius: length * unit }, unit))
}

/// Reads a width, a height and their unit. Returns them in metres, with the metres in the unit.
pub(super) fn parse_box(
    width: &[u8],
    height: &[u8],
    unit: &[u8],
) -> Result<(SearchShape, f64), Error> {
    let width = parse_length(width, "width")?;
    let height = parse_length(height, "height")?;
    if width < 0.0 || height < 0.0 {
        return Err(Error::other("ERR height or width cannot be negative"));
    }
    let unit = parse_unit(unit)?;
    Ok((SearchShape::Box { width: width * unit, height: height * unit }, unit))
}

fn parse_length(word: &[u8], name: &str) -> Result<f64, Error> {
    double::parse(word).ok_or_else(|| Error::Other(format!("ERR need numeric {name}")))
}
