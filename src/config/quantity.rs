//! Parses durations (`500ms`, `1.5s`, `1h30m`, `7d`) and sizes (`512kb`, `1.5gb`, `512Mi` or bytes). Size units match
//! `redis.conf` and Kubernetes.

use std::time::Duration;

const DURATION_UNITS: [(&str, u64); 5] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
/// Redis's units (`k` is 1000, `kb` is 1024), plus `tb` and the IEC units.
const SIZE_UNITS: [(&[&str], u64); 8] = [
    (&["", "b"], 1),
    (&["k"], 1_000),
    (&["m"], 1_000_000),
    (&["g"], 1_000_000_000),
    (&["kb", "kib", "ki"], 1 << 10),
    (&["mb", "mib", "mi"], 1 << 20),
    (&["gb", "gib", "gi"], 1 << 30),
    (&["tb", "tib", "ti"], 1 << 40),
];

/// What [`parse_duration`] accepts, for error messages.
#[doc(hidden)]
pub const DURATION_SYNTAX: &str = "a number with ms, s, m, h or d, such as 90s or 1h30m (M is ambiguous: m is minutes)";

/// Reads a duration of whole milliseconds. Its parts must have decreasing units. `0` needs no unit.
pub fn parse_duration(mut text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let mut total = 0u64;
    let mut last_factor = u64::MAX;
    loop {
        let (number, rest) = split_number(text);
        let unit;
        (unit, text) = rest.split_at(rest.bytes().take_while(u8::is_ascii_alphabetic).count());
        // `M` often means months.
        let (_, factor) = DURATION_UNITS.iter().find(|(name, _)| unit.eq_ignore_ascii_case(name) && unit != "M")?;
        let (ms, _) = scale(number, *factor).filter(|(_, is_exact)| *is_exact && *factor < last_factor)?;
        total = total.checked_add(ms)?;
        last_factor = *factor;
        if text.is_empty() {
            return Some(Duration::from_millis(total));
        }
    }
}

/// Reads a duration whose unit may be left out for milliseconds, as in `--heartbeat-interval 500`.
pub fn parse_duration_or_ms(text: &str) -> Option<Duration> {
    parse_duration(text)
        .or_else(|| parse_duration(&format!("{text}ms")).filter(|_| text.bytes().all(|c| c.is_ascii_digit())))
}

/// Reads a size in bytes, rounded down. `k`, `m` and `g` are powers of 1000 and other units of 1024, in either case.
pub fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = split_number(text);
    let (_, factor) = SIZE_UNITS.iter().find(|(names, _)| names.iter().any(|name| unit.eq_ignore_ascii_case(name)))?;
    // Refuse fractional bytes (`1.5`, `1.000`), and sizes that round down to 0, which means no limit.
    let is_plausible =
        |(bytes, is_exact): &(u64, bool)| !number.contains('.') || *factor > 1 && (*is_exact || *bytes > 0);
    scale(number, *factor).filter(is_plausible).map(|(bytes, _)| bytes)
}

fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(|c| c.is_ascii_digit() || *c == b'.').count())
}

/// Multiplies a decimal number by `factor`. Returns the whole part, and whether the product is exact.
fn scale(number: &str, factor: u64) -> Option<(u64, bool)> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let divisor = 10u128.checked_pow(fraction.len().try_into().ok()?)?;
    let numerator = whole.parse::<u128>().ok()?.checked_mul(divisor)?.checked_add(fraction.parse().ok()?)?;
    let product = numerator.checked_mul(factor.into())?;
    Some(((product / divisor).try_into().ok()?, product % divisor == 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn durations_have_a_unit() {
        for (text, ms) in [
            ("500ms", 500),
            ("60s", 60_000),
            ("10m", 600_000),
            ("2h", 7_200_000),
            ("7d", 604_800_000),
            ("0", 0),
            ("0s", 0),
            ("5S", 5_000),
            ("1.5s", 1_500),
            ("1h30m", 5_400_000),
            ("1m500ms", 60_500),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for bad in [
            "",
            "5",
            "s",
            "-1s",
            "1M",
            "1h30",
            "30m1h",
            "0.5ms",
            "1.s",
            "1.2.3s",
            "1 s",
            " 1s",
            "1s ",
            "1w",
            "1sec",
            "+1s",
            "99999999999999999999ms",
            "9999999999999999h",
            "٣s",
        ] {
            assert_eq!(parse_duration(bad), None, "{bad}");
        }
    }

    #[test]
    fn bare_numbers_can_mean_milliseconds() {
        assert_eq!(parse_duration_or_ms("1000"), Some(Duration::from_secs(1)));
        assert_eq!(parse_duration_or_ms("2s"), Some(Duration::from_secs(2)));
        assert_eq!(parse_duration_or_ms("two"), None);
    }

    #[test]
    fn sizes_have_the_units_of_redis() {
        for (text, bytes) in [
            ("0", 0),
            ("1000", 1000),
            ("7b", 7),
            ("512k", 512_000),
            ("100m", 100_000_000),
            ("1G", 1_000_000_000),
            ("512kb", 512 << 10),
            ("64mb", 64 << 20),
            ("1gb", 1 << 30),
            ("1GB", 1 << 30),
            ("2tb", 2 << 40),
            ("4GiB", 4 << 30),
            ("512Mi", 512 << 20),
            ("1.5gb", 3 << 29),
            ("0.1kb", 102),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for bad in ["", "kb", "m", "1t", "1.5", "1.000", "0.0001kb", "-1", "1 mb", "99999999999999999999", "99999999tb"]
        {
            assert_eq!(parse_size(bad), None, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused_without_a_panic(text in ".{0,24}") {
            let _ = (parse_duration(&text), parse_duration_or_ms(&text), parse_size(&text));
        }

        #[test]
        fn quantities_round_trip(number in 0u64..1 << 20) {
            prop_assert_eq!(parse_size(&format!("{number}mb")), Some(number << 20));
            prop_assert_eq!(parse_duration(&format!("{number}s")), Some(Duration::from_secs(number)));
        }
    }
}
