//! Search through real nodes. `src/storage/tests/search` has the queries, and the simulator's `search` has the faults.

use std::path::Path;

use crate::running::cli::cli;
use crate::running::{Client, Node, command, until};
use crate::strong::mode::{Cluster, run_script};

const CREATE: &str = "FT.CREATE items PREFIX 1 item: SCHEMA name TEXT color TAG price NUMERIC SORTABLE";

fn fill(node: &Node, count: usize) {
    let color = |n: usize| ["red", "green", "blue"][n % 3];
    let line = |n| format!("HSET item:{n} name 'thing{n} {}' color {} price {n}", "runs ".repeat(n % 4), color(n));
    let lines = Vec::from_iter((0..count).map(line));
    for some in lines.chunks(100) {
        let replies = Client::of(&node.main).pipeline(&Vec::from_iter(some.iter().map(String::as_str)));
        assert!(replies.iter().all(|reply| reply == ":3"), "{replies:?}");
    }
}

/// Waits while an index is being built.
fn query(node: &Node, line: &str) -> String {
    until(line, || Some(command(node, line)).filter(|reply| !reply.starts_with("-LOADING")))
}

fn start_in(dir: &Path, options: &[&str]) -> Node {
    Node::start(&[&["0", "--fsync", "always", "--data-dir", dir.to_str().expect("a UTF-8 path")], options].concat())
}

#[test]
fn every_node_gives_the_answers_of_a_single_one() {
    let queries = [
        "FT.SEARCH items @color:{red|blue} SORTBY price DESC LIMIT 3 4",
        "FT.SEARCH items 'run @price:[10 40]' WITHSCORES SORTBY price NOCONTENT",
        "FT.AGGREGATE items * GROUPBY 1 @color REDUCE AVG 1 @price AS mean SORTBY 1 @mean",
    ];
    let single = Node::start(&["0", "--threads", "1"]);
    fill(&single, 90);
    assert_eq!(command(&single, CREATE), "+OK");
    let expected = queries.map(|line| query(&single, line));
    assert_eq!(expected[2], "[:3 [color red mean 43.5] [color green mean 44.5] [color blue mean 45.5]]");
    let (lww, strong) = (Node::cluster_with(3, &["--threads", "2"]), Cluster::strong(3, &[]));
    for nodes in [&lww, &strong.nodes] {
        fill(&nodes[0], 90);
        assert_eq!(command(&nodes[1], CREATE), "+OK");
        for node in nodes {
            assert_eq!(queries.map(|line| query(node, line)), expected);
        }
        let page = command(&nodes[0], "FT.AGGREGATE items * SORTBY 1 @price MAX 3 WITHCURSOR COUNT 2");
        let cursor = page.strip_prefix("[[:90 [price 0] [price 1]] :").expect(&page).trim_end_matches(']');
        let read = format!("FT.CURSOR READ items {cursor}");
        assert_eq!(command(&nodes[1], &read), "[[:90 [price 2]] :0]");
        assert!(command(&nodes[0], &read).starts_with("-Cursor not found"));

        assert_eq!(command(&nodes[2], "HSET item:bad price free"), ":1");
        let status = &nodes[0].json("/v1/indexes")["indexes"][0]["status"];
        assert!(status["documents"] == 90 && status["last_failure"]["key"] == "item:bad", "{status}");
        assert_eq!(command(&nodes[2], "FT.DROPINDEX items DD"), "+OK");
        assert_eq!([command(&nodes[0], "DBSIZE"), command(&nodes[0], "FT.INFO items")], [":1", "-Unknown index name"]);
        assert_eq!(Client::of(&nodes[0].main).pipeline(&[CREATE, "FLUSHALL", "FT._LIST"]), ["+OK", "+OK", "[]"]);
    }
}

#[test]
fn a_new_index_counts_the_writes_that_follow_at_once() {
    let nodes = Node::cluster(2);
    let writes = Vec::from_iter((0..2_000).map(|n| format!("HSET item:{n} price {n}")));
    let lines = [CREATE].into_iter().chain(writes.iter().map(String::as_str)).chain(["FT.INFO items"]);
    let replies = Client::of(&nodes[0].main).pipeline(&Vec::from_iter(lines));
    assert!(replies[2_001].contains("num_docs :2000 "), "{}", replies[2_001]);
}

#[test]
fn the_nearest_vectors_are_found_on_every_node() {
    let (lww, strong) = (Node::cluster_with(3, &["--threads", "2"]), Cluster::strong(3, &[]));
    for nodes in [&lww, &strong.nodes] {
        let mut client = Client::of(&nodes[0].main);
        assert_eq!(
            client.ask("FT.CREATE line ON JSON SCHEMA $ AS v VECTOR HNSW 6 TYPE FLOAT16 DIM 1 DISTANCE_METRIC L2"),
            "+OK"
        );
        let writes = Vec::from_iter((0..60).map(|n| format!("JSON.SET {n} $ [{n}]")));
        assert_eq!(client.pipeline(&Vec::from_iter(writes.iter().map(String::as_str))), ["+OK"; 60]);
        until("the graphs", || client.ask("FT.INFO line").contains("vectors_waiting :0").then_some(()));
        assert_eq!(client.ask("DEL 11"), ":1");
        // The bytes `@I` are 10.5.
        let knn = "FT.SEARCH line '*=>[KNN 3 @v $p AS d]' SORTBY d RETURN 1 d PARAMS 2 p @I DIALECT 2";
        for node in nodes {
            assert_eq!(query(node, knn), "[:3 10 [d 0.25] 9 [d 2.25] 12 [d 2.25]]");
        }
    }
}

#[test]
fn a_query_sees_the_writes_before_it() {
    let (lww, strong) = (Node::start(&["0", "--threads", "2"]), Cluster::strong(1, &[]));
    for node in [&lww, &strong.nodes[0]] {
        let (mut client, all) = (Client::of(&node.main), "FT.SEARCH items * NOCONTENT");
        let replies = client.pipeline(&[CREATE, "HSET item:1 price 1", all, "RENAME item:1 item:2", all]);
        assert_eq!([&replies[2], &replies[4]], ["[:1 item:1]", "[:1 item:2]"]);
        let replies = client.pipeline(&["MULTI", all, "DEL item:2", all, "EXEC"]);
        assert_eq!(replies[4], "[[:1 item:2] :1 [:0]]");
        let replies = client.pipeline(&["MULTI", "HSET item:3 price 1", all, "DEL item:3", "EXEC", all]);
        assert!(replies[4].contains("before or after all writes") && replies[5] == "[:0]", "{replies:?}");
        run_script(
            &mut client,
            "redis.call('HSET', 'item:4', 'price', 4) redis.call('HPEXPIRE', 'item:4', 99, 'FIELDS', 1, 'price')",
        );
        until("the field to expire", || (client.ask(all) == "[:0]").then_some(()));
        let replies = client.pipeline(&["MULTI", "FT.DROPINDEX items DD", "HSET item:5 price 5", "EXEC"]);
        assert!(replies[3].contains("must come after all writes"), "{replies:?}");
        assert_eq!(client.pipeline(&["MULTI", "FLUSHALL", CREATE, "EXEC"])[3], "[+OK +OK]");
        assert!(run_script(&mut client, "return redis.call('FT._LIST')").contains("not allowed from script"));
        assert_eq!(
            client.pipeline(&["SELECT 1", "FT.CREATE other SCHEMA a TAG"])[1],
            "-Cannot create index on db != 0"
        );
    }
}

#[test]
fn a_query_is_whole_while_its_keys_move_to_a_strong_keyspace() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_in(dir.path(), &[]);
    fill(&node, 300);
    assert_eq!(command(&node, CREATE), "+OK");
    let address = node.main.clone();
    let conversion = std::thread::spawn(move || {
        cli(&address, "keyspace create items --prefix item: --mode strong --shards 1 --convert")
    });
    while !conversion.is_finished() {
        assert_eq!(query(&node, "FT.SEARCH items * LIMIT 0 0"), "[:300]");
    }
    assert!(conversion.join().unwrap().status.success());
    assert_eq!(query(&node, "FT.SEARCH items * LIMIT 0 0"), "[:300]");
}

#[test]
fn a_user_needs_access_to_every_prefix() {
    let node = Node::start(&["0"]);
    let mut client = Client::of(&node.main);
    let setup =
        [CREATE, "FT.CREATE all SCHEMA a TAG", "ACL SETUSER shop on >secret +@all %R~item:*", "AUTH shop secret"];
    assert_eq!(client.pipeline(&setup), ["+OK"; 4]);
    assert_eq!(client.pipeline(&["FT.SEARCH items *", "FT._LIST"]), ["[:0]", "[items]"]);
    for line in
        ["FT.SEARCH all *", "FT.INFO all", "FT.CREATE new SCHEMA a TAG", "FT.DROPINDEX items DD", "FT.ALIASADD a all"]
    {
        assert!(client.ask(line).starts_with("-NOPERM"), "{line}");
    }
}

#[test]
fn definitions_are_kept_by_restarts_backups_and_migrations() {
    for mode in ["lww", "strong"] {
        let dir = tempfile::tempdir().unwrap();
        let (data, backup) = (dir.path().join("data"), dir.path().join("backup"));
        let node = start_in(&data, &["--mode", mode]);
        let json = "FT.CREATE docs ON JSON FILTER @a!=1 STOPWORDS 1 x SCHEMA $.a AS a TAG $.b AS b TEXT WEIGHT 2 NOSTEM \
                    $.c VECTOR HNSW 8 TYPE FLOAT64 DIM 3 DISTANCE_METRIC IP M 5 INDEXMISSING";
        let setup = ["FT.CREATE items PREFIX 1 item: SCHEMA name TEXT", "FT.ALTER items SCHEMA ADD color TAG", json];
        assert_eq!(Client::of(&node.main).pipeline(&setup), ["+OK"; 3]);
        fill(&node, 30);
        let describe = |node: &Node| {
            assert_eq!(query(node, "FT.SEARCH items '@color:{red} run' LIMIT 0 0"), "[:7]");
            command(node, "FT.INFO docs").split("num_docs").next().map(str::to_owned)
        };
        let expected = describe(&node);
        drop(node);
        let (node, restored, migrated) = (start_in(&data, &["--mode", mode]), Node::start(&["0"]), Node::start(&["0"]));
        assert_eq!(describe(&node), expected);
        let output = cli(&node.main, &format!("backup {}", backup.display()));
        assert!(String::from_utf8_lossy(&output.stderr).contains("2 search indexes"), "{output:?}");
        assert!(cli(&restored.main, &format!("restore {}", backup.display())).status.success());
        let output = cli(&migrated.main, &format!("migrate {}", node.main));
        assert!(output.status.success(), "{output:?}");
        assert_eq!([describe(&restored), describe(&migrated)], [expected.clone(), expected]);
    }
}

#[test]
fn the_stored_format_stays_readable() {
    let dir = tempfile::tempdir().unwrap();
    let copy = std::process::Command::new("cp").args(["-R", "tests/data/search/data-dir/."]).arg(dir.path()).status();
    assert!(copy.unwrap().success());
    let node = start_in(dir.path(), &[]);
    assert_eq!(query(&node, "FT.SEARCH shop '@color:{Red} @price:[1 2] laufen' NOCONTENT"), "[:1 item:1]");
    assert_eq!(query(&node, "FT.SEARCH docs '@place:[13 52 99 km]' RETURN 0"), "[:1 doc:1]");
}

#[test]
fn offloaded_values_are_indexed_and_returned() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_in(dir.path(), &["--threads", "1", "--max-memory", "4mb", "--eviction", "disk"]);
    let (mut client, padding) = (Client::of(&node.main), "x".repeat(30_000));
    for n in 0..300 {
        let write = format!("HSET item:{n} price {n} padding {padding}");
        until("room for a write", || client.ask(&write).starts_with(':').then_some(()));
    }
    assert_eq!(client.ask(CREATE), "+OK");
    let found = query(&node, "FT.SEARCH items * SORTBY price RETURN 1 padding LIMIT 0 2");
    assert!(found == format!("[:300 item:0 [padding {padding}] item:1 [padding {padding}]]"), "{found:.99}");
}
