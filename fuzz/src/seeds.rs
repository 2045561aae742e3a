//! Derives the seeds of each target from the project's tests: their string literals, fixtures and golden bytes.

use std::fs;
use std::path::{Path, PathBuf};

use regex_lite::Regex;
use trellis::fuzzing::{FILE_NAMES, FILE_SEPARATOR, restore_seeds};
use trellis::protocol::journal::{BLOCK_HEAD_BYTES, BlockHead, Change, FILE_HEAD_BYTES, FileHead};
use trellis::protocol::rdb::{Reader, Record, Value};
use trellis::protocol::resp::inline;

type Seeds = Vec<Vec<u8>>;

/// The same as `-max_len` in `fuzz/run`.
const SEED_BYTES_MAX: usize = 4096;

pub(crate) fn write(target: &str, directory: &Path) {
    let seeds = Vec::from_iter(seeds(target).into_iter().filter(|seed| seed.len() <= SEED_BYTES_MAX));
    assert!(!seeds.is_empty(), "{target} has no seeds");
    fs::create_dir_all(directory).expect("the directory can be created");
    for (number, seed) in seeds.iter().enumerate() {
        fs::write(directory.join(format!("seed-{number}")), seed).expect("the directory is writable");
    }
}

fn seeds(target: &str) -> Seeds {
    // The network targets take the size of a read first.
    let streams = |seeds: Seeds| seeds.iter().map(|seed| [&[2], &seed[..]].concat()).collect();
    match target {
        "resp_request" => {
            let lines = literals(&["src/commands/tests/mod.rs", "tests/integration/commands/json_and_bloom.rs"]);
            let mut seeds = literals(&["src/protocol/resp/decode/tests.rs", "src/protocol/resp/inline.rs"]);
            seeds.extend(lines.iter().map(|line| [line, &b"\r\n"[..]].concat()));
            seeds.push(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$32768\r\n<large>\r\nPING\r\n".into());
            streams(seeds)
        }
        "resp_reply" => streams(literals(&["src/protocol/resp/value.rs", "src/protocol/resp/encode/tests.rs"])),
        "memcached_text" => {
            let mut seeds = literals(&["src/protocol/memcached/decode/tests.rs", "src/protocol/memcached/login.rs"]);
            seeds.push(b"set k 0 0 32768\r\n<large>\r\nms k 1 MA\r\n1\r\nmg k v c t\r\n".into());
            streams(seeds)
        }
        "memcached_binary" => streams(binary_requests()),
        "native" => streams(golden_frames()),
        "grpc" => {
            let texts = literals(&["tests/clients/check_grpc.py"]).into_iter().filter(|text| text.len() < 128);
            let field = |(number, text): (u8, Vec<u8>)| [vec![number << 3 | 2, text.len() as u8], text].concat();
            (1..10).cycle().zip(texts).map(field).collect()
        }
        "rdb" => rdb_keys().into_iter().map(|key| key.file).collect(),
        "restore" => rdb_keys().into_iter().flat_map(|key| key.payloads).chain(restore_seeds()).collect(),
        "json" => json(),
        "search" => {
            let lines = literals(&["src/storage/tests/search/examples.rs"]).into_iter();
            lines.map(|line| line.into_iter().map(|byte| if byte == b'\t' { b'\n' } else { byte }).collect()).collect()
        }
        "redis_conf" => literals(&[
            "src/bin/trellis-cli/commands/setup/import_config/tests.rs",
            "src/bin/trellis-cli/formats/redis_files.rs",
            "src/bin/trellis-cli/formats/acl.rs",
        ]),
        "data_files" => data_files(),
        "replay" => fixtures().iter().flat_map(|path| changes(&read(path))).collect(),
        "table" => {
            (0..=u8::MAX).map(|byte| vec![byte, 9, 7, byte, !byte, byte, 7, 1, byte]).chain([vec![u8::MAX]]).collect()
        }
        _ => Vec::new(),
    }
}

fn in_repository(path: impl AsRef<Path>) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn read(path: impl AsRef<Path>) -> Vec<u8> {
    fs::read(in_repository(&path)).unwrap_or_else(|error| panic!("{}: {error}", path.as_ref().display()))
}

/// The matches of a pattern in a text file.
fn find(pattern: &str, path: &str) -> Vec<String> {
    let (pattern, text) = (Regex::new(pattern).expect("the pattern is valid"), read(path));
    pattern.find_iter(&String::from_utf8_lossy(&text)).map(|found| found.as_str().to_owned()).collect()
}

/// The string literals that fit on one line. Rust and Python have nearly the same escapes as inline commands.
fn literals(paths: &[&str]) -> Seeds {
    let unquote = |literal: String| match literal.strip_prefix("r#\"") {
        Some(raw) => Some(raw.strip_suffix("\"#")?.into()),
        None => Some(inline::split(literal.replace("\\0", "\\x00").as_bytes()).ok()?.first()?.to_vec()),
    };
    paths.iter().flat_map(|path| find(r##"r#".*?"#|"(\\.|[^"\\\n])*""##, path)).filter_map(unquote).collect()
}

/// Each opcode with each valid length of its extras.
fn binary_requests() -> Seeds {
    let request = |opcode: u8, [extras, key, value]: [u8; 3]| {
        let header = [0x80, opcode, 0, key, extras, 0, 0, 0, 0, 0, 0, extras + key + value];
        [&header[..], &vec![0; 12 + usize::from(extras)], &vec![b'1'; usize::from(key + value)]].concat()
    };
    let lengths = [[0, 0, 0], [0, 1, 0], [0, 1, 1], [4, 1, 0], [8, 1, 1], [20, 1, 0]];
    let after_set = |opcode| lengths.map(|lengths| [request(1, [8, 1, 1]), request(opcode, lengths)].concat());
    (0..0x28).flat_map(after_set).collect()
}

/// The examples that the golden tests compare with the encoder.
fn golden_frames() -> Seeds {
    let examples = find("`[0-9a-f]{2}( [0-9a-f]{2}){4,}`", "docs/internals/PROTOCOL.md");
    examples.iter().filter_map(|text| hex::decode(text.replace(['`', ' '], "")).ok()).collect()
}

/// Each path with a small document and with one that is split, and each literal as a document.
fn json() -> Seeds {
    let small = r#"{"a":[1,2.5,{"b":"c","d":true}],"b":{"a":null,"c":[]},"c":"\u00e9"}"#;
    let large = format!(r#"{{"a":[{}],"b":{small}}}"#, [small; 32].join(","));
    let tests = [
        "src/types/json/tests.rs",
        "tests/integration/commands/json_and_bloom.rs",
        "tests/clients/check_json_bloom.py",
    ];
    let mut seeds = Vec::new();
    for literal in literals(&tests) {
        seeds.push([b"$..*\n1\n", &literal[..]].concat());
        if literal.starts_with(b"$") || literal.starts_with(b".") {
            seeds.extend([small, &large].map(|text| [&literal[..], b"\n{\"a\":2}\n", text.as_bytes()].concat()));
        }
    }
    seeds
}

/// All files under `tests/data`.
fn fixtures() -> Vec<PathBuf> {
    let (mut files, mut pending) = (Vec::new(), vec![in_repository("tests/data")]);
    while let Some(path) = pending.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => pending.extend(entries.flatten().map(|entry| entry.path())),
            Err(_) => files.push(path),
        }
    }
    files.sort();
    files
}

/// A key of an RDB fixture.
struct RdbKey {
    /// A file with only this key, and without a checksum.
    file: Vec<u8>,
    /// The value as Redis would dump it and as we would, without checksums.
    payloads: Seeds,
}

fn rdb_keys() -> Vec<RdbKey> {
    let mut keys = Vec::new();
    for file in fixtures().iter().filter(|path| path.extension().is_some_and(|it| it == "rdb")).map(read) {
        let mut reader = Reader::new(&file[..]).expect("the fixture is valid");
        let (header, mut start) = (&file[..reader.offset() as usize], reader.offset() as usize);
        while let Some(record) = reader.read().expect("the fixture is valid") {
            let bytes = &file[start..reader.offset() as usize];
            start += bytes.len();
            let (Record::Key(key), mut payloads) = (record, Vec::new()) else { continue };
            // The type precedes the name, which has a length of one byte.
            let name = [&[key.name.len() as u8], &key.name[..]].concat();
            if let Some(at @ 1..) = bytes.windows(name.len()).position(|window| window == name) {
                let version = if header.starts_with(b"VALKEY") { 80 } else { 12 };
                payloads.push([&bytes[at - 1..at], &bytes[at + name.len()..], &[version, 0]].concat());
            }
            if let Value::Collection(own, _) = key.value {
                payloads.push(own[..own.len() - size_of::<u64>()].to_vec());
            }
            keys.push(RdbKey { file: [header, bytes, &[0xff], &[0; 8]].concat(), payloads });
        }
    }
    keys
}

/// Each small file of blocks as a first log, and with the other files of its directory.
fn data_files() -> Seeds {
    let file = |selector: usize, path: &Path| [&[selector as u8], &read(path)[..], FILE_SEPARATOR].concat();
    let mut seeds = Vec::new();
    for path in fixtures().iter().filter(|path| FileHead::decode(&read(path)).is_ok()) {
        let siblings = FILE_NAMES.iter().map(|name| path.with_file_name(name)).enumerate();
        seeds.push(siblings.filter(|(_, path)| path.exists()).flat_map(|(n, path)| file(n, &path)).collect());
        seeds.extend([file(1, path), [file(2, path), file(3, path)].concat()]);
    }
    seeds
}

/// The changes in a log, snapshot or backup, grouped by partition so that a delta follows its base.
fn changes(file: &[u8]) -> Seeds {
    let Ok(head) = FileHead::decode(file) else { return Vec::new() };
    let (mut rest, mut partitions) = (&file[FILE_HEAD_BYTES..], std::collections::BTreeMap::<_, Vec<u8>>::new());
    while let Some(block) = rest.first_chunk().and_then(|bytes| BlockHead::decode(bytes, head.nonce)) {
        let Some(mut content) = rest.split_off(..BLOCK_HEAD_BYTES + block.length as usize) else { break };
        content = &content[BLOCK_HEAD_BYTES..];
        while let Some(change) = Change::take(&mut content) {
            change.encode(partitions.entry(change.partition().map(|it| it.0)).or_default());
        }
    }
    partitions.into_values().collect()
}
