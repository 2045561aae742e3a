//! Shows, sets and applies the order in which a connection's pipelined commands are executed.

use bytes::Bytes;

use crate::actors::connection::{ConnectionState, Service};
use crate::actors::router::ClientOptions;
use crate::commands::ErrorText;
use crate::config::PipelineOrder;
use crate::protocol::resp::value::Value;

/// The options for the connection's next batch.
#[inline]
pub(in crate::actors::connection) fn options(entry: &ConnectionState, names_level: bool) -> ClientOptions {
    let is_strict = entry.order.get() == PipelineOrder::Strict;
    let is_on_replica_port = entry.service == Service::Replica;
    ClientOptions { names_level, is_strict, is_on_replica_port, holder: None }
}

/// `TRELLIS ORDER [RELAXED|STRICT]`
pub(in crate::actors::connection) fn show_or_set(entry: &ConnectionState, args: &[Bytes]) -> Result<Value, ErrorText> {
    match args {
        [] => Ok(Value::bulk(entry.order.get().name())),
        [name] => {
            entry.order.set(PipelineOrder::parse(name).ok_or("ERR ORDER must be relaxed or strict")?);
            Ok(Value::OK)
        }
        _ => Err("ERR wrong number of arguments for 'trellis|order' command".into()),
    }
}
