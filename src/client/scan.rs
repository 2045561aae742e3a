//! Streams the keys of the cluster, holding one page in memory at a time.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream};
use futures_util::{StreamExt, TryStreamExt};

use super::error::{Error, ErrorKind};
use super::requests::RequestOverrides;
use super::{Client, Result, clock};
use crate::base::database::{DATABASES, DISABLED, stored_key};
use crate::base::level::Level;
use crate::protocol::resp::value::Value;

/// Approximate number of keys per page.
const PAGE_KEYS: &str = "1000";

/// Delay before retrying a page that failed with `NOQUORUM`.
const QUORUM_PAUSE: Duration = Duration::from_millis(250);

/// The position of a scan.
struct ScanState {
    /// The cursor of the next page, or `None` after the last page.
    cursor: Option<Bytes>,
    page: VecDeque<Bytes>,
}

impl Client {
    /// Streams the keys that match a Redis glob pattern, in no particular order. A key that exists throughout the scan
    /// is returned at least once, and may be repeated if the cluster changes.
    pub fn scan<P: AsRef<[u8]>>(&self, pattern: P) -> impl Stream<Item = Result<Bytes>> + Send + use<P> {
        self.scan_stream(0, Bytes::copy_from_slice(pattern.as_ref()), None)
    }

    /// Streams all keys, reading as many replicas as `level` requires. A key written at that level is never missed,
    /// even if its coordinator has just failed. The result may include deleted keys.
    pub fn scan_replicas(&self, level: Level) -> impl Stream<Item = Result<Bytes>> + Send + use<> {
        // At level one a coordinator is enough.
        self.scan_stream(0, Bytes::from_static(b"*"), Some(level).filter(|level| *level != Level::One))
    }

    /// Streams the stored keys of all databases whose user's key matches, reading as many replicas as `level` requires.
    #[doc(hidden)]
    pub fn scan_databases(&self, pattern: &[u8], level: Level) -> impl Stream<Item = Result<Bytes>> + Send + use<> {
        let client = self.clone();
        let pattern = Bytes::copy_from_slice(pattern);
        let level = Some(level).filter(|level| *level != Level::One);
        let counted = async move {
            let databases = stream::iter(0..client.databases().await?);
            Ok::<_, Error>(databases.flat_map(move |database| client.scan_stream(database, pattern.clone(), level)))
        };
        stream::once(counted).try_flatten()
    }

    /// The number of databases, which is 1 while a member runs an older release.
    #[doc(hidden)]
    pub async fn databases(&self) -> Result<u8> {
        match self.send_to_any(&[stored_key(1, b"PING")], true, RequestOverrides { level: None, timeout: None }).await {
            Ok(_) => Ok(DATABASES),
            Err(error) if [DISABLED, "ERR unknown command"].iter().any(|text| error.to_string().starts_with(text)) => {
                Ok(1)
            }
            Err(error) => Err(error),
        }
    }

    fn scan_stream(
        &self,
        database: u8,
        pattern: Bytes,
        replica_level: Option<Level>,
    ) -> impl Stream<Item = Result<Bytes>> + Send + use<> {
        let client = self.clone();
        let begin = ScanState { cursor: Some(Bytes::from_static(b"0")), page: VecDeque::new() };
        stream::try_unfold((client, pattern, begin), move |(client, pattern, mut state)| async move {
            loop {
                if let Some(key) = state.page.pop_front() {
                    return Ok(Some((key, (client, pattern, state))));
                }
                let Some(cursor) = state.cursor.take() else { return Ok(None) };
                state = client.page(database, cursor, &pattern, replica_level).await?;
            }
        })
    }

    async fn page(
        &self,
        database: u8,
        cursor: Bytes,
        pattern: &Bytes,
        replica_level: Option<Level>,
    ) -> Result<ScanState> {
        let fixed = |text: &'static str| Bytes::from_static(text.as_bytes());
        let mut args = vec![
            stored_key(database, b"SCAN"),
            cursor,
            fixed("MATCH"),
            pattern.clone(),
            fixed("COUNT"),
            fixed(PAGE_KEYS),
        ];
        if replica_level.is_some() {
            args.extend([fixed("FROM"), fixed("REPLICAS")]);
        }

        let overrides = RequestOverrides { level: replica_level, timeout: None };
        let deadline = self.deadline(overrides);
        let page = loop {
            match self.send_to_any(&args, true, overrides).await {
                // A long scan can briefly lose its quorum while members join or leave.
                Err(error)
                    if error.kind() == ErrorKind::NoQuorum && replica_level.is_some() && clock::now() < deadline =>
                {
                    tokio::time::sleep(QUORUM_PAUSE).await;
                }
                page => break page?,
            }
        };

        let Value::Array(parts) = &page else { return Err(Error::unexpected(page)) };
        let [Value::Bulk(cursor), Value::Array(keys)] = &parts[..] else { return Err(Error::unexpected(page)) };
        let key = |key: &Value| {
            if let Value::Bulk(key) = key { Ok(stored_key(database, key)) } else { Err(Error::unexpected(key)) }
        };
        let cursor = (cursor != "0").then(|| cursor.clone());
        Ok(ScanState { cursor, page: keys.iter().map(key).collect::<Result<_>>()? })
    }
}
