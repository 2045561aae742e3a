//! The dashboard's files, and the routes that it reads. `tests/clients/dashboard.mjs` tests it in a browser.

use serde_json::{Value as Json, json};

use crate::running::cli::{cli, cli_with, stdout_of};
use crate::running::{Node, http};

/// Reads all pages of a key, and returns their rows.
fn rows(node: &Node, query: &str) -> Vec<Json> {
    let (mut rows, mut cursor) = (Vec::new(), Json::from(""));
    while let Some(position) = cursor.as_str() {
        let mut page = node.json(&format!("/v1/inspect?{query}&cursor={position}"));
        rows.append(page["rows"].as_array_mut().expect("rows"));
        cursor = page["cursor"].take();
    }
    rows
}

#[test]
fn every_type_of_an_rdb_file_can_be_inspected_in_pages() {
    let node = Node::start(&["0"]);
    assert!(cli(&node.main, "import tests/data/rdb/valkey-9.1.rdb").status.success());
    for (kind, length) in [("hash:large", 600), ("set:large", 600), ("zset:large", 600), ("stream", 247)] {
        let mut names: Vec<_> = rows(&node, &format!("key={kind}")).iter().map(|row| row[0].to_string()).collect();
        assert_eq!(names.len(), length, "{kind}");
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), length, "{kind}");
    }
    assert_eq!(rows(&node, "key=list:large"), (0..600).map(|n| json!([format!("e{n}")])).collect::<Vec<_>>());
    let texts = rows(&node, "key=list:texts");
    assert_eq!([&texts[1][0], &texts[8][0]["size"]], [&json!({ "base64": "AP8NCg==" }), &json!(17_000)]);
    let page = json!({
        "type": "string", "length": 4, "ttl_ms": null, "rows": [["db15"]], "cursor": null,
        "keyspace": null, "has_history": false, "siblings": null,
    });
    assert_eq!(node.json("/v1/inspect?key=string:0&db=15"), page);
    assert_eq!(
        node.json("/v1/kv?db=15&prefix=st")["keys"],
        json!([{ "key": "string:0", "path": "/v1/inspect?db=15&key=string%3A0" }])
    );
    assert_eq!(node.json("/v1/ring/s?db=15")["replicas"][0]["copy"], "present");
    assert_eq!(stdout_of(&cli(&node.main, "hpexpiretime hash:ttl fields 2 b c")), "4102444800005\n-1\n");

    let text = "€".repeat(50_000);
    stdout_of(&cli_with(&node.main, &[b"put", b"text", b"-"], text.as_bytes()));
    assert!(rows(&node, "key=text").iter().map(|row| row[0].as_str().expect("text")).collect::<String>() == text);
    for (query, status) in [("key=absent", 404), ("key=s&db=16", 400), ("key=stream&cursor=x", 400)] {
        assert_eq!(node.http("GET", &format!("/v1/inspect?{query}")).0, status, "{query}");
    }
}

#[test]
fn the_files_are_public_and_the_data_needs_rights() {
    let dir = tempfile::tempdir().expect("a directory");
    let users = dir.path().join("users").display().to_string();
    let entry = cli_with("user", &[b"shop", b"--right", b"read", b"--keys", b"shop:"], b"secret\n");
    std::fs::write(&users, stdout_of(&entry)).expect("a file");
    let mut node = Node::start(&["0", "--users-file", &users]);
    let page = http::send(&node, "GET /", "", "");
    assert!(
        page.status() == 200 && page.headers["content-security-policy"].starts_with("default-src 'none';"),
        "{page}"
    );
    assert_eq!(["/dashboard/main.js", "/v1/inspect?key=shop:a"].map(|path| node.http("GET", path).0), [200, 401]);
    assert_eq!(node.http("HEAD", "/health/live"), (200, String::new()));
    crate::running::until("the node is ready", || (node.http("HEAD", "/health/ready").0 == 200).then_some(()));

    node.authorization = "Authorization: Bearer shop:secret\r\n".into();
    for (path, status) in [
        ("/v1/inspect?key=shop:a&db=1", 404),
        ("/v1/kv?prefix=shop:&db=1", 200),
        ("/v1/jobs/shop:mail", 200),
        ("/v1/inspect?key=other", 403),
        ("/v1/%69nspect?key=other", 403),
        ("/v1/kv?db=1", 403),
        ("/v1/slowlog", 403),
        ("/v1/%73lowlog", 403),
        ("/v1/jobs", 403),
        ("/v1/%6Aobs", 404),
    ] {
        assert_eq!(node.http("GET", path).0, status, "{path}");
    }
}
