//! Finds the members of a sorted set that lie in a circle or a box.
//!
//! A search reads the cell of its center and up to eight neighbors, in a grid whose cells are about as large as the
//! area. The choice and order of the cells are those of Redis, because they determine unsorted results.

use std::f64::consts::PI;

use super::{Cell, EARTH_RADIUS_METERS, Point, SCORE_DEPTH};
use crate::types::sorted_set::Ranking;

/// Half the width of the Web Mercator map.
const HALF_EQUATOR_METERS: f64 = 20_037_726.37;
/// The steps east and north to each cell, in the order of reading.
const NEIGHBORHOOD: [(i64, i64); 9] = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// A shape around a point. Its lengths, and the distances of its matches, are in units of `unit_meters`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Area {
    pub(crate) center: Point,
    pub(crate) shape: Shape,
    pub(crate) unit_meters: f64,
}

/// A member in an [`Area`].
pub(crate) struct Match<'a> {
    pub(crate) member: &'a [u8],
    pub(crate) score: f64,
    pub(crate) meters: f64,
}

impl Area {
    /// The members in the area, cell by cell and in rank order within each.
    pub(crate) fn search(self, set: Ranking<'_>) -> impl Iterator<Item = Match<'_>> {
        let candidates = self.cells().into_iter().flat_map(move |cell| {
            let [start, end] = cell.scores().map(|score| set.rank((score, b"")));
            set.range(start..end)
        });
        candidates.filter_map(move |(score, member)| {
            Some(Match { member, score, meters: self.meters_if_inside(Point::of_score(score))? })
        })
    }

    /// The lowest and highest score of each cell that may have points in the area.
    pub(crate) fn score_ranges(self) -> Vec<[f64; 2]> {
        self.cells().into_iter().map(Cell::scores).map(|[lowest, above]| [lowest, above - 1.0]).collect()
    }

    /// The distance from the center, if the point is in the area.
    pub(crate) fn meters_if_inside(self, point: Point) -> Option<f64> {
        let center = self.center;
        match self.shape {
            Shape::Circle { radius } => {
                Some(center.meters_to(point)).filter(|meters| *meters <= radius * self.unit_meters)
            }
            Shape::Box { width, height } => {
                // The width is measured at the latitude of the point.
                let abreast = Point { latitude: point.latitude, ..center };
                let is_inside = abreast.meters_to(center) <= height * self.unit_meters / 2.0
                    && point.meters_to(abreast) <= width * self.unit_meters / 2.0;
                is_inside.then(|| center.meters_to(point))
            }
        }
    }

    /// The southwest and northeast corners of a box around the area. They are not wrapped to valid coordinates.
    fn bounds(self) -> (Point, Point) {
        let (east, north) = match self.shape {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let Point { longitude, latitude } = self.center;
        let radians = |length: f64| length * self.unit_meters / EARTH_RADIUS_METERS;
        let degree = PI / 180.0;
        let north = radians(north) / degree;
        // The area spans the most longitudes on the side of the nearer pole.
        let widest = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east = radians(east) / widest.to_radians().cos() / degree;
        (
            Point { longitude: longitude - east, latitude: latitude - north },
            Point { longitude: longitude + east, latitude: latitude + north },
        )
    }

    /// Estimates the depth of the finest grid in which nine cells cover the area.
    fn depth(self) -> u32 {
        let radius = match self.shape {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt(),
        };
        let mut meters = radius * self.unit_meters;
        let mut doublings = 0_u32;
        if meters == 0.0 {
            return SCORE_DEPTH;
        }
        while meters < HALF_EQUATOR_METERS {
            meters *= 2.0;
            doublings += 1;
        }
        // Cells get narrower towards the poles.
        let latitude = self.center.latitude.abs();
        doublings.saturating_sub(1 + u32::from(latitude > 66.0) + u32::from(latitude > 80.0)).clamp(1, SCORE_DEPTH)
    }

    fn cells(self) -> Vec<Cell> {
        let (low, high) = self.bounds();
        let mut middle = Cell::containing(self.center, self.depth());
        let is_too_fine = middle.moved(0, 1).corners().1.latitude < high.latitude
            || middle.moved(0, -1).corners().0.latitude > low.latitude
            || middle.moved(1, 0).corners().1.longitude < high.longitude
            || middle.moved(-1, 0).corners().0.longitude > low.longitude;
        if is_too_fine && middle.depth > 1 {
            middle = Cell::containing(self.center, middle.depth - 1);
        }

        let (start, end) = middle.corners();
        let mut cells = Vec::with_capacity(NEIGHBORHOOD.len());
        for (east, north) in NEIGHBORHOOD {
            let is_beyond_bounds = north < 0 && start.latitude < low.latitude
                || north > 0 && end.latitude > high.latitude
                || east < 0 && start.longitude < low.longitude
                || east > 0 && end.longitude > high.longitude;
            // In the coarsest grid, opposite neighbors are the same cell.
            let cell = middle.moved(east, north);
            if (middle.depth == 1 || !is_beyond_bounds) && !cells.contains(&cell) {
                cells.push(cell);
            }
        }
        cells
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::types::collection::Collection;
    use crate::types::sorted_set::{Entry, build};

    /// Random points up to `degrees` from the center along each axis.
    fn points_around(rng: &mut SmallRng, center: Point, degrees: f64, count: u32) -> Collection {
        let mut set = build(&[]);
        for number in 0..count {
            let longitude = (center.longitude + rng.random_range(-degrees..degrees) + 180.0).rem_euclid(360.0) - 180.0;
            let latitude = (center.latitude + rng.random_range(-degrees..degrees)).clamp(-85.0, 85.0);
            let score = Point { longitude, latitude }.score();
            Entry::find(set.view(), &number.to_be_bytes()).put(&mut set.edit(None), score);
        }
        set
    }

    #[test]
    #[cfg_attr(unoptimized, ignore = "slow")]
    fn a_search_equals_a_filter_of_the_whole_set() {
        let mut total = 0;
        for seed in 0..400 {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let longitude =
                if seed % 4 == 0 { rng.random_range(179.99..180.0) } else { rng.random_range(-180.0..180.0) };
            let center = Point { longitude, latitude: rng.random_range(-85.0..85.0) };
            let radius = 10_f64.powf(rng.random_range(0.0..7.5));
            let shape = match rng.random() {
                true => Shape::Circle { radius },
                false => Shape::Box { width: 2.0 * radius, height: radius * rng.random_range(0.1..2.0) },
            };
            let area = Area { center, shape, unit_meters: 1.0 };
            let degrees = radius / 111_000.0;
            let set = points_around(rng, center, 2.0 * degrees, 200);
            let set = Ranking::of(set.view());
            let inside = set.iter().filter(|(score, _)| area.meters_if_inside(Point::of_score(*score)).is_some());
            let mut missed: Vec<_> = inside.map(|(_, member)| member).collect();
            for found in area.search(set) {
                missed.swap_remove(missed.iter().position(|member| *member == found.member).unwrap());
                total += 1;
            }
            // Like Redis, a search that contains a pole can miss members beyond it.
            assert!(missed.is_empty() || center.latitude.abs() + degrees > 90.0, "seed {seed}: {area:?}");
        }
        assert!(total > 10_000);
    }

    #[test]
    fn a_small_search_reads_a_small_part_of_the_set() {
        let center = Point { longitude: 13.4, latitude: 52.5 };
        let set = points_around(&mut SmallRng::seed_from_u64(1), center, 1.0, 5_000);
        let area = Area { center, shape: Shape::Circle { radius: 5.0 }, unit_meters: 1_000.0 };
        let is_read =
            |score| area.cells().iter().map(|cell| cell.scores()).any(|[low, high]| (low..high).contains(&score));
        let read = Ranking::of(set.view()).iter().filter(|(score, _)| is_read(*score)).count();
        assert!((1..250).contains(&read), "{read}");
    }
}
