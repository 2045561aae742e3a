//! The `import` command. Preserves the order of commands on each key and pipelines the rest, so that network latency
//! does not limit throughput. Buffers `LANES` batches and a few chunks of the file, unless a single value is larger.

use std::fs::File;
use std::io::{self, BufRead, Write};
use std::path::Path;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc;

use trellis::base::database::{split, stored_key};
use trellis::base::slot::Slot;
use trellis::client::{Error, Value};
use trellis::options::text::Text;
use trellis::protocol::commands::lookup;
use trellis::protocol::dump;

use super::arguments::FileFormat;
use super::cluster::Cluster;
use super::progress::Progress;
use super::terminal::line;
use super::{Failure, lines};
use session::Session;
use source::Source;

mod session;
mod source;

/// Bytes of the file read at once.
const CHUNK_BYTES: usize = 256 * 1024;
/// Pieces read ahead.
const CHUNKS_AHEAD: usize = 4;
/// Keys are divided by slot into this many lanes, each with at most one batch in flight.
const LANES: usize = 8;
/// Maximum commands per batch.
const BATCH_OPS: usize = 2000;
/// A batch is sent when it reaches this size.
const BATCH_BYTES: usize = 1024 * 1024;

/// A command or parse error, with its line or command number, counted from 1.
#[derive(Debug, PartialEq, Eq)]
struct Parsed {
    number: u64,
    command: Result<Vec<Bytes>, String>,
}

/// The command that stores an entry.
fn command(lines::Entry { key, value, ttl, flags, is_collection }: lines::Entry) -> Vec<Bytes> {
    let (database, name) = split(&key);
    let key = key.slice_ref(name);
    let ttl_ms = ttl.map(|ttl| Bytes::from(ttl.as_millis().to_string()));
    if flags == 0 && !is_collection {
        let set = [stored_key(database, b"SET"), key, value].into_iter();
        return set.chain(ttl_ms.into_iter().flat_map(|ms| [Bytes::from_static(b"PX"), ms])).collect();
    }
    // Only `RESTORE` can carry flags. A TTL of 0 means no expiry.
    let ttl_ms = ttl_ms.unwrap_or(Bytes::from_static(b"0"));
    let payload = if is_collection { value } else { dump::pack(&value, flags) };
    vec![stored_key(database, b"RESTORE"), key, ttl_ms, payload, Bytes::from_static(b"REPLACE")]
}

/// Returns the lane of a single-key command. Other commands return `None` and must wait for all earlier ones.
fn lane(command: &[Bytes]) -> Option<usize> {
    let mut keys =
        lookup(split(command.first()?).1).filter(|known| !known.has_movable_keys())?.key_indices(command.len());
    let key = command.get(keys.next()?)?;
    keys.next().is_none().then(|| usize::from(Slot::of(key).0) % LANES)
}

#[derive(Default)]
struct Lane {
    commands: Vec<Vec<Bytes>>,
    numbers: Vec<u64>,
    bytes: usize,
    is_in_flight: bool,
}

/// A completed batch: its lane, command numbers and results.
type Batch = (Option<usize>, Vec<u64>, Vec<Result<Value, Error>>);

/// The state of a running import.
struct Import<'a> {
    cluster: &'a Cluster,
    lanes: [Lane; LANES],
    in_flight: FuturesUnordered<LocalBoxFuture<'a, Batch>>,
    progress: Progress,
    unit: &'static str,
}

impl Import<'_> {
    /// Queues a command or reports its parse error. Fails only if the cluster is unreachable.
    async fn take(&mut self, Parsed { number, command }: Parsed) -> Result<(), Failure> {
        let command = match command {
            Ok(command) => command,
            Err(why) => {
                self.fail(number, &why);
                return Ok(());
            }
        };
        let Some(n) = lane(&command) else {
            self.flush().await?;
            let results = self.cluster.client.pipeline(vec![command], self.cluster.level).await;
            return self.record_batch((None, vec![number], results));
        };
        let lane = &mut self.lanes[n];
        lane.bytes += command.iter().map(Bytes::len).sum::<usize>();
        lane.commands.push(command);
        lane.numbers.push(number);
        if lane.commands.len() >= BATCH_OPS || lane.bytes >= BATCH_BYTES { self.send(n).await } else { Ok(()) }
    }

    /// Sends a lane's batch, once the one before it is done.
    async fn send(&mut self, n: usize) -> Result<(), Failure> {
        while self.lanes[n].is_in_flight {
            self.await_batch().await?;
        }
        let Lane { commands, numbers, .. } = std::mem::take(&mut self.lanes[n]);
        if !commands.is_empty() {
            self.lanes[n].is_in_flight = true;
            let (client, level) = (self.cluster.client.clone(), self.cluster.level);
            let batch = async move { (Some(n), numbers, client.pipeline(commands, level).await) };
            self.in_flight.push(Box::pin(batch));
        }
        Ok(())
    }

    async fn await_batch(&mut self) -> Result<(), Failure> {
        match self.in_flight.next().await {
            Some(batch) => self.record_batch(batch),
            None => Ok(()),
        }
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        for n in 0..LANES {
            self.send(n).await?;
        }
        while !self.in_flight.is_empty() {
            self.await_batch().await?;
        }
        Ok(())
    }

    fn record_batch(&mut self, (lane, numbers, results): Batch) -> Result<(), Failure> {
        if let Some(n) = lane {
            self.lanes[n].is_in_flight = false;
        }
        let mut lost = None;
        for (number, result) in numbers.into_iter().zip(results) {
            match result {
                Ok(_) => self.progress.done += 1,
                Err(error) => {
                    self.fail(number, &error.to_string());
                    let failure = self.cluster.failure(&error);
                    lost = lost.or(matches!(failure, Failure::Unreachable(_)).then_some(failure));
                }
            }
        }
        self.progress.show();
        lost.map_or(Ok(()), Err)
    }

    fn fail(&mut self, number: u64, why: &str) {
        self.progress.fail(&format!("{} {number}: {why}", self.unit));
    }
}

/// Imports a file, or standard input if that is `-`.
pub(crate) async fn run(cluster: &Cluster, file: &Path, format: Option<FileFormat>) -> Result<(), Failure> {
    // A pipe may be slow, and the client must keep serving its connections.
    let path = file.to_owned();
    let opened = tokio::task::spawn_blocking(move || open(&path)).await.map_err(io::Error::other)?;
    let (text, total) = opened.map_err(|error| Failure::Usage(format!("{}: {error}", file.display())))?;
    let detected = source::detect(text.head());
    let detected =
        detected.map_err(|why| Failure::Request(format!("{}: nothing was imported: {why}", file.display())))?;
    let format = format.unwrap_or(detected);
    let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || read_ahead(Source::new(text.into_reader(), format), &sender));
    let mut import = Import {
        cluster,
        lanes: Default::default(),
        in_flight: FuturesUnordered::new(),
        progress: Progress::of("imported", total, true),
        unit: format.unit(),
    };
    let mut lost = Ok(());
    let broken = loop {
        let Some(chunk) = chunks.recv().await else { break Some("because the reader failed".into()) };
        for found in chunk.commands {
            if lost.is_ok() {
                lost = import.take(found).await;
            }
        }
        import.progress.step(chunk.bytes as u64);
        if chunk.end.is_some() || lost.is_err() {
            break chunk.end.and_then(Result::err);
        }
    };
    if lost.is_ok() {
        lost = import.flush().await;
    }
    conclude(cluster, import.progress, broken, lost)
}

fn conclude(
    cluster: &Cluster,
    progress: Progress,
    broken: Option<String>,
    lost: Result<(), Failure>,
) -> Result<(), Failure> {
    let has_failed = progress.failed > 0;
    let (summary, json) = progress.finish();
    if cluster.json {
        line(&json.to_string())?;
    } else {
        writeln!(io::stderr(), "{summary}")?;
    }
    lost?;
    match broken {
        Some(why) => Err(Failure::Request(format!("stopped {why}"))),
        None if has_failed => Err(Failure::Reported),
        None => Ok(()),
    }
}

/// Opens the input and returns its size, if known.
fn open(file: &Path) -> io::Result<(Text, Option<u64>)> {
    if file.as_os_str() == "-" {
        return Ok((Text::new(io::stdin())?, None));
    }
    let file = File::open(file)?;
    let metadata = file.metadata()?;
    Ok((Text::new(file)?, metadata.is_file().then_some(metadata.len())))
}

/// The commands in about `CHUNK_BYTES` of a file.
#[derive(Default)]
struct Chunk {
    commands: Vec<Parsed>,
    bytes: usize,
    /// Set in the last piece: why reading stopped.
    end: Option<Result<(), String>>,
}

fn read_ahead(mut source: Source<impl BufRead>, chunks: &mpsc::Sender<Chunk>) {
    let mut session = Session::default();
    loop {
        let (mut chunk, start) = (Chunk::default(), source.offset);
        while chunk.end.is_none() && chunk.bytes < CHUNK_BYTES {
            chunk.end = match source.read() {
                Ok(Some(found)) => session.take(found, &mut chunk.commands).err().map(Err),
                Ok(None) => Some(session.finish()),
                Err(why) => Some(Err(why)),
            };
            chunk.bytes = source.offset - start;
        }
        let is_last = chunk.end.is_some();
        if chunks.blocking_send(chunk).is_err() || is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Parses `file` in chunks of `chunk` bytes. Returns the commands and the final result.
    fn found(format: FileFormat, file: &[u8], chunk: usize) -> (Vec<Parsed>, Result<(), String>) {
        let (mut source, mut found) = (Source::new(io::BufReader::with_capacity(chunk, file), format), Vec::new());
        loop {
            match source.read() {
                Ok(Some(next)) => found.push(next),
                end => return (found, end.map(drop)),
            }
        }
    }

    #[test]
    fn line_numbers_include_blank_and_invalid_lines() {
        let file = b"{\"key\":\"a\",\"value\":\"1\"}\n\nnonsense\r\n{\"key\":\"b\",\"value\":\"2\",\"ttl_ms\":5}";
        for chunk in [1, 7, 1000] {
            let (found, end) = found(FileFormat::Json, file, chunk);
            assert_eq!((found.len(), end), (3, Ok(())));
            assert_eq!(found[0], Parsed { number: 1, command: Ok(vec!["SET".into(), "a".into(), "1".into()]) });
            assert!(found[1].number == 3 && found[1].command.is_err());
            let with_ttl = ["SET", "b", "2", "PX", "5"].map(Bytes::from).to_vec();
            assert_eq!(found[2], Parsed { number: 4, command: Ok(with_ttl) });
        }
    }

    #[test]
    fn uses_restore_only_for_entries_with_flags() {
        let of = |ttl_ms: Option<u64>, flags| {
            let ttl = ttl_ms.map(std::time::Duration::from_millis);
            command(lines::Entry { key: "k".into(), value: "v".into(), ttl, flags, is_collection: false })
        };
        let words = |line: &str| line.split(' ').map(|word| word.to_owned().into()).collect::<Vec<Bytes>>();
        assert_eq!(of(None, 0), words("SET k v"));
        assert_eq!(of(Some(5), 0), words("SET k v PX 5"));
        for (ttl_ms, summary) in [(None, "0"), (Some(5), "5")] {
            let [restore, key, ttl, payload, replace] = &of(ttl_ms, 7)[..] else { panic!("another command") };
            assert_eq!([restore, key, ttl, replace], ["RESTORE", "k", summary, "REPLACE"]);
            assert_eq!(dump::unpack(payload), Some(("v".into(), 7)));
            assert_eq!(lane(&of(ttl_ms, 7)), lane(&of(ttl_ms, 0)));
        }
    }

    #[test]
    fn parsing_stops_at_a_protocol_error() {
        let file = b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\nSET b 1\r\n*1\r\n+OK\r\n*2\r\n$3\r\nDEL\r\n$1\r\nc\r\n";
        for chunk in [1, 5, 1000] {
            let (found, end) = found(FileFormat::Resp, file, chunk);
            assert_eq!(found.iter().map(|found| found.number).collect::<Vec<_>>(), [1, 2], "{chunk}");
            assert!(end.unwrap_err().starts_with("after command 2: expected '$'"));
        }
        let (found, end) = found(FileFormat::Resp, b"*2\r\n$3\r\nDEL\r\n$1\r", 4);
        assert!(found.is_empty() && end.unwrap_err().contains("in the middle"));
    }

    #[test]
    fn only_commands_on_one_key_have_a_lane() {
        let of = |line: &str| lane(&line.split(' ').map(|word| word.to_owned().into()).collect::<Vec<Bytes>>());
        assert_eq!(of("SET a 1"), of("incr a"));
        assert!(of("SET a 1").is_some());
        assert_eq!([of("MSET a 1 b 2"), of("FLUSHALL"), of("NOSUCH a"), of("SET")], [None; 4]);
    }

    proptest! {
        #[test]
        fn commands_round_trip(
            commands in prop::collection::vec(prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 1..4), 0..20),
            large in prop::option::of(40_000usize..90_000),
            chunk in 1usize..5000,
        ) {
            let mut commands = commands;
            commands.extend(large.map(|bytes| vec![b"SET".to_vec(), vec![b'v'; bytes]]));
            let mut file = Vec::new();
            for command in &commands {
                let args = command.iter().map(|arg| Value::Bulk(arg.clone().into())).collect();
                Value::Array(args).encode(trellis::base::reply::Wire::Resp2, &mut file);
            }
            let (found, end) = found(FileFormat::Resp, &file, chunk);
            prop_assert_eq!(end, Ok(()));
            let found: Vec<Vec<Bytes>> = found.into_iter().map(|found| found.command.unwrap()).collect();
            prop_assert_eq!(found, commands.into_iter().map(|c| c.into_iter().map(Bytes::from).collect()).collect::<Vec<Vec<_>>>());
        }
    }
}
