//! Function libraries in exported files: as a command, or as a JSON line `{"library":"SOURCE"}`. A source that is not
//! UTF-8 uses `library_base64`.

use serde_json::{Value as Json, json};

use trellis::base::reply::Wire;
use trellis::client::Value;
use trellis::protocol::base64;

use super::file_format::FileFormat;
use crate::connection::resp::{Args, args};

/// The command that stores a library, whether or not it exists.
pub(crate) fn command(source: &[u8]) -> Args {
    args!["FUNCTION", "LOAD", "REPLACE", source]
}

pub(crate) fn encode(format: FileFormat, source: &[u8]) -> Vec<u8> {
    let line = match (format, str::from_utf8(source)) {
        (FileFormat::Json, Ok(text)) => json!({ "library": text }),
        (FileFormat::Json, Err(_)) => json!({ "library_base64": base64::encode(source) }),
        (FileFormat::Resp, _) => {
            let mut out = Vec::new();
            Value::Array(command(source).into_iter().map(Value::Bulk).collect()).encode(Wire::Resp2, &mut out);
            return out;
        }
    };
    format!("{line}\n").into_bytes()
}

/// Returns the command for a JSON line that holds a library.
pub(crate) fn read(line: &[u8]) -> Option<Args> {
    let Json::Object(fields) = serde_json::from_slice(line).ok()? else { return None };
    let (name, value) = fields.iter().next().filter(|_| fields.len() == 1)?;
    match (name.as_str(), value.as_str()?.as_bytes()) {
        ("library", source) => Some(command(source)),
        ("library_base64", encoded) => Some(command(&base64::decode(encoded)?)),
        _ => None,
    }
}
