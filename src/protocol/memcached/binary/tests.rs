//! Seeded fuzz test of the decoder.

use bytes::{BufMut, BytesMut};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Action, Decoder, HEADER_BYTES, Kind, Mode, REQUEST_MAGIC};

const ITEM_BYTES_MAX: usize = 2048;

/// Appends a well-formed request with random contents. Its value may be too large.
fn put_request(rng: &mut StdRng, input: &mut Vec<u8>) {
    let opcode = rng.random_range(0..0x28);
    let key = rng.random_range(1..=250);
    let value = rng.random_range(0..3_000);
    let (extras, key, value): (u8, u16, u32) = match Kind::of(opcode).0 {
        Kind::Get { .. } | Kind::Delete | Kind::Stat => (0, key, 0),
        Kind::GetAndTouch { .. } | Kind::Touch => (4, key, 0),
        Kind::Store(Mode::Append | Mode::Prepend) => (0, key, value),
        Kind::Store(_) | Kind::Unknown => (8, key, value),
        Kind::Count { .. } => (20, key, 0),
        Kind::Flush => (4, 0, 0),
        Kind::SaslAuth => (0, key, value / 2),
        Kind::Noop | Kind::Version | Kind::Quit | Kind::SaslList => (0, 0, 0),
    };
    let body = u32::from(extras) + u32::from(key) + value;
    input.extend([REQUEST_MAGIC, opcode]);
    input.put_u16(key);
    input.extend([extras, 0, 0, 0]);
    input.put_u32(body);
    input.put_u32(rng.random());
    input.put_u64(rng.random_range(0..2));
    input.extend((0..body).map(|_| rng.random::<u8>()));
}

/// Decodes `input` in reads of the given sizes and checks that the buffer stays bounded.
fn decode(mut input: &[u8], needs_login: bool, mut read_bytes: impl FnMut() -> usize) -> Vec<String> {
    let mut decoder = Decoder::new(ITEM_BYTES_MAX);
    let mut buf = BytesMut::new();
    let mut commands = Vec::new();
    while !input.is_empty() {
        let (read, rest) = input.split_at(read_bytes().min(input.len()));
        input = rest;
        buf.extend_from_slice(read);
        while let Some(command) = decoder.decode(&mut buf, 1_700_000_000_000, needs_login) {
            commands.push(format!("{command:?}"));
            if matches!(command.action, Action::HangUp(_)) {
                return commands;
            }
        }
        assert!(buf.len() < HEADER_BYTES + ITEM_BYTES_MAX);
    }
    commands
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn any_input_decodes_the_same_however_it_is_split() {
    for seed in 0..1_000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut input = Vec::new();
        let mut starts = Vec::new();
        for _ in 0..6 {
            starts.push(input.len());
            put_request(&mut rng, &mut input);
        }
        assert_eq!(decode(&input, false, || usize::MAX).len(), starts.len(), "seed {seed}");
        for start in starts {
            match rng.random_range(0..20) {
                0 => input[start + 1..].fill_with(|| rng.random()),
                1..6 => input[start + rng.random_range(0..12_usize)] = rng.random(),
                _ => {}
            }
        }
        for needs_login in [false, true] {
            let whole = decode(&input, needs_login, || usize::MAX);
            assert_eq!(decode(&input, needs_login, || rng.random_range(1..50)), whole, "seed {seed}");
        }
    }
}
