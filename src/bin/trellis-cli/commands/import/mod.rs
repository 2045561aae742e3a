//! The `import` command: reads a file of JSON lines, Redis commands or RDB, a few chunks ahead of the writes.

pub(crate) mod evictions;
pub(crate) mod loader;
pub(crate) mod rdb;
mod session;
mod source;

use std::fs::File;
use std::io::{self, BufRead, Cursor, Read};
use std::path::Path;

use tokio::sync::mpsc;

use trellis::options::text::Text;
use trellis::protocol::rdb::has_signature;

use self::evictions::Evictions;
use self::loader::{CHUNK_BYTES, CHUNKS_AHEAD, Loader, Origin};
use self::rdb::Verified;
use self::session::Session;
use self::source::{Parsed, Source};
use crate::connection::cluster::Cluster;
use crate::failure::{Failure, file_error};
use crate::formats::file_format::FileFormat;
use crate::output::progress::Progress;

/// Bytes that suffice to recognise an RDB file.
const SIGNATURE_BYTES: u64 = 9;

/// Imports a file, or standard input if that is `-`.
pub(crate) async fn run(cluster: &Cluster, file: &Path, format: Option<FileFormat>) -> Result<(), Failure> {
    // A pipe may be slow, and the client must keep serving its connections.
    let path = file.to_owned();
    let opened = tokio::task::spawn_blocking(move || open(&path)).await.map_err(io::Error::other)?;

    match opened.map_err(|error| file_error(file, error))? {
        Input::Text(text, total) => import_text(cluster, file, text, total, format).await,
        Input::Rdb(opened) => import_rdb(cluster, file, opened).await,
    }
}

async fn import_rdb(cluster: &Cluster, file: &Path, opened: File) -> Result<(), Failure> {
    let verified = Verified::check(opened, &file.to_string_lossy()).await?;
    let mut loader = Loader::new(cluster, Progress::of("imported", Some(verified.size), true));
    let evictions = Evictions::read(cluster).await;
    let result = verified.load(&mut loader, |_| true).await;
    evictions.report(cluster, &mut loader.progress).await;
    loader.progress.conclude(cluster.json, result)
}

async fn import_text(
    cluster: &Cluster,
    file: &Path,
    text: Text,
    total: Option<u64>,
    format: Option<FileFormat>,
) -> Result<(), Failure> {
    let is_aof_base = file.to_string_lossy().ends_with(".base.aof");
    let detected = if is_aof_base { Err(rdb::AOF_BASE) } else { source::detect(text.head()) };
    let detected =
        detected.map_err(|why| Failure::Request(format!("{}: nothing was imported: {why}", file.display())))?;
    let format = format.unwrap_or(detected);

    let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || read_ahead(Source::new(text.into_reader(), format), &sender));

    let mut import = Loader::new(cluster, Progress::of("imported", total, true));
    let mut lost = Ok(());
    let broken = loop {
        let Some(chunk) = chunks.recv().await else { break Some("because the reader failed".into()) };
        for found in chunk.commands {
            if lost.is_ok() {
                lost = import.take(Origin::Numbered(format.unit(), found.number), found.command).await;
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
    let stopped = broken.map_or(Ok(()), |why| Err(Failure::Request(format!("stopped {why}"))));
    import.progress.conclude(cluster.json, lost.and(stopped))
}

enum Input {
    /// The text and its size, if known.
    Text(Text, Option<u64>),
    Rdb(File),
}

fn open(path: &Path) -> io::Result<Input> {
    let file = if path.as_os_str() == "-" { None } else { Some(File::open(path)?) };
    let size = file.as_ref().map(File::metadata).transpose()?.filter(|it| it.is_file()).map(|it| it.len());
    let mut input: Box<dyn Read + Send> = match &file {
        Some(file) => Box::new(file.try_clone()?),
        None => Box::new(io::stdin()),
    };

    // Decoding as text could alter binary data, so the signature is checked first.
    let mut head = Vec::new();
    if (input.by_ref().take(SIGNATURE_BYTES).read_to_end(&mut head)? as u64) < SIGNATURE_BYTES {
        // A terminal reports the end of input only once.
        input = Box::new(io::empty());
    }

    let is_rdb = has_signature(&head);
    let mut input = Cursor::new(head).chain(input);
    match file.filter(|_| size.is_some()) {
        _ if !is_rdb => Ok(Input::Text(Text::new(input)?, size)),
        Some(file) => Ok(Input::Rdb(file)),
        None => {
            // An RDB file is read twice, which a pipe does not allow.
            let mut copy = tempfile::tempfile()?;
            io::copy(&mut input, &mut copy).map(|_| Input::Rdb(copy))
        }
    }
}

/// The commands in about `CHUNK_BYTES` of a file.
#[derive(Default)]
struct Chunk {
    commands: Vec<Parsed>,
    bytes: usize,
    /// Set in the last chunk: why reading stopped.
    end: Option<Result<(), String>>,
}

fn read_ahead(mut source: Source<impl BufRead>, chunks: &mpsc::Sender<Chunk>) {
    let mut session = Session::default();
    loop {
        let mut chunk = Chunk::default();
        let start = source.offset;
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
    use super::loader::lane;
    use super::source::command;
    use super::*;
    use crate::formats::lines;
    use bytes::Bytes;
    use proptest::prelude::*;
    use trellis::client::Value;
    use trellis::protocol::dump;

    /// Parses `file` in chunks of `chunk` bytes. Returns the commands and the final result.
    fn found(format: FileFormat, file: &[u8], chunk: usize) -> (Vec<Parsed>, Result<(), String>) {
        let mut source = Source::new(io::BufReader::with_capacity(chunk, file), format);
        let mut found = Vec::new();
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
            prop_assert_eq!(
                found,
                commands.into_iter().map(|c| c.into_iter().map(Bytes::from).collect()).collect::<Vec<Vec<_>>>()
            );
        }
    }
}
