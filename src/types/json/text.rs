//! Reads canonical JSON text, which `parse` produces: it is valid, has no spaces, and spells each value in one way.

use std::borrow::Cow;

/// A member of an object, whose name has its quotes, or an element of an array, whose name is empty.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) value: &'a [u8],
}

fn string_len(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        at += memchr::memchr2(b'"', b'\\', text.get(at..)?)?;
        if text[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// The length of the value that `text` starts with, or `None` if a string, array or object is cut off.
pub(super) fn value_len(text: &[u8]) -> Option<usize> {
    if !matches!(text.first()?, b'"' | b'[' | b'{') {
        return Some(text.iter().position(|byte| matches!(byte, b',' | b']' | b'}')).unwrap_or(text.len()));
    }
    let mut at = 0;
    let mut depth = 0_usize;
    loop {
        match text.get(at)? {
            b'"' => at += string_len(&text[at..])? - 1,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
        if depth == 0 {
            return Some(at);
        }
    }
}

/// Takes the value that `text` starts with.
pub(super) fn take_value<'a>(text: &mut &'a [u8]) -> &'a [u8] {
    value_len(text).and_then(|len| text.split_off(..len)).unwrap_or_default()
}

/// Takes a name and its colon.
pub(super) fn take_name<'a>(text: &mut &'a [u8]) -> &'a [u8] {
    let name = take_value(text);
    text.split_off_first();
    name
}

/// Takes the bracket or comma before a member. At the end of the container, takes its bracket and returns false.
pub(super) fn take_separator(text: &mut &[u8]) -> bool {
    if let [b'[', b']', rest @ ..] | [b'{', b'}', rest @ ..] = *text {
        *text = rest;
        return false;
    }
    matches!(text.split_off_first(), Some(b'[' | b'{' | b','))
}

/// The members of an array or object. Any other value has none.
pub(super) struct Members<'a> {
    rest: &'a [u8],
    has_names: bool,
}

impl<'a> Members<'a> {
    pub(super) fn of(text: &'a [u8]) -> Self {
        Self { rest: if let [b'[' | b'{', ..] = text { text } else { &[] }, has_names: text.starts_with(b"{") }
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = Member<'a>;

    fn next(&mut self) -> Option<Member<'a>> {
        take_separator(&mut self.rest).then(|| {
            let name = if self.has_names { take_name(&mut self.rest) } else { &[] };
            Member { name, value: take_value(&mut self.rest) }
        })
    }
}

/// Appends a name and its colon, unless the name is empty.
pub(super) fn put_name(out: &mut Vec<u8>, name: &[u8]) {
    if !name.is_empty() {
        out.extend_from_slice(name);
        out.push(b':');
    }
}

/// Ends a container whose members were each followed by a comma.
pub(crate) fn close(out: &mut Vec<u8>, is_object: bool) {
    out.pop_if(|last| *last == b',');
    out.push(if is_object { b'}' } else { b']' });
}

/// The text of an array or object with these members.
pub(crate) fn join(members: &[Member<'_>], is_object: bool) -> Vec<u8> {
    let mut out = vec![if is_object { b'{' } else { b'[' }];
    for member in members {
        put_name(&mut out, member.name);
        out.extend_from_slice(member.value);
        out.push(b',');
    }
    close(&mut out, is_object);
    out
}

/// Appends the text of a string.
pub(crate) fn put_string(out: &mut Vec<u8>, content: &str) {
    serde_json::to_writer(out, content).expect("writing to a vector cannot fail");
}

/// The content of a string, or `None` for any other value.
pub(crate) fn string(text: &[u8]) -> Option<Cow<'_, str>> {
    match text {
        [b'"', content @ .., _] if !content.contains(&b'\\') => str::from_utf8(content).ok().map(Cow::Borrowed),
        [b'"', ..] => serde_json::from_slice(text).ok().map(Cow::Owned),
        _ => None,
    }
}

/// What `JSON.GET` puts between tokens.
#[derive(Clone, Copy, Default)]
pub(crate) struct Spacing<'a> {
    pub(crate) indent: &'a [u8],
    pub(crate) newline: &'a [u8],
    pub(crate) space: &'a [u8],
}

impl Spacing<'_> {
    /// Returns `None` if the result exceeds `bytes_max`.
    pub(crate) fn apply(self, mut text: &[u8], bytes_max: usize) -> Option<Cow<'_, [u8]>> {
        if self.indent.is_empty() && self.newline.is_empty() && self.space.is_empty() {
            return Some(text.into());
        }

        let mut out = Vec::new();
        let mut depth = 0;
        while !text.is_empty() {
            let len = match text {
                [b'"', ..] => string_len(text)?,
                [b'[', b']', ..] | [b'{', b'}', ..] => 2,
                _ => 1,
            };
            let token = text.split_off(..len)?;

            let opens = matches!(token, b"[" | b"{");
            let closes = matches!(token, b"]" | b"}");
            depth = depth + usize::from(opens) - usize::from(closes);
            (out.len() + depth * self.indent.len() <= bytes_max).then_some(())?;

            out.extend_from_slice(if closes { b"" } else { token });
            if opens || closes || token == b"," {
                out.extend_from_slice(self.newline);
                for _ in 0..depth {
                    out.extend_from_slice(self.indent);
                }
            } else if token == b":" {
                out.extend_from_slice(self.space);
            }
            out.extend_from_slice(if closes { token } else { b"" });
        }
        Some(out.into())
    }
}
