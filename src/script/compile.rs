//! Checks that a script compiles, and reads its flags.

use bytes::Bytes;

use super::{Failure, execute};
use crate::base::reply::Wire;
use crate::commands::ErrorText;
use crate::commands::eval::{Call, EntryPoint, SOURCE_BYTES_MAX, Script, sha1_hex};

impl Script {
    pub(crate) fn compile(source: &[u8]) -> Result<Self, ErrorText> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(format!("ERR a script may have at most {SOURCE_BYTES_MAX} bytes").into());
        }
        let sha = sha1_hex(source);
        let declares_writes = source.starts_with(b"#!").then(|| parse_shebang(source)).transpose()?;
        let call = Call {
            inputs: None,
            sha: &sha,
            source,
            entry_point: EntryPoint::Script,
            user: None,
            client: Default::default(),
            key_count: 0,
            args: Vec::new(),
        };
        execute(&call, None, Wire::Resp2, &mut Vec::new())
            .map_err(|(Failure::Raised(text) | Failure::Stopped(text))| text)?;
        Ok(Self { sha, source: Bytes::copy_from_slice(source), function: None, declares_writes })
    }
}

/// Returns true unless the flags include `no-writes`.
fn parse_shebang(source: &[u8]) -> Result<bool, ErrorText> {
    let line = String::from_utf8_lossy(&source[..memchr::memchr(b'\n', source).ok_or("ERR Invalid script shebang")?]);
    let mut words = line.split_ascii_whitespace();
    let mut writes = true;
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}").into());
    }
    for word in words {
        for flag in word
            .strip_prefix("flags=")
            .ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?
            .split_terminator(',')
        {
            match flag {
                "no-writes" => writes = false,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}").into()),
            }
        }
    }
    Ok(writes)
}
