//! Function libraries in exported files: as a command, or as a JSON line `{"library":"SOURCE"}`. A source that is not
//! UTF-8 uses `library_base64`.

use bytes::Bytes;
use serde_json::{Value as Json, json};

use trellis::base::reply::Wire;
use trellis::client::{Error, Value};
use trellis::protocol::base64;

use crate::arguments::FileFormat;
use crate::connection::cluster::Cluster;
use crate::connection::resp::{Args, args};
use crate::scan::items::with_retries;

/// Returns the source of each library. A cluster of release 0.2.0 has none.
pub(crate) async fn sources(cluster: &Cluster) -> Result<Vec<Bytes>, Error> {
    match with_retries(async || cluster.client.command(["FUNCTION", "LIST", "WITHCODE"]).await).await {
        Err(error) if error.to_string().starts_with("ERR unknown command") => Ok(Vec::new()),
        reply => reply.map(sources_in),
    }
}

/// Reads the reply of `FUNCTION LIST WITHCODE`, in which the source is a library's last field.
pub(crate) fn sources_in(reply: Value) -> Vec<Bytes> {
    let Value::Array(libraries) = reply else { return Vec::new() };
    let last_field = |library| match library {
        Value::Array(mut fields) => fields.pop(),
        Value::Map(mut fields) => fields.pop().map(|(_, value)| value),
        _ => None,
    };
    let source = |library| if let Value::Bulk(source) = last_field(library)? { Some(source) } else { None };
    libraries.into_iter().filter_map(source).collect()
}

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
