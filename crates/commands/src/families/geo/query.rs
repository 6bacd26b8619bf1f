//! Finds the places in an area: what GEOSEARCH, GEORADIUS and their variants have in common.

use std::ops::Range;

use annulet_store::value::{Collection, ScoredMembers, SortedSet, SortedSetEdit, SortedSetView};

use super::area::Shape;
use super::place::Place;
use super::{parse_unit, write_distance, write_place};
use crate::api::prelude::*;
use crate::util::double;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

/// Which places are wanted, and what is returned of them.
#[derive(Default)]
pub(super) struct Query<'a> {
    pub(super) centre: Option<Place>,
    pub(super) shape: Option<Shape>,
    /// Metres in the unit in which distances are returned.
    pub(super) unit: f64,
    pub(super) order: Option<Order>,
    /// The most places to return; 0: all.
    pub(super) count: usize,
    /// Any places are right, not only the nearest.
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_score: bool,
    pub(super) with_place: bool,
    /// The key to which the places are written.
    pub(super) destination: Option<&'a [u8]>,
    /// Distances are written as scores, not places.
    pub(super) stores_distances: bool,
}

/// A place that was found.
struct Found<'a> {
    member: &'a [u8],
    score: f64,
    distance: f64,
}

impl<'a> Query<'a> {
    /// Reads the option at a position, if it is one that all commands have. Returns how many words it takes; 0 if it is not.
    pub(super) fn read_option(&mut self, args: Args<'a>, at: usize) -> Result<usize, Error> {
        match &*args.at(at).to_ascii_lowercase() {
            b"withdist" => self.with_distance = true,
            b"withhash" => self.with_score = true,
            b"withcoord" => self.with_place = true,
            b"any" => self.takes_any = true,
            b"asc" => self.order = Some(Order::Ascending),
            b"desc" => self.order = Some(Order::Descending),
            b"count" if at + 1 < args.len() => {
                let count = parse_integer(args.at(at + 1)).ok_or(Error::NotAnInteger)?;
                match usize::try_from(count) {
                    Ok(count @ 1..) => self.count = count,
                    _ => return Err(Error::Other("ERR COUNT must be > 0".to_owned())),
                }
                return Ok(2);
            }
            _ => return Ok(0),
        }
        Ok(1)
    }

    /// Searches places, and returns or stores them. `store` is the name of the command or option that stores.
    pub(super) fn run(
        mut self,
        cx: &mut Context<'_>,
        (places, store): (SortedSetView<'_>, &str),
        reply: &mut Reply<'_>,
    ) -> Outcome {
        if self.destination.is_some() && (self.with_distance || self.with_score || self.with_place)
        {
            let text = "is not compatible with WITHDIST, WITHHASH and WITHCOORD options";
            return Err(Error::Other(format!("ERR {store} {text}")));
        }
        if self.takes_any && self.count == 0 {
            let text = "ERR the ANY argument requires COUNT argument";
            return Err(Error::Other(text.to_owned()));
        }
        if self.count > 0 && !self.takes_any && self.order.is_none() {
            self.order = Some(Order::Ascending);
        }
        let found = self.search(cx, places)?;
        let Some(destination) = self.destination else {
            self.write(&found, reply);
            return Ok(());
        };
        let mut stored = SortedSet::default();
        for Found { member, score, distance } in &found {
            let score = if self.stores_distances { distance / self.unit } else { *score };
            stored.apply(SortedSetEdit::Add(ScoredMembers::Given(&[(score, member)])));
        }
        reply.integer(found.len() as i64);
        cx.put_collection(destination, stored, Expiry::Never);
        Ok(())
    }

    fn search<'v>(
        &self,
        cx: &mut Context<'_>,
        places: SortedSetView<'v>,
    ) -> Result<Vec<Found<'v>>, Error> {
        let mut found = Vec::new();
        let (Some(centre), Some(shape)) = (self.centre, self.shape) else { return Ok(found) };
        let below = |score| places.count_below(score, false);
        let ranges = shape.scores(centre).into_iter();
        let ranges: Vec<_> = ranges.map(|scores| below(scores.start)..below(scores.end)).collect();
        cx.budget(Cost::Lookups(ranges.iter().map(Range::len).sum()))?;
        'all: for range in ranges {
            for (member, score) in places.range(range) {
                if let Some(distance) = shape.distance(centre, Place::of_score(score)) {
                    found.push(Found { member, score, distance });
                    if self.takes_any && found.len() == self.count {
                        break 'all;
                    }
                }
            }
        }
        match self.order {
            Some(Order::Ascending) => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
            Some(Order::Descending) => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
            None => {}
        }
        if self.count > 0 {
            found.truncate(self.count);
        }
        Ok(found)
    }

    fn write(&self, found: &[Found<'_>], reply: &mut Reply<'_>) {
        let details = [self.with_distance, self.with_score, self.with_place];
        let details = details.into_iter().filter(|with| *with).count();
        reply.array(found.len());
        for Found { member, score, distance } in found {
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
            if self.with_place {
                write_place(Place::of_score(*score), reply);
            }
        }
    }
}

/// Returns where a member is.
pub(super) fn place_of(places: SortedSetView<'_>, member: &[u8]) -> Result<Place, Error> {
    let score = places.score(member);
    score
        .map(Place::of_score)
        .ok_or_else(|| Error::Other("ERR could not decode requested zset member".to_owned()))
}

/// Reads a radius and its unit. Returns it in metres, with the metres in the unit.
pub(super) fn parse_radius(radius: &[u8], unit: &[u8]) -> Result<(Shape, f64), Error> {
    let length = parse_length(radius, "radius")?;
    if length < 0.0 {
        return Err(Error::Other("ERR radius cannot be negative".to_owned()));
    }
    let unit = parse_unit(unit)?;
    Ok((Shape::Circle { radius: length * unit }, unit))
}

/// Reads a width, a height and their unit. Returns them in metres, with the metres in the unit.
pub(super) fn parse_box(width: &[u8], height: &[u8], unit: &[u8]) -> Result<(Shape, f64), Error> {
    let (width, height) = (parse_length(width, "width")?, parse_length(height, "height")?);
    if width < 0.0 || height < 0.0 {
        return Err(Error::Other("ERR height or width cannot be negative".to_owned()));
    }
    let unit = parse_unit(unit)?;
    Ok((Shape::Box { width: width * unit, height: height * unit }, unit))
}

fn parse_length(word: &[u8], name: &str) -> Result<f64, Error> {
    double::parse(word).ok_or_else(|| Error::Other(format!("ERR need numeric {name}")))
}
