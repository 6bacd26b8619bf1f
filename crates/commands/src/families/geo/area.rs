//! The area in which points are searched, and the ranges of scores that can lie in it.

use std::ops::Range;

use super::point::{
    EARTH_RADIUS_METRES, GeoPoint, LATITUDE_MAX, LONGITUDE_MAX, STEPS, cell, interleaved,
};

/// An area around a point. Lengths are in metres.
#[derive(Clone, Copy, Debug)]
pub(super) enum SearchShape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// The area is covered by at most this many cells in a row.
const CELLS: f64 = 3.0;

impl SearchShape {
    /// Returns the distance of a point from the centre, or `None` if it is outside.
    pub(super) fn distance(self, centre: GeoPoint, point: GeoPoint) -> Option<f64> {
        match self {
            Self::Circle { radius } => {
                Some(centre.distance(point)).filter(|distance| *distance <= radius)
            }
            Self::Box { width, height } => {
                let beside = GeoPoint { longitude: centre.longitude, ..point };
                let is_inside = centre.distance_of_latitudes(point) <= height / 2.0
                    && point.distance(beside) <= width / 2.0;
                is_inside.then(|| centre.distance(point))
            }
        }
    }

    /// Returns ascending ranges of scores in which all points of the area lie, and some others.
    pub(super) fn scores(self, centre: GeoPoint) -> Vec<Range<f64>> {
        let (across, along) = match self {
            Self::Circle { radius } => (radius, radius),
            Self::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let height = (along / EARTH_RADIUS_METRES).to_degrees();
        let clamped = |latitude: f64| latitude.clamp(-LATITUDE_MAX, LATITUDE_MAX);
        let latitudes = (clamped(centre.latitude - height), clamped(centre.latitude + height));
        let width = half_width(across, latitudes.0.abs().max(latitudes.1.abs()));
        // A cell of the grid has 360 degrees, divided by two that many times. It is as small as the number of cells allows.
        let fits = |steps: u32| {
            let cells = f64::from(1_u32 << steps);
            width * cells <= CELLS * LONGITUDE_MAX
                && (latitudes.1 - latitudes.0) * cells <= CELLS * 2.0 * LATITUDE_MAX
        };
        let shift = STEPS - (1..=STEPS).take_while(|steps| fits(*steps)).last().unwrap_or(0);
        let cells =
            |from: f64, to: f64, max: f64| cell(from, max) >> shift..=cell(to, max) >> shift;
        let mut ranges = Vec::new();
        for (west, east) in longitudes(centre.longitude, width) {
            for longitude in cells(west, east, LONGITUDE_MAX) {
                for latitude in cells(latitudes.0, latitudes.1, LATITUDE_MAX) {
                    let first = interleaved(longitude, latitude);
                    ranges.push(first << (2 * shift)..(first + 1) << (2 * shift));
                }
            }
        }
        merged(ranges)
    }
}

/// Returns how many degrees to the east or west a point can be that is this many metres away, up to this latitude.
fn half_width(metres: f64, latitude: f64) -> f64 {
    let angle = metres / (2.0 * EARTH_RADIUS_METRES);
    let sine = angle.min(std::f64::consts::FRAC_PI_2).sin() / latitude.to_radians().cos();
    match sine < 1.0 {
        // A little more, since all numbers here are rounded.
        true => (2.0 * sine.asin()).to_degrees() * (1.0 + 1e-9),
        false => LONGITUDE_MAX,
    }
}

/// Returns the longitudes within `width` degrees: two ranges if they cross the date line.
fn longitudes(centre: f64, width: f64) -> Vec<(f64, f64)> {
    let west = centre - width;
    let east = centre + width;
    match () {
        () if width >= LONGITUDE_MAX => vec![(-LONGITUDE_MAX, LONGITUDE_MAX)],
        () if west < -LONGITUDE_MAX => {
            vec![(-LONGITUDE_MAX, east), (west + 2.0 * LONGITUDE_MAX, LONGITUDE_MAX)]
        }
        () if east > LONGITUDE_MAX => {
            vec![(-LONGITUDE_MAX, east - 2.0 * LONGITUDE_MAX), (west, LONGITUDE_MAX)]
        }
        () => vec![(west, east)],
    }
}

/// Sorts ranges, and joins those that touch or overlap.
fn merged(mut ranges: Vec<Range<u64>>) -> Vec<Range<f64>> {
    ranges.sort_unstable_by_key(|range| range.start);
    let mut merged: Vec<Range<f64>> = Vec::new();
    for range in ranges {
        let range = range.start as f64..range.end as f64;
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_place_inside_has_a_score_in_the_ranges() {
        let mut seed = 1_u64;
        let mut random = |max: f64| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            ((seed >> 11) as f64 / (1_u64 << 53) as f64 * 2.0 - 1.0) * max
        };
        let mut point =
            || GeoPoint { longitude: random(LONGITUDE_MAX), latitude: random(LATITUDE_MAX) };
        let points: Vec<GeoPoint> = (0..2000).map(|_| point()).collect();
        for (number, centre) in (0..400).map(|number| (number, point())) {
            let metres = 10_f64.powf(2.0 + f64::from(number % 60) / 10.0);
            for shape in [
                SearchShape::Circle { radius: metres },
                SearchShape::Box { width: metres, height: metres / 3.0 },
                SearchShape::Box { width: metres / 3.0, height: metres },
            ] {
                let ranges = shape.scores(centre);
                assert!(ranges.len() <= 40, "{}", ranges.len());
                for point in points
                    .iter()
                    .chain([&centre])
                    .filter(|point| shape.distance(centre, **point).is_some())
                {
                    let score = point.score();
                    assert!(
                        ranges.iter().any(|range| range.contains(&score)),
                        "{shape:?} {centre:?} {point:?}"
                    );
                }
            }
        }
    }
}
