//! Padded base64 (RFC 4648), used for memcached meta keys, HTTP credentials and binary data in JSON.

use base64::engine::general_purpose::{GeneralPurpose, PAD};
use base64::{Engine, alphabet};

/// Like memcached, the decoder ignores unused bits in the last symbol.
const ENGINE: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Encodes `bytes` with padding.
pub fn encode(bytes: &[u8]) -> String {
    ENGINE.encode(bytes)
}

/// Decodes padded base64. Returns `None` if `text` is invalid or empty.
pub fn decode(text: &[u8]) -> Option<Vec<u8>> {
    ENGINE.decode(text).ok().filter(|bytes| !bytes.is_empty())
}

/// Decodes as leniently as memcached. Bytes outside the alphabet are skipped, padding may appear anywhere in a group of
/// four symbols, and the first padded group ends the input.
pub fn decode_lenient(text: &[u8]) -> Option<Vec<u8>> {
    let mut symbols = text.to_vec();
    symbols.retain(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(byte));
    if !symbols.len().is_multiple_of(4) {
        return None;
    }
    if let Some(first) = memchr::memchr(b'=', &symbols) {
        // Each `=` stands for zero bits and shortens the output by one byte. Rewrite the group in canonical form.
        let end = (first / 4 + 1) * 4;
        symbols.truncate(end);
        let mut padding = 0;
        for symbol in symbols[first..].iter_mut().filter(|symbol| **symbol == b'=') {
            *symbol = b'A';
            padding += 1;
        }
        symbols[end - padding..].fill(b'=');
    }
    decode(&symbols)
}

#[doc(hidden)]
pub use super::deprecated::base64::*;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn bytes_round_trip(bytes in prop::collection::vec(any::<u8>(), 1..80)) {
            prop_assert_eq!(decode(encode(&bytes).as_bytes()), Some(bytes));
        }

        #[test]
        fn any_bytes_decode_or_are_refused(bytes: Vec<u8>) {
            if let Some(decoded) = decode(&bytes) {
                prop_assert!(!decoded.is_empty() && decoded.len() <= bytes.len());
                prop_assert_eq!(decode_lenient(&bytes), Some(decoded));
            }
            if let Some(decoded) = decode_lenient(&bytes) {
                prop_assert!(!decoded.is_empty() && decoded.len() <= bytes.len());
            }
        }
    }

    #[test]
    fn bad_text_is_refused() {
        for bad in ["", "a", "ab", "abc", "====", "a===", "ab=c", "ab!=", "YWI=YWI="] {
            assert_eq!(decode(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(decode(b"YWI=").as_deref(), Some(&b"ab"[..]));
    }

    #[test]
    fn lenient_decoding_matches_memcached() {
        for (text, bytes) in [
            ("Y!W\0I=", Some("ab")),
            ("YWI=YWI=", Some("ab")),
            ("YWJj", Some("abc")),
            ("YW=j", Some("a`")),
            ("====", None),
            ("YWI", None),
            ("!!", None),
        ] {
            assert_eq!(decode_lenient(text.as_bytes()).as_deref(), bytes.map(str::as_bytes), "{text}");
        }
    }
}
