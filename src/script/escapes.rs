//! Adapts string literals to LuaJIT. Lua 5.1 ignores the backslash of an unknown escape such as `\.`, whereas LuaJIT
//! rejects it or gives it a newer meaning.

use memchr::{memchr2, memmem};

/// Removes the backslashes that Lua 5.1 ignores.
pub(super) fn normalize(mut source: &[u8]) -> Vec<u8> {
    let (mut out, mut quote) = (Vec::with_capacity(source.len()), None);
    loop {
        let kept = match (quote, source) {
            (_, []) => return out,
            (Some(_), [b'\\', next, ..]) if b"abfnrtv0123456789\\\"'\r\n".contains(next) => 0..2,
            (Some(_), [b'\\', _, ..]) => 1..2,
            (_, [mark @ (b'"' | b'\''), ..]) if quote.is_none_or(|open| open == *mark) => {
                quote = quote.xor(Some(*mark));
                0..1
            }
            (Some(_), _) => 0..1,
            (None, [b'-', b'-', rest @ ..]) => {
                0..2 + long_bracket_len(rest).or_else(|| memchr2(b'\r', b'\n', rest)).unwrap_or(rest.len())
            }
            (None, _) => 0..long_bracket_len(source).unwrap_or(1),
        };
        out.extend_from_slice(&source[kept.clone()]);
        source = &source[kept.end..];
    }
}

/// The length of the text in long brackets, such as `[=[text]=]`, at the start.
fn long_bracket_len(source: &[u8]) -> Option<usize> {
    let rest = source.strip_prefix(b"[")?;
    let level = rest.iter().position(|byte| *byte != b'=').filter(|level| rest[*level] == b'[')?;
    let close = [b"]", &rest[..level], b"]"].concat();
    Some(memmem::find(source, &close).map_or(source.len(), |at| at + close.len()))
}
