//! Ordinary commands on the source: its statistics, the keys of a command, and copies of single keys.

use std::collections::BTreeMap;

use bytes::Bytes;

use trellis::base::limits::COMMAND_BYTES_MAX;
use trellis::client::Value;
use trellis::protocol::commands::lookup;
use trellis::protocol::rdb::{self, Key};

use super::super::import::loader::Loader;
use super::super::resp::{Args, Connection, Endpoint, args, strings};
use super::Failure;

const SCAN_COUNT: &str = "500";

/// A database and a key in it.
pub(super) type KeyId = (u64, Bytes);

/// A key as it was at an offset of the replication stream. An absent key has an empty value.
pub(super) struct KeyCopy {
    pub(super) offset: u64,
    pub(super) key: Key,
    /// The size of its `DUMP` payload.
    pub(super) size: usize,
}

pub(super) struct Source {
    pub(super) endpoint: Endpoint,
    connection: Connection,
    /// The server has `PEXPIRETIME`, which Redis 7 added.
    has_expire_time: bool,
}

fn text(reply: &Value) -> String {
    match reply {
        Value::Bulk(bytes) | Value::Error(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}

fn info_fields(reply: &Value) -> BTreeMap<String, String> {
    let field = |line: &str| line.split_once(':').map(|(name, value)| (name.to_owned(), value.to_owned()));
    text(reply).lines().filter_map(field).collect()
}

fn offset_in(info: &BTreeMap<String, String>) -> u64 {
    info.get("master_repl_offset").and_then(|offset| offset.parse().ok()).unwrap_or(0)
}

impl Source {
    pub(super) async fn connect(endpoint: Endpoint) -> Result<Self, Failure> {
        let mut connection = endpoint.connect().await?;
        let reply = connection.pipeline(vec![args!["PEXPIRETIME", ""]]).await?;
        Ok(Self { endpoint, connection, has_expire_time: !text(&reply[0]).starts_with("ERR unknown") })
    }

    /// Reconnects once, because the source may have closed an idle connection. The commands must not write.
    async fn pipeline(&mut self, commands: Vec<Args>) -> Result<Vec<Value>, Failure> {
        if let Ok(replies) = self.connection.pipeline(commands.clone()).await {
            return Ok(replies);
        }
        self.connection = self.endpoint.connect().await?;
        self.connection.pipeline(commands).await
    }

    fn refusal(&self, reply: &Value) -> Failure {
        let hint = if text(reply).starts_with("NOAUTH") { " Give --source-password-file" } else { "" };
        Failure::Request(format!("{} refused: {}{hint}", self.endpoint.server, text(reply)))
    }

    pub(super) async fn info(&mut self, section: &str) -> Result<BTreeMap<String, String>, Failure> {
        match &self.pipeline(vec![args!["INFO", section]]).await?[0] {
            refusal @ Value::Error(_) => Err(self.refusal(refusal)),
            reply => Ok(info_fields(reply)),
        }
    }

    /// The end of the source's replication stream.
    pub(super) async fn offset(&mut self) -> Result<u64, Failure> {
        Ok(offset_in(&self.info("replication").await?))
    }

    /// The number of keys in each database that has any.
    pub(super) async fn databases(&mut self) -> Result<BTreeMap<u64, u64>, Failure> {
        let parse = |(name, fields): (String, String)| {
            let keys = fields.strip_prefix("keys=")?.split(',').next()?;
            Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
        };
        Ok(self.info("keyspace").await?.into_iter().filter_map(parse).collect())
    }

    /// The keys of a command. The source is asked unless they are at fixed positions of a command that Trellis knows.
    pub(super) async fn keys_of(&mut self, command: &[Bytes]) -> Result<Vec<Bytes>, Failure> {
        let known =
            lookup(&command[0]).map(|known| command.get(1).and_then(|name| known.subcommand(name)).unwrap_or(known));
        if let Some(known) = known.filter(|known| !known.has_movable_keys() && known.takes(command.len())) {
            return Ok(known.key_indices(command.len()).map(|index| command[index].clone()).collect());
        }
        Ok(strings(self.pipeline(vec![[&args!["COMMAND", "GETKEYS"], command].concat()]).await?.remove(0)))
    }

    /// Reads each key in a transaction, so that its value, expiry time and offset belong together.
    pub(super) async fn copy(&mut self, keys: Vec<KeyId>, with_offsets: bool) -> Result<Vec<KeyCopy>, Failure> {
        let (mut commands, mut results, mut selected) = (Vec::new(), Vec::new(), None);
        for (database, name) in &keys {
            commands
                .extend((selected.replace(database) != Some(database)).then(|| args!["SELECT", database.to_string()]));
            let expiry = if self.has_expire_time { "PEXPIRETIME" } else { "PTTL" };
            commands.extend([args!["MULTI"], args!["DUMP", name], args![expiry, name], args!["TIME"]]);
            commands.extend(with_offsets.then(|| args!["INFO", "replication"]));
            results.push(commands.len());
            commands.push(args!["EXEC"]);
        }
        let replies = self.pipeline(commands).await?;
        if let Some(refusal) = replies.iter().find(|reply| matches!(reply, Value::Error(_))) {
            return Err(self.refusal(refusal));
        }
        let copies = keys.into_iter().zip(results).map(|(id, at)| self.parse_copy(id, &replies[at]));
        copies.collect::<Option<_>>().ok_or_else(|| self.connection.lost("unexpected reply to DUMP"))
    }

    fn parse_copy(&self, (database, name): KeyId, reply: &Value) -> Option<KeyCopy> {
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
        Some(KeyCopy { offset: info.first().map_or(0, |info| offset_in(&info_fields(info))), key, size })
    }

    /// Copies databases key by key, for a server that does not allow replicas.
    pub(super) async fn scan(
        &mut self,
        databases: impl Iterator<Item = u64>,
        loader: &mut Loader<'_>,
    ) -> Result<(), Failure> {
        let now = loader.cluster_time().await?;
        for database in databases {
            let mut cursor = "0".to_owned();
            loop {
                let scan = vec![args!["SELECT", database.to_string()], args!["SCAN", cursor, "COUNT", SCAN_COUNT]];
                let names = match &self.pipeline(scan).await?[..] {
                    [Value::Simple(_), Value::Array(page)] if page.len() == 2 => {
                        cursor = text(&page[0]);
                        strings(page[1].clone())
                    }
                    [Value::Simple(_), refusal] | [refusal, ..] => return Err(self.refusal(refusal)),
                    [] => unreachable!("every command has a reply"),
                };
                for copy in self.copy(names.into_iter().map(|name| (database, name)).collect(), false).await? {
                    loader.take_key(copy.key, now).await?;
                    loader.progress.step(1);
                }
                if cursor == "0" {
                    break;
                }
            }
        }
        loader.flush().await
    }
}
