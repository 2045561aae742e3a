//! Ordinary commands on the source: its statistics, the keys of a command, and copies of single keys.

use std::collections::BTreeMap;

use bytes::Bytes;

use trellis::base::limits::COMMAND_BYTES_MAX;
use trellis::client::Value;
use trellis::commands::lookup;
use trellis::protocol::rdb::{self, Key};

use crate::commands::import::loader::Loader;
use crate::connection::errors::{Code, has_code, is_unsupported};
use crate::connection::resp::{Args, Connection, Endpoint, args, info_fields, scan_page, scan_request, strings, text};
use crate::failure::Failure;
use crate::scan::libraries::sources_in;

/// Limits of one request for copies. A single key may be larger.
pub(super) const COPY_KEYS_MAX: usize = 500;
const COPY_BYTES_MAX: i64 = 8 << 20;
/// The databases that are counted one by one without `INFO`.
const DATABASES_MAX: u64 = 65_536;

/// A database and a key in it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyId {
    pub(super) database: u64,
    pub(super) name: Bytes,
}

/// A key as it was at an offset of the replication stream. An absent key has an empty value.
pub(super) struct KeyCopy {
    pub(super) offset: u64,
    pub(super) key: Key,
    /// The size of its `DUMP` payload.
    pub(super) size: usize,
}

pub(super) struct Source {
    pub(super) endpoint: Endpoint,
    /// `None` after a request has failed or was cancelled.
    connection: Option<Connection>,
    /// The server has `PEXPIRETIME`, which Redis 7 added.
    has_expire_time: bool,
    /// The user may run `INFO`.
    has_info: bool,
}

/// The end of the replication stream, from the reply of `INFO replication` or of `ROLE`.
fn offset_in(reply: &Value) -> Option<u64> {
    match reply {
        Value::Array(role) => match role[..] {
            [_, Value::Int(offset), _] | [_, _, _, _, Value::Int(offset)] => offset.try_into().ok(),
            _ => None,
        },
        info => info_fields(info).get("master_repl_offset")?.parse().ok(),
    }
}

impl Source {
    pub(super) async fn connect(endpoint: Endpoint) -> Result<Self, Failure> {
        let mut connection = endpoint.connect().await?;
        let replies = connection.pipeline(vec![args!["PEXPIRETIME", ""], args!["INFO", "replication"]]).await?;
        let source = Self {
            endpoint,
            connection: Some(connection),
            has_expire_time: !is_unsupported(&replies[0]),
            has_info: !matches!(replies[1], Value::Error(_)),
        };
        if has_code(&replies[1], Code::NoAuth) { Err(source.refusal(&replies[1])) } else { Ok(source) }
    }

    /// Returns the reply to a command that does not write. It may be an error.
    pub(super) async fn ask(&mut self, command: Args) -> Result<Value, Failure> {
        Ok(self.pipeline(vec![command]).await?.remove(0))
    }

    /// Reconnects once, because the source may have closed an idle connection. The commands must not write.
    async fn pipeline(&mut self, commands: Vec<Args>) -> Result<Vec<Value>, Failure> {
        if let Some(mut connection) = self.connection.take()
            && let Ok(replies) = connection.pipeline(commands.clone()).await
        {
            self.connection = Some(connection);
            return Ok(replies);
        }

        let mut connection = self.endpoint.connect().await?;
        let replies = connection.pipeline(commands).await?;
        self.connection = Some(connection);
        Ok(replies)
    }

    pub(super) fn refusal(&self, reply: &Value) -> Failure {
        let hint = if has_code(reply, Code::NoAuth) { " Give --source-password-file" } else { "" };
        Failure::Request(format!("{} refused: {}{hint}", self.endpoint.server, text(reply)))
    }

    /// Returns `None` if the user may not run `INFO`.
    pub(super) async fn info(&mut self, section: &str) -> Result<Option<BTreeMap<String, String>>, Failure> {
        match self.ask(args!["INFO", section]).await? {
            _ if !self.has_info => Ok(None),
            refusal @ Value::Error(_) => Err(self.refusal(&refusal)),
            reply => Ok(Some(info_fields(&reply))),
        }
    }

    pub(super) async fn field(&mut self, section: &str, name: &str) -> Result<Option<String>, Failure> {
        Ok(self.info(section).await?.and_then(|mut fields| fields.remove(name)))
    }

    fn offset_command(&self) -> Args {
        if self.has_info { args!["INFO", "replication"] } else { args!["ROLE"] }
    }

    /// The end of the source's replication stream.
    pub(super) async fn offset(&mut self) -> Result<u64, Failure> {
        let reply = self.ask(self.offset_command()).await?;
        offset_in(&reply)
            .ok_or_else(|| Failure::Request(format!("--follow needs INFO or ROLE: {}", self.refusal(&reply))))
    }

    /// The number of keys in each database that has any, if the user may learn it.
    pub(super) async fn databases(&mut self) -> Result<Option<BTreeMap<u64, u64>>, Failure> {
        let parse = |(name, fields): (String, String)| {
            let keys = fields.strip_prefix("keys=")?.split(',').next()?;
            Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
        };
        if let Some(info) = self.info("keyspace").await? {
            return Ok(Some(info.into_iter().filter_map(parse).collect()));
        }

        let mut counts = BTreeMap::new();
        for database in 0..DATABASES_MAX {
            match &self.pipeline(vec![args!["SELECT", database.to_string()], args!["DBSIZE"]]).await?[..] {
                [Value::Simple(_), Value::Int(keys)] => {
                    if *keys > 0 {
                        counts.insert(database, keys.unsigned_abs());
                    }
                }
                [refusal, Value::Int(_)] if has_code(refusal, Code::Generic) && database > 0 => break,
                _ => return Ok(None),
            }
        }
        Ok(Some(counts))
    }

    /// Returns the next cursor, unless the page is the last, and the keys.
    pub(super) async fn scan_page(
        &mut self,
        database: u64,
        cursor: &str,
    ) -> Result<(Option<String>, Vec<Bytes>), Failure> {
        scan_page(&self.pipeline(scan_request(database, cursor)).await?).map_err(|reply| self.refusal(reply))
    }

    pub(super) async fn times_to_live(&mut self, database: u64, names: &[Bytes]) -> Result<Vec<Value>, Failure> {
        let keys: Vec<KeyId> = names.iter().map(|name| KeyId { database, name: name.clone() }).collect();
        let ttls = self.for_each_key(&keys, |name| vec![args!["PTTL", name]]).await?;
        ttls.iter().find(|ttl| matches!(ttl, Value::Error(_))).map(|error| self.refusal(error)).map_or(Ok(ttls), Err)
    }

    /// The keys of a command. The source is asked unless they are at fixed positions of a command that Trellis knows.
    pub(super) async fn keys_of(&mut self, command: &[Bytes]) -> Result<Vec<Bytes>, Failure> {
        let known =
            lookup(&command[0]).map(|known| command.get(1).and_then(|name| known.subcommand(name)).unwrap_or(known));
        if let Some(known) = known.filter(|known| !known.has_movable_keys() && known.takes(command.len())) {
            return Ok(known.key_indices(command.len()).map(|index| command[index].clone()).collect());
        }
        Ok(strings(self.pipeline(vec![[args!["COMMAND", "GETKEYS"], command.to_vec()].concat()]).await?.remove(0)))
    }

    /// Runs commands for each key in its database, and returns the last reply for each. The others must succeed.
    async fn for_each_key(
        &mut self,
        keys: &[KeyId],
        each: impl Fn(&Bytes) -> Vec<Args>,
    ) -> Result<Vec<Value>, Failure> {
        let mut commands = Vec::new();
        let mut last_indices = Vec::new();
        let mut selected = None;
        for KeyId { database, name } in keys {
            if selected.replace(database) != Some(database) {
                commands.push(args!["SELECT", database.to_string()]);
            }
            commands.extend(each(name));
            last_indices.push(commands.len() - 1);
        }

        let mut replies = self.pipeline(commands).await?;
        let last = last_indices.into_iter().map(|index| std::mem::replace(&mut replies[index], Value::Null)).collect();
        replies.iter().find(|reply| matches!(reply, Value::Error(_))).map_or(Ok(last), |error| Err(self.refusal(error)))
    }

    /// Reads as many of the first keys as fit in one request. Each is read in a transaction, so that its value, expiry
    /// time and offset belong together.
    pub(super) async fn copy(&mut self, keys: &[KeyId], with_offsets: bool) -> Result<Vec<KeyCopy>, Failure> {
        let keys = &keys[..keys.len().min(COPY_KEYS_MAX)];
        let sizes = self.for_each_key(keys, |name| vec![args!["MEMORY", "USAGE", name]]).await?;
        let mut bytes = 0;
        let mut fitting = 0;
        while fitting < sizes.len() && bytes < COPY_BYTES_MAX {
            if let Value::Int(size) = sizes[fitting] {
                bytes += size;
            }
            fitting += 1;
        }
        let keys = &keys[..fitting];

        let expiry = if self.has_expire_time { "PEXPIRETIME" } else { "PTTL" };
        let offset_command = with_offsets.then(|| self.offset_command());
        let transaction = |name: &Bytes| {
            let reads = [args!["MULTI"], args!["DUMP", name], args![expiry, name], args!["TIME"]];
            reads.into_iter().chain(offset_command.clone()).chain([args!["EXEC"]]).collect()
        };
        let replies = self.for_each_key(keys, transaction).await?;

        let copies = keys.iter().zip(&replies).map(|(id, reply)| self.parse_copy(id.clone(), reply).ok_or(reply));
        copies.collect::<Result<_, _>>().map_err(|reply| self.refusal(reply))
    }

    fn parse_copy(&self, KeyId { database, name }: KeyId, reply: &Value) -> Option<KeyCopy> {
        let Value::Array(results) = reply else { return None };
        let [payload, Value::Int(expiry), Value::Array(time), info @ ..] = &results[..] else { return None };
        let part = |index: usize| text(time.get(index)?).parse::<i64>().ok();
        let base = if self.has_expire_time { 0 } else { part(0)? * 1000 + part(1)? / 1000 };

        let (value, size) = match payload {
            Value::Null => (rdb::Value::Empty, 0),
            Value::Bulk(payload) => {
                // Any other payload may be that of a Trellis source. `RESTORE` checks it.
                let decoded = rdb::decode_dump(payload, COMMAND_BYTES_MAX as u64);
                let decoded = decoded.unwrap_or_else(|| Ok(rdb::Value::Collection(payload.clone(), None)));
                (decoded.unwrap_or_else(|error| rdb::Value::Unsupported(error.to_string())), payload.len())
            }
            other => (rdb::Value::Unsupported(text(other)), 0),
        };

        let key = Key { database, name, expires_at: (*expiry >= 0).then(|| base.saturating_add(*expiry)), value };
        Some(KeyCopy { offset: info.first().and_then(offset_in).unwrap_or(0), key, size })
    }

    /// Copies databases key by key, for a server that does not allow replicas.
    pub(super) async fn scan(
        &mut self,
        databases: impl Iterator<Item = u64>,
        loader: &mut Loader<'_>,
    ) -> Result<(), Failure> {
        let now = loader.cluster_time().await?;
        match self.ask(args!["FUNCTION", "LIST", "WITHCODE"]).await? {
            reply @ Value::Array(_) => loader.take_libraries(sources_in(reply)).await?,
            refusal if is_unsupported(&refusal) => {}
            refusal => loader.progress.print(&format!("warning: cannot copy function libraries: {}", text(&refusal))),
        }

        for database in databases {
            let mut next = Some("0".to_owned());
            while let Some(cursor) = next {
                let (cursor, names) = self.scan_page(database, &cursor).await?;
                let mut keys: Vec<KeyId> = names.into_iter().map(|name| KeyId { database, name }).collect();
                while !keys.is_empty() {
                    let copies = self.copy(&keys, false).await?;
                    keys.drain(..copies.len());
                    loader.progress.step(copies.len() as u64);
                    for copy in copies {
                        loader.take_key(copy.key, now).await?;
                    }
                }
                next = cursor;
            }
        }
        loader.flush().await
    }
}
