//! A point on the globe, and the number that stands for it as a score.
//!
//! Longitude and latitude are divided into 2^26 cells each. The bits of both numbers alternate in the score, so that points
//! with near scores are near each other. Scores and distances are those of Redis, to the bit.

use annulet_resp::Error;

use crate::util::double;

pub(super) const LONGITUDE_MAX: f64 = 180.0;
/// As far from the equator as maps in the Mercator projection reach.
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;
/// Bits for each of longitude and latitude.
pub(super) const STEPS: u32 = 26;
pub(super) const EARTH_RADIUS_METRES: f64 = 6_372_797.560_856;

/// A point, in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct GeoPoint {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl GeoPoint {
    /// Reads longitude and latitude.
    pub(super) fn parse(longitude: &[u8], latitude: &[u8]) -> Result<Self, Error> {
        let longitude = double::parse(longitude).ok_or(Error::NotAFloat)?;
        let latitude = double::parse(latitude).ok_or(Error::NotAFloat)?;
        match longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX {
            true => Ok(Self { longitude, latitude }),
            false => Err(Error::Other(format!(
                "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
            ))),
        }
    }

    /// Returns the score of the point.
    pub(super) fn score(self) -> f64 {
        interleaved(cell(self.longitude, LONGITUDE_MAX), cell(self.latitude, LATITUDE_MAX)) as f64
    }

    /// Returns the middle of the cell that a score stands for.
    pub(super) fn of_score(score: f64) -> Self {
        let bits = score as u64;
        Self {
            longitude: middle(gathered(bits >> 1), LONGITUDE_MAX),
            latitude: middle(gathered(bits), LATITUDE_MAX),
        }
    }

    /// Returns the distance to another point in metres, on a sphere.
    pub(super) fn distance(self, other: Self) -> f64 {
        let from = self.latitude.to_radians();
        let to = other.latitude.to_radians();
        let across = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if across == 0.0 {
            return self.distance_of_latitudes(other);
        }
        let along = ((to - from) / 2.0).sin();
        let chord = along * along + from.cos() * to.cos() * across * across;
        2.0 * EARTH_RADIUS_METRES * chord.sqrt().asin()
    }

    /// Returns how far another point is to the north or to the south, in metres.
    pub(super) fn distance_of_latitudes(self, other: Self) -> f64 {
        EARTH_RADIUS_METRES * (other.latitude.to_radians() - self.latitude.to_radians()).abs()
    }
}

/// Returns the number of the cell, from `-max` on, in which a coordinate lies.
pub(super) fn cell(degrees: f64, max: f64) -> u32 {
    ((degrees + max) / (2.0 * max) * f64::from(1_u32 << STEPS)) as u32
}

fn middle(cell: u32, max: f64) -> f64 {
    let edge = |cell: f64| -max + cell / f64::from(1_u32 << STEPS) * (2.0 * max);
    let low = edge(f64::from(cell));
    let high = edge(f64::from(cell) + 1.0);
    ((low + high) / 2.0).clamp(-max, max)
}

/// Returns a number whose bits alternate: those of the latitude are at even positions.
pub(super) fn interleaved(longitude: u32, latitude: u32) -> u64 {
    spread(longitude) << 1 | spread(latitude)
}

/// How far the bits of a number move when they are spread, and which positions they may be in then.
const SPREADING: [(u32, u64); 5] = [
    (16, 0x0000_ffff_0000_ffff),
    (8, 0x00ff_00ff_00ff_00ff),
    (4, 0x0f0f_0f0f_0f0f_0f0f),
    (2, 0x3333_3333_3333_3333),
    (1, 0x5555_5555_5555_5555),
];

/// Puts a zero before each bit.
fn spread(bits: u32) -> u64 {
    SPREADING.iter().fold(bits.into(), |bits, (by, points)| (bits | bits << by) & points)
}

/// Returns the bits at even positions.
fn gathered(bits: u64) -> u32 {
    let mut bits = bits & SPREADING[4].1;
    for (by, points) in
        [(1, SPREADING[3].1), (2, SPREADING[2].1), (4, SPREADING[1].1), (8, SPREADING[0].1)]
    {
        bits = (bits | bits >> by) & points;
    }
    (bits | bits >> 16) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_found_again_from_its_score() {
        for (longitude, latitude) in
            [(13.361389, 38.115556), (0.0, 0.0), (-180.0, -85.0), (180.0, 85.05112878)]
        {
            let point = GeoPoint { longitude, latitude };
            let again = GeoPoint::of_score(point.score());
            assert!((again.longitude - longitude).abs() < 1e-5, "{again:?}");
            assert!((again.latitude - latitude).abs() < 1e-5, "{again:?}");
        }
        let palermo = GeoPoint { longitude: 13.361389, latitude: 38.115556 };
        assert_eq!(palermo.score(), 3_479_099_956_230_698.0);
        let catania = GeoPoint { longitude: 15.087269, latitude: 37.502669 };
        assert_eq!(palermo.distance(catania).round(), 166_274.0);
    }
}
