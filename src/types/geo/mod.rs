//! Positions on Earth, their distances, and the geohash scores under which a sorted set stores them.
//!
//! A score interleaves 26 bits of longitude with 26 bits of latitude, so each cell of a coarser grid is an interval of
//! scores. The order of the floating-point operations matters: it determines the digits that clients see.

pub(crate) mod search;

/// The radius of the sphere on which Redis measures distances.
const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
const LONGITUDE_MAX: f64 = 180.0;
/// The limit of the Web Mercator projection (EPSG:3857).
const LATITUDE_MAX: f64 = 85.051_128_78;
/// The bits of each coordinate in a score.
const SCORE_DEPTH: u32 = 26;

/// A position in degrees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

impl Point {
    /// Returns true if the point can be stored.
    pub(crate) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    pub(crate) fn score(self) -> f64 {
        Cell::containing(self, SCORE_DEPTH).hash() as f64
    }

    /// The center of a score's cell. Any score has one, because `ZADD` can write to the same set.
    pub(crate) fn of_score(score: f64) -> Self {
        // Scores outside the range of the integers convert as they do in Redis on x86-64.
        let hash = match score {
            ..0.0 => score as i64 as u64,
            _ if score >= u64::MAX as f64 => 0,
            _ => score as u64,
        };
        let cell = Cell { column: even_bits(hash >> 1), row: even_bits(hash), depth: SCORE_DEPTH };
        let (low, high) = cell.corners();
        Self {
            longitude: low.longitude.midpoint(high.longitude).min(LONGITUDE_MAX),
            latitude: low.latitude.midpoint(high.latitude).min(LATITUDE_MAX),
        }
    }

    /// The standard geohash, whose latitudes reach the poles. A score has no bits for the last character.
    pub(crate) fn geohash(self) -> [u8; 11] {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let cell = Cell { row: index(self.latitude, 90.0, SCORE_DEPTH), ..Cell::containing(self, SCORE_DEPTH) };
        std::array::from_fn(|n| if n < 10 { DIGITS[((cell.hash() >> (47 - 5 * n)) & 31) as usize] } else { b'0' })
    }

    /// The great-circle distance, by the haversine formula.
    pub(crate) fn meters_to(self, other: Self) -> f64 {
        let from = self.latitude.to_radians();
        let to = other.latitude.to_radians();
        let east = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if east == 0.0 {
            return EARTH_RADIUS_METERS * (to - from).abs();
        }
        let north = ((to - from) / 2.0).sin();
        let haversine = north * north + from.cos() * to.cos() * east * east;
        2.0 * EARTH_RADIUS_METERS * haversine.sqrt().min(1.0).asin()
    }
}

/// A cell of the grid that divides each axis into `2^depth` parts. As in Redis, the highest longitude and latitude lie
/// just outside the grid.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Cell {
    column: u64,
    row: u64,
    depth: u32,
}

impl Cell {
    fn containing(point: Point, depth: u32) -> Self {
        let column = index(point.longitude, LONGITUDE_MAX, depth);
        let row = index(point.latitude, LATITUDE_MAX, depth);
        Self { column, row, depth }
    }

    fn hash(self) -> u64 {
        (spread_bits(self.column) << 1) | spread_bits(self.row)
    }

    /// The lowest score in the cell, and the lowest above it.
    fn scores(self) -> [f64; 2] {
        [self.hash(), self.hash() + 1].map(|hash| (hash << (2 * (SCORE_DEPTH - self.depth))) as f64)
    }

    /// The southwest and northeast corners.
    fn corners(self) -> (Point, Point) {
        let edge = |index: u64, max: f64| -max + index as f64 / f64::from(1_u32 << self.depth) * (2.0 * max);
        let corner = |offset| Point {
            longitude: edge(self.column + offset, LONGITUDE_MAX),
            latitude: edge(self.row + offset, LATITUDE_MAX),
        };
        (corner(0), corner(1))
    }

    /// The cell that is some steps away. Both axes wrap around.
    fn moved(self, east: i64, north: i64) -> Self {
        let step = |index: u64, by| if by == 0 { index } else { index.wrapping_add_signed(by) % (1 << self.depth) };
        Self { column: step(self.column, east), row: step(self.row, north), ..self }
    }
}

/// The part that contains `degrees`, if the axis from `-max` to `max` has `2^depth` parts.
fn index(degrees: f64, max: f64, depth: u32) -> u64 {
    ((degrees + max) / (2.0 * max) * f64::from(1_u32 << depth)) as u64
}

/// Mask `n` has alternating runs of `2^n` ones and zeros.
const MASKS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Moves bit `n` to bit `2n`.
fn spread_bits(bits: u64) -> u64 {
    (0..5).rev().fold(bits, |bits, n| (bits | (bits << (1 << n))) & MASKS[n])
}

/// Moves bit `2n` to bit `n`, and drops the odd bits.
fn even_bits(bits: u64) -> u64 {
    (0..5).fold(bits & MASKS[0], |bits, n| (bits | (bits >> (1 << n))) & MASKS[n + 1])
}
