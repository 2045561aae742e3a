//! Benchmarks decoding a pipeline of 64 RESP or memcached requests.

use std::hint::black_box;

use bytes::BytesMut;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use trellis::protocol::memcached;
use trellis::protocol::resp::command::{Context, parse};
use trellis::protocol::resp::decode::Decoder;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const REQUESTS: usize = 64;
const NOW: u64 = 1_700_000_000_000;
const VALUE_BYTES_MAX: usize = 1 << 20;

fn pipeline(request: impl Fn(usize) -> String) -> Vec<u8> {
    (0..REQUESTS).map(request).collect::<String>().into_bytes()
}

fn resp(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("decode/resp");
    group.throughput(Throughput::Elements(REQUESTS as u64));
    let value = "v".repeat(64);
    let get = pipeline(|n| format!("*2\r\n$3\r\nGET\r\n$16\r\nkey:{n:012}\r\n"));
    let set = pipeline(|n| format!("*3\r\n$3\r\nSET\r\n$16\r\nkey:{n:012}\r\n$64\r\n{value}\r\n"));
    let context = Context { now: NOW, value_bytes_max: VALUE_BYTES_MAX };
    for (name, requests) in [("get", get), ("set", set)] {
        let (mut decoder, mut commands) = (Decoder::new(VALUE_BYTES_MAX), Vec::new());
        group.bench_function(name, |bencher| {
            let buffer = || BytesMut::from(&requests[..]);
            bencher.iter_batched_ref(
                buffer,
                |buffer| {
                    decoder.decode(buffer, REQUESTS, &mut commands).expect("well-formed requests");
                    for mut args in commands.drain(..) {
                        black_box(parse(&mut args, &context).is_ok());
                    }
                },
                BatchSize::SmallInput,
            );
        });
    }
}

fn memcached(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("decode/memcached");
    group.throughput(Throughput::Elements(REQUESTS as u64));
    let value = "v".repeat(64);
    for (name, requests) in [
        ("get", pipeline(|n| format!("get key:{n:012}\r\n"))),
        ("set", pipeline(|n| format!("set key:{n:012} 0 0 64\r\n{value}\r\n"))),
        ("mg", pipeline(|n| format!("mg key:{n:012} v\r\n"))),
        ("ms", pipeline(|n| format!("ms key:{n:012} 64\r\n{value}\r\n"))),
    ] {
        let (mut decoder, mut commands) = (memcached::decode::Decoder::new(VALUE_BYTES_MAX), Vec::new());
        group.bench_function(name, |bencher| {
            let buffer = || BytesMut::from(&requests[..]);
            bencher.iter_batched_ref(
                buffer,
                |buffer| {
                    decoder.decode(buffer, NOW, REQUESTS, &mut commands);
                    black_box(commands.drain(..).count());
                },
                BatchSize::SmallInput,
            );
        });
    }
}

criterion_group!(benches, resp, memcached);
criterion_main!(benches);
