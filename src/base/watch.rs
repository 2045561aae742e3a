//! The key state recorded by `WATCH`.

use serde::{Deserialize, Serialize};

use super::hlc::Version;

/// A key's version and liveness, used to detect later writes. Limited to 16 bytes so that it does not enlarge
/// operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedVersion {
    /// The entry's [`Version::time`], even for a tombstone or expired value. 0 if there was no entry.
    pub time: u64,
    /// The entry's [`Version::origin`].
    pub origin: u32,
    /// Whether the key had a live value.
    pub live: bool,
}

/// Length of the text.
const TEXT_BYTES: usize = 25;

impl WatchedVersion {
    /// Records a version and its liveness.
    pub fn new(version: Version, live: bool) -> Self {
        Self { time: version.time, origin: version.origin, live }
    }

    /// Returns the recorded version, or [`Version::ZERO`] if there was no entry.
    pub fn version(self) -> Version {
        Version { time: self.time, origin: self.origin }
    }

    /// Returns true if `now` shows that the key is unchanged. A collected tombstone is not a change, because a later
    /// delete would leave a newer one.
    pub fn is_unchanged(self, now: Self) -> bool {
        let forgotten = now.version() == Version::ZERO;
        self.live == now.live && (self == now || !now.live && forgotten)
    }

    /// Encodes the state for a reply.
    pub fn to_text(self) -> String {
        format!("{}{:016x}{:08x}", u8::from(self.live), self.time, self.origin)
    }

    /// Reads [`Self::to_text`].
    pub fn from_text(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() == TEXT_BYTES)?;
        let live = match text.as_bytes()[0] {
            b'0' => false,
            b'1' => true,
            _ => return None,
        };
        let time = u64::from_str_radix(text.get(1..17)?, 16).ok()?;
        let origin = u32::from_str_radix(text.get(17..)?, 16).ok()?;
        Some(Self { time, origin, live })
    }
}

#[doc(hidden)]
pub use super::deprecated::watch::*;

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(time: u64, live: bool) -> WatchedVersion {
        WatchedVersion { time, origin: u32::from(time > 0), live }
    }

    #[test]
    fn changes_are_detected_by_version_and_liveness() {
        for (then, now, is_unchanged) in [
            (seen(5, true), seen(5, true), true),
            (seen(5, true), seen(6, true), false),
            (seen(5, true), seen(6, false), false),
            // Expired: the version stays, the value does not.
            (seen(5, true), seen(5, false), false),
            (seen(5, true), seen(0, false), false),
            (seen(0, false), seen(0, false), true),
            (seen(0, false), seen(6, true), false),
            // Written and deleted again.
            (seen(0, false), seen(6, false), false),
            (seen(5, false), seen(6, false), false),
            // The tombstone is gone, and nothing came after it.
            (seen(5, false), seen(0, false), true),
        ] {
            assert_eq!(then.is_unchanged(now), is_unchanged, "{then:?} {now:?}");
        }
    }

    #[test]
    fn text_round_trips_and_malformed_text_is_rejected() {
        for seen in [seen(0, false), seen(5, true), WatchedVersion { time: u64::MAX, origin: u32::MAX, live: false }] {
            assert_eq!(WatchedVersion::from_text(seen.to_text().as_bytes()), Some(seen));
        }
        let text = seen(5, true).to_text();
        for bad in ["", &text[1..], &format!("{text}0"), &text.replacen('1', "2", 1), &"x".repeat(25), &"é".repeat(13)]
        {
            assert_eq!(WatchedVersion::from_text(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn size_is_16_bytes() {
        assert_eq!(size_of::<WatchedVersion>(), 16);
    }
}
