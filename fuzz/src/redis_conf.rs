//! The fuzz target for `redis.conf` and ACL files. It writes its files to the working directory.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use trellis::commands::canonical_rules;
use trellis::config::quantity::parse_size;

use crate::redis_files::{Directive, RedisConfig, read_acl};

const FILE: &str = "redis.conf";

fn read(text: &[u8]) -> Option<Vec<Directive>> {
    fs::write(FILE, text).expect("the working directory is writable");
    RedisConfig::read(Path::new(FILE)).ok().map(|config| config.directives)
}

fn quoted(directive: &Directive) -> String {
    let quote = |arg: &Bytes| format!(" \"{}\"", String::from_iter(arg.iter().map(|byte| format!("\\x{byte:02x}"))));
    format!("{}{}\n", directive.name, String::from_iter(directive.args.iter().map(quote)))
}

/// The directives must survive quoting, and the canonical rules of a user must be their own canonical form.
pub(crate) fn fuzz(input: &[u8]) {
    // Without slashes, even escaped ones, `include` cannot leave the directory. `resp_request` covers the escapes.
    let text = Vec::from_iter(input.iter().map(|byte| if b"/\\".contains(byte) { b'_' } else { *byte }));
    let (directives, acl) = (read(&text).unwrap_or_default(), read_acl(Path::new(FILE)).unwrap_or_default());
    let written = String::from_iter(directives.iter().map(quoted));
    let again = read(written.as_bytes()).expect("quoted directives are valid");
    assert_eq!(String::from_iter(again.iter().map(quoted)), written);
    for directive in directives.iter().chain(&acl) {
        let _ = (directive.words(), directive.text().map(parse_size));
        if let ("user", [name, words @ ..]) = (directive.name.as_str(), &directive.args[..])
            && let Ok(rules) = canonical_rules(name, words)
        {
            let words = Vec::from_iter(rules.split(|byte| *byte == b' ').map(Bytes::copy_from_slice));
            assert_eq!(canonical_rules(name, &words), Ok(rules));
        }
    }
}
