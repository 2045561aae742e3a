//! Schedules and formats warnings about unreachable seeds.

use std::net::SocketAddr;

/// Delay before the first warning, which allows for seeds that are still starting. Doubles after each warning.
const FIRST_MS: u64 = 5_000;
/// Maximum interval between warnings.
const PAUSE_MS_MAX: u64 = 300_000;
/// Maximum seeds listed per warning.
const NAMED_MAX: usize = 4;
/// Maximum length of one diagnosis, which may contain untrusted text.
const FINDING_CHARS_MAX: usize = 200;

/// A configured seed and its DNS result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedSeed {
    /// `host:port`.
    pub name: String,
    /// Its addresses, or the resolver's error.
    pub found: Result<Vec<SocketAddr>, String>,
}

#[derive(Debug)]
struct Silent {
    name: String,
    address: Option<SocketAddr>,
    finding: Option<String>,
}

/// Tracks unreachable seeds.
#[derive(Debug, Default)]
pub struct SeedWatch {
    silent: Vec<Silent>,
    answered: bool,
    /// The next warning's time and interval; `None` if there is no problem.
    next: Option<(u64, u64)>,
}

impl SeedWatch {
    /// Updates the state. `answered` means that another node has replied. Returns true if a warning is due; diagnose
    /// [`SeedWatch::to_ask`] before logging it.
    pub fn look(&mut self, now_ms: u64, seeds: &[NamedSeed], own: SocketAddr, answered: bool) -> bool {
        let before = std::mem::take(&mut self.silent);
        self.answered = answered;
        for seed in seeds {
            let (address, finding) = match &seed.found {
                Ok(addresses) if answered || addresses.contains(&own) => continue,
                Ok(addresses) => {
                    let known = before.iter().find(|silent| silent.name == seed.name && silent.address.is_some());
                    (addresses.first().copied(), known.and_then(|silent| silent.finding.clone()))
                }
                Err(reason) => (None, Some(sanitized(&format!("not found: {reason}")))),
            };
            self.silent.push(Silent { name: seed.name.clone(), address, finding });
        }

        if self.silent.is_empty() {
            self.next = None;
            return false;
        }

        let (at, pause_ms) = *self.next.get_or_insert((now_ms + FIRST_MS, FIRST_MS));
        let due = now_ms >= at;
        if due {
            let pause_ms = (pause_ms * 2).min(PAUSE_MS_MAX);
            self.next = Some((now_ms + pause_ms, pause_ms));
        }
        due
    }

    /// The unreachable addresses to diagnose.
    pub fn to_ask(&self) -> Vec<SocketAddr> {
        self.silent.iter().take(NAMED_MAX).filter_map(|silent| silent.address).collect()
    }

    /// Records why a seed is unreachable.
    pub fn learned(&mut self, address: SocketAddr, finding: &str) {
        for silent in self.silent.iter_mut().filter(|silent| silent.address == Some(address)) {
            silent.finding = Some(sanitized(finding));
        }
    }

    /// The warning text, if a problem remains.
    pub fn line(&self) -> Option<String> {
        if self.silent.is_empty() {
            return None;
        }
        let named = self.silent.iter().take(NAMED_MAX).map(|Silent { name, finding, .. }| match finding {
            Some(finding) => format!("{name} ({finding})"),
            None => name.clone(),
        });
        let named = named.collect::<Vec<_>>().join(", ");
        let rest = match self.silent.len().saturating_sub(NAMED_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let what = if self.answered { "some seeds have no address" } else { "no seed answers yet" };
        Some(format!("{what}: {named}{rest}"))
    }

    /// The warning text, if no node has answered.
    pub fn alone(&self) -> Option<String> {
        if self.answered { None } else { self.line() }
    }
}

/// Truncates a diagnosis and replaces control characters.
fn sanitized(finding: &str) -> String {
    finding.chars().take(FINDING_CHARS_MAX).map(|c| if c.is_control() { '?' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn seed(port: u16) -> NamedSeed {
        NamedSeed { name: format!("h:{port}"), found: Ok(vec![at(port)]) }
    }

    fn lost(name: &str) -> NamedSeed {
        NamedSeed { name: name.into(), found: Err("no\nsuch name".into()) }
    }

    #[test]
    fn warnings_back_off() {
        let mut watch = SeedWatch::default();
        let sanitized = (0..1_000_000).step_by(1_000).filter(|now| watch.look(*now, &[seed(1)], at(9), false));
        assert_eq!(
            sanitized.collect::<Vec<u64>>(),
            [5_000, 15_000, 35_000, 75_000, 155_000, 315_000, 615_000, 915_000]
        );
        assert_eq!(watch.line().unwrap(), "no seed answers yet: h:1");
        // An answer resets the backoff.
        assert!(!watch.look(1_000_000, &[seed(1)], at(9), true) && watch.line().is_none());
        assert!(!watch.look(2_000_000, &[seed(1)], at(9), false) && watch.look(2_005_000, &[seed(1)], at(9), false));
    }

    #[test]
    fn unresolved_seed_is_reported_while_connected() {
        let mut watch = SeedWatch::default();
        let sanitized = (0..60_000).step_by(1_000).filter(|now| watch.look(*now, &[lost("x:1"), seed(2)], at(9), true));
        assert_eq!(sanitized.collect::<Vec<u64>>(), [5_000, 15_000, 35_000]);
        assert_eq!(watch.line().unwrap(), "some seeds have no address: x:1 (not found: no?such name)");
        assert_eq!((watch.alone(), watch.to_ask()), (None, vec![]));
    }

    #[test]
    fn diagnosis_persists() {
        let mut watch = SeedWatch::default();
        watch.look(0, &[lost("x:1"), seed(2), seed(9)], at(9), false);
        assert_eq!(watch.to_ask(), [at(2)]);
        watch.learned(at(2), "connection refused");
        watch.learned(at(7), "nobody asked");
        watch.look(1_000, &[lost("x:1"), seed(2), seed(9)], at(9), false);
        let line = "no seed answers yet: x:1 (not found: no?such name), h:2 (connection refused)";
        assert_eq!(watch.alone().unwrap(), line);
    }

    #[test]
    fn own_address_is_ignored_and_warning_is_bounded() {
        let mut watch = SeedWatch::default();
        assert!(!watch.look(0, &[seed(9)], at(9), false) && !watch.look(9_000, &[seed(9)], at(9), false));
        assert_eq!(watch.line(), None);
        let many: Vec<NamedSeed> = (10..110).map(seed).collect();
        watch.look(0, &many, at(9), false);
        for address in &watch.to_ask() {
            watch.learned(*address, &"x".repeat(10_000));
        }
        let line = watch.line().unwrap();
        assert!(line.len() < 1_000 && line.ends_with(" and 96 more"), "{line}");
    }
}
