//! The memcached binary protocol: pipelines, limits, logins and keys shared with the other protocols.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::{Buf, BufMut};

use crate::running::{Node, connect, send_inline};

const GET: u8 = 0x00;
const SET: u8 = 0x01;
const FLUSH: u8 = 0x08;
const NOOP: u8 = 0x0a;
const GETKQ: u8 = 0x0d;
const APPEND: u8 = 0x0e;
const SETQ: u8 = 0x11;
const SASL_LIST: u8 = 0x20;
const SASL_AUTH: u8 = 0x21;

fn node(args: &[&str]) -> Node {
    Node::start(&[&["0", "--threads", "1", "--memcached-port", "0"], args].concat())
}

/// Encodes a request without flags, expiry time or CAS unique.
fn request(opcode: u8, key: &str, value: &str) -> Vec<u8> {
    let extras = if matches!(opcode, SET | SETQ) { 8 } else { 0 };
    let mut packet = vec![0x80, opcode];
    packet.put_u16(key.len() as u16);
    packet.extend([extras as u8, 0, 0, 0]);
    packet.put_u32((extras + key.len() + value.len()) as u32);
    packet.put_bytes(0, 12 + extras);
    packet.extend(key.bytes().chain(value.bytes()));
    packet
}

/// Sends `packets` and reads one response. Returns its status, and its key and value joined.
fn exchange(client: &mut TcpStream, packets: &[u8]) -> (u16, String) {
    client.write_all(packets).expect("the node reads");
    let mut header = [0; 24];
    client.read_exact(&mut header).expect("a header");
    let mut body = vec![0; (&header[8..]).get_u32() as usize];
    client.read_exact(&mut body).expect("a body");
    ((&header[6..]).get_u16(), String::from_utf8_lossy(&body[header[4].into()..]).into_owned())
}

fn assert_closes_with(node: &Node, packet: &[u8], status: u16) {
    let mut client = connect(&node.memcached);
    assert_eq!(exchange(&mut client, packet).0, status);
    assert_eq!(client.read(&mut [0]).expect("the node closes the connection"), 0);
}

/// Returns a request that declares a 4 GiB body but ends after its key.
fn huge(opcode: u8, key: &str) -> Vec<u8> {
    let mut packet = request(opcode, key, "");
    packet[8..12].fill(0xff);
    packet
}

#[test]
fn quiet_pipeline_returns_only_hits_in_order() {
    let node = node(&[]);
    let mut client = connect(&node.memcached);
    let sets = (0..2_000).step_by(2).flat_map(|n| request(SETQ, &format!("k{n}"), "v"));
    let gets = (0..2_000).flat_map(|n| request(GETKQ, &format!("k{n}"), ""));
    client.write_all(&sets.chain(gets).collect::<Vec<_>>()).expect("the node reads");
    for n in (0..2_000).step_by(2) {
        assert_eq!(exchange(&mut client, &[]), (0, format!("k{n}v")));
    }
    assert_eq!(exchange(&mut client, &request(NOOP, "", "")), (0, String::new()));
}

#[test]
fn strings_are_shared_with_redis_and_collections_are_misses() {
    let node = node(&[]);
    let mut client = connect(&node.memcached);
    send_inline(&node.main, "SET string v\r\nSADD set m\r\n", 2);
    assert_eq!(exchange(&mut client, &request(GET, "string", "")), (0, "v".into()));
    assert_eq!(exchange(&mut client, &request(GET, "set", "")).0, 0x01);
    assert_eq!(exchange(&mut client, &request(APPEND, "set", "x")).0, 0x05);
}

#[test]
fn oversized_requests_are_refused_before_their_value_arrives() {
    let node = node(&["--memcached-max-item-size", "2kb"]);
    let mut client = connect(&node.memcached);
    let large = "x".repeat(100_000);
    assert_eq!(exchange(&mut client, &request(SET, "a", "old")).0, 0);
    assert_eq!(exchange(&mut client, &request(APPEND, "a", &large)).0, 0x03);
    assert_eq!(exchange(&mut client, &request(GET, "a", "")), (0, "old".into()));
    assert_eq!(exchange(&mut client, &request(SETQ, "a", &large)).0, 0x03);
    assert_eq!(exchange(&mut client, &request(GET, "a", "")).0, 0x01);
    assert_eq!(exchange(&mut client, &huge(SET, "a")).0, 0x03);
    assert_closes_with(&node, &huge(GET, "a"), 0x04);
    assert_closes_with(&node, &huge(SASL_AUTH, "PLAIN"), 0x04);
}

#[test]
fn sasl_login_grants_only_the_rights_of_the_user() {
    let dir = tempfile::tempdir().expect("a directory");
    let option = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("the file is written");
        format!("--{name}={}", path.display())
    };
    let hash = trellis::access::users::hash(b"shop-pw", [1; 16]);
    let users = format!("[shop]\npassword = '{hash}'\nright = 'write'\nkeys = ['shop:']");
    let node = node(&[&option("password-file", "hunter2"), &option("users-file", &users)]);
    assert_closes_with(&node, &huge(SET, "shop:a"), 0x20);

    let mut client = connect(&node.memcached);
    assert_eq!(exchange(&mut client, &request(SASL_LIST, "", "")), (0, "PLAIN".into()));
    for (mechanism, message) in [("PLAIN", "\0shop\0wrong"), ("PLAIN", "shop"), ("CRAM-MD5", "\0shop\0shop-pw")] {
        assert_eq!(exchange(&mut client, &request(SASL_AUTH, mechanism, message)).0, 0x20);
    }
    let pipeline = [request(SASL_AUTH, "PLAIN", "default\0shop\0shop-pw"), request(SETQ, "shop:a", "v")].concat();
    assert_eq!(exchange(&mut client, &pipeline), (0, "Authenticated".into()));
    for denied in [request(SETQ, "other", "v"), request(GETKQ, "other", ""), request(FLUSH, "", "")] {
        assert_eq!(exchange(&mut client, &denied).0, 0x20);
    }
    assert_eq!(exchange(&mut client, &request(GET, "shop:a", "")), (0, "v".into()));
}
