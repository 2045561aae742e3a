//! Blobs through HTTP, the Rust client, the CLI and backups.

use std::fs;
use std::path::{Path, PathBuf};

use futures_util::TryStreamExt;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use ring::digest::{SHA256, digest};
use serde_json::{Value as Json, json};
use tempfile::tempdir;
use trellis::client::{Client, ErrorKind};

use crate::running::cli::{cli, cli_with, expect, stdout_of};
use crate::running::http::{self, Message};
use crate::running::{Node, await_settled, patient_options, until};

fn start(options: &[&str]) -> Node {
    let node = Node::start(&[&["0"], options, &["--threads", "1"]].concat());
    until("the node lists blobs", || (node.http("GET", "/v1/blobs").0 == 200).then_some(()));
    node
}

/// Returns random bytes and their hash.
fn content(size: usize) -> (Vec<u8>, String) {
    let mut bytes = vec![0; size];
    StdRng::seed_from_u64(size as u64).fill_bytes(&mut bytes);
    let hash = hex::encode(digest(&SHA256, &bytes));
    (bytes, hash)
}

#[track_caller]
fn send(node: &Node, request: &str, body: &[u8], status: u16) -> Json {
    serde_json::from_slice(&http::expect(node, request, "", body, status).body).unwrap()
}

#[test]
fn http_stores_serves_and_deletes() {
    let node = start(&[]);
    for size in [0, 1, 5_000_000] {
        let (bytes, hash) = content(size);
        let (blob, get) = (json!({ "hash": hash, "size": size }), format!("GET /v1/blobs/{hash}"));
        assert_eq!(send(&node, "POST /v1/blobs", &bytes, 200), blob);
        assert_eq!(node.json("/v1/blobs")["blobs"], json!([blob]));
        assert!(http::expect(&node, &get, "", b"", 200).body == bytes);
        let Message { headers, body, .. } = http::expect(&node, &format!("HEAD /v1/blobs/{hash}"), "", b"", 200);
        assert!(body.is_empty() && headers["content-length"] == size.to_string(), "{headers:?}");
        assert_eq!(headers["x-content-type-options"], "nosniff");
        http::expect(&node, &get, &format!("If-None-Match: \"{hash}\"\r\n"), b"", 304);
        http::expect(&node, &get, &format!("Range: bytes={size}-\r\n"), b"", 416);
        http::expect(&node, &format!("DELETE /v1/blobs/{hash}"), "", b"", 204);
        http::expect(&node, &get, "", b"", 404);
    }
    http::expect(&node, "GET /v1/blobs/abc", "", b"", 400);
    http::expect(&node, "POST /v1/blobs", "Content-Length: 1000000000000000\r\n", b"", 413);
}

#[test]
fn http_serves_ranges() {
    let (node, (bytes, hash)) = (start(&[]), content(1000));
    send(&node, "POST /v1/blobs", &bytes, 200);
    let get = format!("GET /v1/blobs/{hash}");
    for (text, range) in [("0-0", 0..1), ("10-", 10..1000), ("-5", 995..1000), ("990-2000", 990..1000)] {
        let Message { headers, body, .. } = http::expect(&node, &get, &format!("Range: bytes={text}\r\n"), b"", 206);
        assert_eq!(headers["content-range"], format!("bytes {}-{}/1000", range.start, range.end - 1));
        assert_eq!(body, bytes[range]);
    }
    assert_eq!(http::expect(&node, &get, "Range: bytes=1-2\r\nIf-Range: \"other\"\r\n", b"", 200).body, bytes);
}

#[test]
fn interrupted_transfers_resume() {
    let (node, dir, (bytes, hash)) = (start(&[]), tempdir().unwrap(), content(100_000));
    let resume_after = |first_part: &[u8]| {
        let id = send(&node, "POST /v1/uploads", b"", 201)["id"].as_str().unwrap().to_owned();
        send(&node, &format!("PATCH /v1/uploads/{id}?offset=0"), first_part, 200);
        send(&node, &format!("PATCH /v1/uploads/{id}?offset=99999"), b"gap", 409);
        assert_eq!(node.json(&format!("/v1/uploads/{id}"))["offset"], first_part.len());
        let upload = format!("{id}@{}", node.main);
        cli_with(&node.main, &[b"blob", b"put", b"-", b"--resume", upload.as_bytes()], &bytes)
    };
    assert_eq!(resume_after(b"other content").status.code(), Some(1));
    assert_eq!(stdout_of(&cli(&node.main, "blob list")), "");
    assert_eq!(stdout_of(&resume_after(&bytes[..40_000])).trim(), hash);

    let (partial, file) = (dir.path().join(format!("trellis-{hash}.partial")), dir.path().join("file"));
    for first_part in [&bytes[..40_000], b"damaged"] {
        fs::write(&partial, first_part).unwrap();
        stdout_of(&cli(&node.main, &format!("blob get {hash} {}", file.display())));
        assert!(fs::read(&file).unwrap() == bytes && !partial.exists());
    }
}

#[test]
fn backups_contain_blobs_and_are_verified() {
    let (node, dir, (bytes, hash)) = (start(&[]), tempdir().unwrap(), content(5_000_000));
    let run = |command: &str| cli(&node.main, &format!("{command} {} --json", dir.path().display()));
    stdout_of(&cli_with(&node.main, &[b"blob", b"put", b"-"], &bytes));
    assert!(stdout_of(&run("backup")).contains("\"blobs\":1"));
    stdout_of(&cli(&node.main, &format!("blob delete {hash}")));
    expect(&cli(&node.main, &format!("blob stat {hash}")), 1, "", "no such blob\n");
    stdout_of(&run("restore"));
    assert!(cli(&node.main, &format!("blob get {hash}")).stdout == bytes);
    fs::write(dir.path().join("blobs").join(hash), "other").unwrap();
    assert!(String::from_utf8_lossy(&run("restore").stderr).contains("is damaged"));
}

#[tokio::test]
async fn restricted_users_neither_list_nor_delete() {
    let dir = tempdir().unwrap();
    let (users, password) = (dir.path().join("users"), dir.path().join("password"));
    let login = format!("password = \"{}\"", trellis::access::users::hash(b"pw", [1; 16]));
    let shop = format!("[shop]\n{login}\nright = \"write\"\nkeys = [\"shop:\"]");
    fs::write(&users, format!("{shop}\n[reader]\n{login}\nright = \"read\"\n")).unwrap();
    fs::write(&password, "secret").unwrap();
    let node = start(&["--users-file", users.to_str().unwrap(), "--password-file", password.to_str().unwrap()]);
    let connect = async |user| -> Client { patient_options().user(user, "pw").connect([&node.main]).await.unwrap() };
    let (shop, reader) = (connect("shop").await, connect("reader").await);
    let (blob, mut received) = (shop.put_blob(&b"content"[..]).await.unwrap(), Vec::new());
    assert_eq!(shop.get_blob(blob.hash, &mut received).await.unwrap(), Some(blob));
    assert_eq!(received, b"content");
    assert_eq!(reader.list_blobs().try_collect::<Vec<_>>().await.unwrap(), [blob]);
    assert_eq!(reader.begin_upload(None).await.unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(shop.delete_blob(blob.hash).await.unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(shop.list_blobs().try_collect::<Vec<_>>().await.unwrap_err().kind(), ErrorKind::Denied);
    for (user, request, status) in [
        ("shop", "POST /v1/blobs", 200),
        ("shop", &format!("GET /v1/blobs/{}", blob.hash), 200),
        ("shop", &format!("DELETE /v1/blobs/{}", blob.hash), 403),
        ("shop", "GET /v1/blobs", 403),
        ("shop", "GET /v1/%62lobs", 403),
        ("reader", "POST /v1/uploads", 403),
    ] {
        http::expect(&node, request, &format!("Authorization: Bearer {user}:pw\r\n"), b"", status);
    }
}

/// Finds the file under `path` that ends with `bytes`.
fn find_file(path: &Path, bytes: &[u8]) -> Option<PathBuf> {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.find_map(|entry| find_file(&entry.ok()?.path(), bytes)),
        Err(_) => fs::read(path).ok()?.ends_with(bytes).then(|| path.to_owned()),
    }
}

#[test]
fn a_flipped_byte_is_repaired_and_never_served() {
    let (dirs, (bytes, hash)) = ([tempdir().unwrap(), tempdir().unwrap()], content(10_000));
    let a = start(&["--data-dir", dirs[0].path().to_str().unwrap()]);
    let b = start(&[&a.main, "--data-dir", dirs[1].path().to_str().unwrap()]);
    await_settled([&a, &b]);
    send(&a, "POST /v1/blobs", &bytes, 200);
    let flip = |node: usize| {
        let path = until("an intact chunk", || find_file(dirs[node].path(), &bytes));
        let mut chunk = fs::read(&path).unwrap();
        chunk[5000] ^= 1;
        fs::write(path, chunk).unwrap();
    };
    let path = format!("/v1/blobs/{hash}");
    flip(1);
    assert!(http::expect(&b, &format!("GET {path}"), "", b"", 200).body == bytes);
    // `flip` waits for the repair. After that, no intact copy is left.
    flip(1);
    flip(0);
    assert!(a.http("GET", &path).0 >= 500);
}
