//! Lists the keys of all databases without repeating one, in constant memory.
//!
//! A key's place in a scan depends only on its name, and is the same on every node. Each page is cut to the places
//! between its two cursors, so no two pages share a key, whichever nodes answer and however their tables change.

use std::collections::HashSet;

use bytes::Bytes;
use futures_util::stream::{self, Stream, TryStreamExt};

use trellis::actors::router::cursor_at;
use trellis::base::database::stored_key;
use trellis::client::{Error, Level, Value};

use crate::connection::cluster::Cluster;
use crate::connection::retry::with_retries;

/// Streams the stored keys that match. A key that exists throughout the scan is returned exactly once.
pub(super) fn distinct_keys(
    cluster: &Cluster,
    databases: u8,
    pattern: &[u8],
) -> impl Stream<Item = Result<Bytes, Error>> {
    let pages = stream::try_unfold((0, 0), move |(database, from)| async move {
        if database == databases {
            return Ok(None);
        }
        let (next, keys) = with_retries(|| page(cluster, database, from, pattern)).await?;
        let keys = between(keys, from, next).into_iter().map(Ok);
        Ok::<_, Error>(Some((stream::iter(keys), (database + u8::from(next == 0), next))))
    });
    pages.try_flatten()
}

/// Returns the next cursor and the stored keys.
async fn page(cluster: &Cluster, database: u8, cursor: u64, pattern: &[u8]) -> Result<(u64, Vec<Bytes>), Error> {
    let mut args = vec![stored_key(database, b"SCAN"), cursor.to_string().into(), "MATCH".into()];
    args.extend([Bytes::copy_from_slice(pattern), "COUNT".into(), "1000".into()]);
    if cluster.level != Some(Level::One) {
        args.extend(["FROM".into(), "REPLICAS".into()]);
    }

    let reply = cluster.client.pipeline(vec![args], cluster.level).await.remove(0)?;
    parse(database, &reply).ok_or_else(|| Error::unexpected(reply))
}

fn parse(database: u8, reply: &Value) -> Option<(u64, Vec<Bytes>)> {
    let Value::Array(parts) = reply else { return None };
    let [Value::Bulk(next), Value::Array(keys)] = &parts[..] else { return None };
    let key = |key: &Value| if let Value::Bulk(key) = key { Some(stored_key(database, key)) } else { None };
    Some((str::from_utf8(next).ok()?.parse().ok()?, keys.iter().map(key).collect::<Option<_>>()?))
}

/// The distinct keys from one cursor up to the next. A `next` of 0 is the end of the scan.
fn between(mut keys: Vec<Bytes>, from: u64, next: u64) -> Vec<Bytes> {
    let places = from..=next.wrapping_sub(1);
    let mut seen = HashSet::new();
    keys.retain(|key| places.contains(&cursor_at(key)) && seen.insert(key.clone()));
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_pages_yield_each_key_once() {
        let keys: Vec<Bytes> = (0..100).map(|n| stored_key(3, format!("key:{n}").as_bytes())).collect();
        for boundary in keys.iter().map(|key| cursor_at(key)) {
            let twice = || [&keys[..], &keys].concat();
            let found = [between(twice(), 0, boundary), between(twice(), boundary, 0)].concat();
            assert!(found.len() == keys.len() && keys.iter().all(|key| found.contains(key)));
        }
    }
}
