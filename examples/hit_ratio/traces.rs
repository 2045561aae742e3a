//! Deterministic synthetic workloads, modelled on the patterns in public cache traces.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};

/// Approximate number of distinct keys.
pub(crate) const FOOTPRINT: u64 = 200_000;
/// Requests per trace.
pub(crate) const REQUESTS: u64 = 3_000_000;

/// An access pattern.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trace {
    /// A static Zipf distribution with this exponent.
    Zipf(f64),
    /// Zipf 1.0, but a quarter of the requests are for keys that are used only once.
    OneHit,
    /// Zipf 1.0, with a scan of the next eighth of the keys after every `FOOTPRINT / 2` requests.
    Scans,
    /// Every second request cycles through `FOOTPRINT / 8` keys.
    Loop,
    /// The popular keys change gradually.
    Drift,
    /// The popular keys change abruptly, three times per trace.
    Shifts,
    /// Keys are created sequentially, and recent keys are the most popular.
    Sessions,
}

impl Trace {
    pub(crate) const ALL: [Self; 9] = [
        Self::Zipf(0.8),
        Self::Zipf(1.0),
        Self::Zipf(1.2),
        Self::OneHit,
        Self::Scans,
        Self::Loop,
        Self::Drift,
        Self::Shifts,
        Self::Sessions,
    ];

    pub(crate) fn name(self) -> String {
        match self {
            Self::Zipf(exponent) => format!("Zipf {exponent:.1}"),
            Self::OneHit => "Zipf 1.0, a quarter asked for once".into(),
            Self::Scans => "Zipf 1.0 and scans".into(),
            Self::Loop => "Zipf 1.0 and a loop".into(),
            Self::Drift => "popularity that drifts".into(),
            Self::Shifts => "popularity that shifts".into(),
            Self::Sessions => "sessions".into(),
        }
    }

    /// Generates the sequence of requested keys.
    pub(crate) fn keys(self) -> Vec<u64> {
        let mut random = SmallRng::seed_from_u64(1);
        let exponent = if let Self::Zipf(exponent) = self { exponent } else { 1.0 };
        let zipf = |keys: u64| Zipf::new(keys as f64, exponent).expect("there are keys");
        let (all, quarter) = (zipf(FOOTPRINT), zipf(FOOTPRINT / 4));
        let mut draw = |zipf: &Zipf<f64>| zipf.sample(&mut random) as u64;
        let mut dice = SmallRng::seed_from_u64(2);
        let one = |n: u64| match self {
            Self::Zipf(_) => draw(&all),
            Self::OneHit if dice.random_range(0..4) == 0 => FOOTPRINT + n,
            Self::OneHit => draw(&all),
            Self::Scans => {
                let (round, at) = (n / (FOOTPRINT * 5 / 8), n % (FOOTPRINT * 5 / 8));
                let scanned = at.checked_sub(FOOTPRINT / 2);
                scanned.map_or_else(|| draw(&all), |at| (round * FOOTPRINT / 8 + at) % FOOTPRINT)
            }
            Self::Loop if n.is_multiple_of(2) => FOOTPRINT + n / 2 % (FOOTPRINT / 8),
            Self::Loop => draw(&all),
            // Scatter ranks over the sliding window, so that popularity is independent of age.
            Self::Drift => draw(&quarter) * 7_919 % (FOOTPRINT / 4) + n * FOOTPRINT / REQUESTS,
            Self::Shifts => (draw(&all) + n * 4 / REQUESTS * (FOOTPRINT / 3)) % FOOTPRINT,
            Self::Sessions => (FOOTPRINT + n / 8).saturating_sub(draw(&quarter)),
        };
        (0..REQUESTS).map(one).collect()
    }
}
