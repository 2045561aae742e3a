//! Redis glob patterns (`KEYS`, `SCAN MATCH`). Matching does not recurse, and takes at most about one step per 64
//! bytes of the pattern for each byte of the text.
//!
//! `*` any run, `?` any byte, `[abc]` `[^abc]` `[a-c]` one of a set, `\x` the byte itself. As in Redis's
//! `stringmatchlen`, an unclosed set ends with the pattern.

/// Steps of backtracking, per byte of the text and of the pattern, after which [`matches_in_parallel`] is faster.
const STEPS_PER_TEXT_BYTE: usize = 4;
const STEPS_PER_PATTERN_BYTE: usize = 256;

/// Whether `text` matches `pattern`.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    // Backtracking to the last star is sufficient (Kirk Krauss, "Matching Wildcards", 2008).
    let mut p = 0;
    let mut t = 0;
    let mut star: Option<(usize, usize)> = None;
    let mut steps_left = STEPS_PER_TEXT_BYTE * text.len() + STEPS_PER_PATTERN_BYTE * pattern.len();

    while t < text.len() {
        let step = match pattern.get(p) {
            Some(b'*') => {
                star = Some((p + 1, t));
                p += 1;
                continue;
            }
            Some(_) => one(pattern, p, text[t]),
            None => None,
        };
        match (step, star) {
            (Some(next), _) => {
                p = next;
                t += 1;
            }
            (None, Some((after, taken))) => {
                let Some(left) = steps_left.checked_sub(p + 1 - after) else {
                    return matches_in_parallel(pattern, text);
                };
                steps_left = left;
                star = Some((after, taken + 1));
                p = after;
                t = taken + 1;
            }
            (None, None) => return false,
        }
    }

    pattern[p..].iter().all(|b| *b == b'*')
}

/// Tracks every position in the pattern at once, with one bit each (Baeza-Yates and Gonnet, "A new approach to text
/// searching", 1992). Bit `n` is set while the text so far matches the first `n` elements that are not stars.
#[cold]
fn matches_in_parallel(pattern: &[u8], text: &[u8]) -> bool {
    let words = pattern.len() / 64 + 1;
    let set_bit = |bits: &mut [u64], n: usize| bits[n / 64] |= 1 << (n % 64);

    // The positions that each byte may enter, and those that a star follows.
    let mut enters = vec![0; 256 * words];
    let mut stays = vec![0; words];
    let mut p = 0;
    let mut elements = 0;
    while p < pattern.len() {
        if pattern[p] == b'*' {
            set_bit(&mut stays, elements);
            p += 1;
            continue;
        }
        elements += 1;
        let mut next = None;
        for (byte, bits) in (0..=u8::MAX).zip(enters.chunks_mut(words)) {
            if let Some(after) = one(pattern, p, byte) {
                set_bit(bits, elements);
                next = Some(after);
            }
        }
        let Some(next) = next else { return false };
        p = next;
    }

    let mut positions = vec![0; words];
    positions[0] = 1;
    for byte in text {
        let mut carry = 0;
        for ((word, enters), stays) in positions.iter_mut().zip(&enters[usize::from(*byte) * words..]).zip(&stays) {
            let advanced = *word << 1 | carry;
            carry = *word >> 63;
            *word = (advanced & enters) | (*word & stays);
        }
    }

    positions[elements / 64] >> (elements % 64) & 1 == 1
}

/// Matches one byte against the element at `p`. On success, returns the index after that element.
fn one(pattern: &[u8], p: usize, byte: u8) -> Option<usize> {
    match pattern[p] {
        b'?' => Some(p + 1),
        b'[' => set(pattern, p + 1, byte),
        b'\\' if p + 1 < pattern.len() => (pattern[p + 1] == byte).then_some(p + 2),
        plain => (plain == byte).then_some(p + 1),
    }
}

fn set(pattern: &[u8], mut p: usize, byte: u8) -> Option<usize> {
    let negated = pattern.get(p) == Some(&b'^');
    p += usize::from(negated);
    let mut found = false;

    loop {
        match (pattern.get(p), pattern.get(p + 1), pattern.get(p + 2)) {
            (Some(b'\\'), Some(escaped), _) => {
                found |= *escaped == byte;
                p += 2;
            }
            (Some(b']'), ..) => break,
            (None, ..) => {
                p -= 1;
                break;
            }
            (Some(low), Some(b'-'), Some(high)) => {
                found |= (*low.min(high)..=*low.max(high)).contains(&byte);
                p += 3;
            }
            (Some(plain), ..) => {
                found |= *plain == byte;
                p += 1;
            }
        }
    }

    (found != negated).then_some(p + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn patterns_match_as_redis_matches_them() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("a\\*b", "a*b", true),
            ("a\\*b", "axb", false),
            ("[abc", "c", true),
            ("*a*b*", "xxaxxbxx", true),
            ("*a*b", "xxaxxbxx", false),
            ("", "", true),
            ("", "a", false),
            ("a[]b", "a", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn heavy_backtracking_gives_the_same_result() {
        for element in ["a", "?", "[a-c]"] {
            let pattern = format!("*{}b", element.repeat(200));
            let text = "a".repeat(5_000);
            assert!(!matches(pattern.as_bytes(), text.as_bytes()));
            assert!(matches(pattern.as_bytes(), format!("{text}b").as_bytes()));
        }
    }

    proptest! {
        #[test]
        fn both_algorithms_agree(pattern in r"[ab*?\[\]^\\-]{0,9}", text in "[ab*]{0,7}") {
            let pattern = pattern.as_bytes();
            let text = text.as_bytes();
            prop_assert_eq!(matches_in_parallel(pattern, text), matches(pattern, text));
        }

        #[test]
        fn any_bytes_terminate_without_a_panic(pattern: Vec<u8>, text: Vec<u8>) {
            matches(&pattern, &text);
        }

        #[test]
        fn an_escaped_text_matches_itself(text: Vec<u8>) {
            let escaped: Vec<u8> = text.iter().flat_map(|b| [b'\\', *b]).collect();
            prop_assert!(matches(&escaped, &text));
        }
    }
}
