//! Golden bytes of anti-entropy and tombstone GC messages.

use super::super::{Answer, Ask, Digests, EntryFingerprints, Key, PartitionDigest, RangeDigests, Roots, Scope};
use super::{Pin, VERSION_OF_7, answer, ask, live};
use crate::base::hlc::Version;

const SCOPE: Scope = Scope { salt: 300, above: VERSION_OF_7 };

pub(super) fn asks_of_repair() -> Vec<Pin> {
    vec![
        ask(
            "Ask::Digests",
            Ask::Digests(Digests { node: "n1", partitions: &[1, 0x80], recent: true }),
            "0a 00 00 00 07 01 09 02 6e 31 02 01 80 01",
        ),
        ask(
            "Ask::Sums",
            Ask::Sums(RangeDigests { partition: 3, scope: SCOPE, depth: 6, ranges: vec![0, 9], sums: &[1, 2] }),
            "11 00 00 00 07 01 0a 03 ac 02 80 80 1c 09 06 02 00 09 02 01 02",
        ),
        ask(
            "Ask::Prints",
            Ask::Prints(EntryFingerprints {
                partition: 3,
                scope: SCOPE,
                depth: 8,
                ranges: vec![5],
                from: 300,
                to: Some(301),
                prints: &[1, 2],
            }),
            "15 00 00 00 07 01 0b 03 ac 02 80 80 1c 09 08 01 05 ac 02 01 ad 02 02 01 02",
        ),
        ask(
            "Ask::Settles",
            Ask::Settles { partitions: &[1, 0x80], routes: vec![300, 1], up_to: VERSION_OF_7 },
            "0e 00 00 00 07 01 14 02 01 80 02 ac 02 01 80 80 1c 09",
        ),
        ask(
            "Ask::Settle",
            Ask::Settle { partitions: &[1], routes: vec![300], up_to: VERSION_OF_7 },
            "0c 00 00 00 07 01 15 01 01 01 ac 02 80 80 1c 09",
        ),
        ask(
            "Ask::Roots",
            Ask::Roots(Roots {
                partitions: &[1, 0x80],
                recent: false,
                salt: 300,
                width: 16,
                marks: 300,
                sums: &[1, 2],
            }),
            "0f 00 00 00 07 01 16 02 01 80 00 ac 02 10 ac 02 02 01 02",
        ),
        ask("Ask::Backlog", Ask::Backlog("a"), "05 00 00 00 07 01 17 01 61"),
        ask(
            "Ask::Discard",
            Ask::Discard { keys: vec![(Key(b"k"), VERSION_OF_7)], deleted: true },
            "0b 00 00 00 07 01 18 01 01 6b 80 80 1c 09 01",
        ),
        ask("Ask::CheckClock", Ask::CheckClock(300), "05 00 00 00 07 01 19 ac 02"),
        ask("Ask::Reads", Ask::Reads(vec![Key(b"k")]), "06 00 00 00 07 01 1a 01 01 6b"),
        ask("Ask::Ages", Ask::Ages { partition: 3, page: 1 }, "05 00 00 00 07 01 1b 03 01"),
        ask("Ask::Jobs", Ask::Jobs(b"q"), "05 00 00 00 07 01 1c 01 71"),
        ask("Ask::Watch", Ask::Watch(b"q"), "05 00 00 00 07 01 1d 01 71"),
        ask("Ask::Chunk", Ask::Chunk(b"q"), "05 00 00 00 07 01 1e 01 71"),
        ask("Ask::Waiters", Ask::Waiters(b"q"), "05 00 00 00 07 01 1f 01 71"),
        ask("Ask::Script", Ask::Script(b"\x02"), "05 00 00 00 07 01 20 01 02"),
        ask("Ask::Release", Ask::Release(b"q"), "05 00 00 00 07 01 21 01 71"),
        ask("Ask::Raft", Ask::Raft(b"q"), "05 00 00 00 07 01 22 01 71"),
        ask("Ask::Group", Ask::Group(b"q"), "05 00 00 00 07 01 23 01 71"),
        ask("Ask::Rules", Ask::Rules(b"q"), "05 00 00 00 07 01 24 01 71"),
        ask("Ask::Blob", Ask::Blob(b"q"), "05 00 00 00 07 01 25 01 71"),
        ask("Ask::Slice", Ask::Slice { partition: 3, from: 300, count: 64 }, "07 00 00 00 07 01 26 03 ac 02 40"),
        ask("Ask::Delivered", Ask::Delivered("q"), "05 00 00 00 07 01 27 01 71"),
    ]
}

pub(super) fn answers_of_repair() -> Vec<Pin> {
    let digest = PartitionDigest { digest: 255, floor: VERSION_OF_7, settled: Version::ZERO, evicted: VERSION_OF_7 };
    vec![
        answer(
            "Answer::Digests",
            Answer::Digests(vec![Some(digest), None]),
            "12 00 00 00 08 01 07 02 01 ff 01 80 80 1c 09 00 00 80 80 1c 09 00",
        ),
        answer(
            "Answer::Apart",
            Answer::Apart { compared: 64, apart: vec![0, 9], agreed: true },
            "08 00 00 00 08 01 08 40 02 00 09 01",
        ),
        answer(
            "Answer::Unmatched",
            Answer::Unmatched { versions: vec![(Key(b"k"), VERSION_OF_7)], lacking: vec![2], end: Some(300) },
            "0f 00 00 00 08 01 09 01 01 6b 80 80 1c 09 01 02 01 ac 02",
        ),
        answer(
            "Answer::Backlog",
            Answer::Backlog { missed: &[1, 0x80], drained: true, behind: false },
            "08 00 00 00 08 01 12 02 01 80 01 00",
        ),
        answer(
            "Answer::Slice",
            Answer::Slice { entries: vec![(Key(b"k"), live())], next: Some(300) },
            "12 00 00 00 08 01 13 01 01 6b 80 80 1c 09 01 01 76 00 00 01 ac 02",
        ),
    ]
}
