//! Transactions, scripts and multi-key commands over keys without a common hash tag.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::commands::blocking::block;
use crate::running::{Client, Node, until};

/// Starts a cluster, and waits until it has enabled transactions.
fn cluster(count: usize, options: &[&str]) -> Vec<Node> {
    let nodes = Node::cluster_with(count, options);
    for node in &nodes {
        until("transactions are enabled", || (Client::of(&node.main).ask("RPOPLPUSH a b") == "$-1").then_some(()));
    }
    nodes
}

/// Runs `test` with one thread, with eight, and on clusters with and without a replica of every key on each node.
fn in_each_setup(test: impl Fn(&[Node])) {
    test(&cluster(1, &["--threads", "1"]));
    test(&cluster(1, &["--threads", "8"]));
    test(&cluster(3, &["--threads", "2"]));
    test(&cluster(4, &["--threads", "1", "--consistency", "quorum"]));
}

/// Runs `work` on `count` connections at once, spread over the nodes.
fn concurrently<T: Send>(nodes: &[Node], count: usize, work: impl Fn(usize, Client) -> T + Sync) -> Vec<T> {
    let clients = (0..count).map(|n| Client::of(&nodes[n % nodes.len()].main));
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = clients.enumerate().map(|(n, client)| scope.spawn(move || work(n, client))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a client thread")).collect()
    })
}

fn eval(source: &str, rest: &str) -> String {
    format!("EVAL \"{source}\" {rest}")
}

fn numbers(reply: &str) -> Vec<i64> {
    let number = |word: &str| word.parse().unwrap_or_else(|_| panic!("unexpected reply {reply}"));
    reply.split(['[', ']', ' ', ':']).filter(|word| !word.is_empty()).map(number).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn watch_sells_each_item_once() {
    in_each_setup(|nodes| {
        Client::of(&nodes[0].main).ask("SET stock 60");
        concurrently(nodes, 4, |_, mut client| {
            while let [stock @ (1..)] = numbers(&client.pipeline(&["WATCH stock", "GET stock"])[1])[..] {
                client.pipeline(&["MULTI", &format!("SET stock {}", stock - 1), "RPUSH orders x", "EXEC"]);
            }
        });
        assert_eq!(Client::of(&nodes[0].main).ask("LLEN orders"), ":60");
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn readers_never_see_half_of_a_transfer() {
    let declared = "redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])";
    let undeclared = "redis.call('decr', ARGV[1]) return redis.call('incr', ARGV[2])";
    let sum = eval("return redis.call('get', 'a') + redis.call('get', 'b') + redis.call('get', 'c')", "0");
    in_each_setup(|nodes| {
        Client::of(&nodes[0].main).ask("MSET a 0 b 0 c 0");
        concurrently(nodes, 6, |n, mut client| {
            for _ in 0..50 {
                let replies = match n {
                    0 => client.pipeline(&["MULTI", "DECR a", "INCR b", "EXEC"]),
                    1 => client.pipeline(&[&eval(declared, "2 b c")]),
                    2 => client.pipeline(&[&eval(undeclared, "0 c a")]),
                    3 => client.pipeline(&["MGET a b c"]),
                    4 => client.pipeline(&["MULTI", "GET c", "GET b", "GET a", "EXEC"]),
                    _ => client.pipeline(&[&sum]),
                };
                let values = numbers(replies.last().expect("a reply"));
                assert!(n < 3 || values.iter().sum::<i64>() == 0, "client {n}: {values:?}");
            }
        });
        assert_eq!(Client::of(&nodes[0].main).ask("MGET a b c"), "[0 0 0]");
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn one_msetnx_wins() {
    in_each_setup(|nodes| {
        let set = |n, mut client: Client| {
            Vec::from_iter((0..30).map(|round| client.ask(&format!("MSETNX a{round} {n} b{round} {n} c{round} {n}"))))
        };
        let (replies, mut client) = (concurrently(nodes, 3, set), Client::of(&nodes[0].main));
        for round in 0..30 {
            let values = numbers(&client.ask(&format!("MGET a{round} b{round} c{round}")));
            let winners = (0..).zip(&replies).filter(|(_, own)| own[round] == ":1").map(|(n, _)| n);
            assert_eq!(values, winners.collect::<Vec<i64>>().repeat(3));
        }
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn moves_and_renames_keep_every_element_in_one_place() {
    in_each_setup(|nodes| {
        Client::of(&nodes[0].main).pipeline(&["RPUSH left 1 2 3", "SADD here x", "SET old v"]);
        concurrently(nodes, 3, |n, mut client| {
            for _ in 0..40 {
                match n {
                    0 => drop(client.pipeline(&["LMOVE left right LEFT LEFT", "SMOVE here there x", "RENAME old new"])),
                    1 => drop(client.pipeline(&["RPOPLPUSH right left", "SMOVE there here x", "RENAME new old"])),
                    _ => {
                        let reads = ["MULTI", "LLEN left", "LLEN right", "SCARD here", "SCARD there", "EXEC"];
                        let counts = numbers(&client.pipeline(&reads)[5]);
                        assert_eq!((counts[0] + counts[1], counts[2] + counts[3]), (3, 1));
                        assert_eq!(client.ask("EXISTS old new"), ":1");
                    }
                }
            }
        });
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn blocking_moves_wake_in_arrival_order() {
    in_each_setup(|nodes| {
        let wait = |n: usize| block(&nodes[n % nodes.len()], "one", &format!("BLMOVE todo doing{n} LEFT LEFT 0"));
        let mut workers = [0, 1, 2].map(wait);
        let mut client = Client::of(&nodes[0].main);
        assert_eq!(client.pipeline(&["SET text x", "RPUSH todo 0 1 2 3"])[1], ":4");
        assert_eq!(workers.each_mut().map(Client::reply), ["0", "1", "2"]);
        assert!(client.ask("BRPOPLPUSH todo text 0").starts_with("-WRONGTYPE"));
        assert_eq!(client.pipeline(&["LRANGE todo 0 -1", "LRANGE doing1 0 -1"]), ["[3]", "[1]"]);
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn scripts_list_keys_together_with_their_own_writes() {
    let reset = "redis.call('set', 'limit:new', 1) redis.call('del', 'limit:a') \
        local keys = redis.call('keys', 'limit:*') table.sort(keys) redis.call('del', unpack(keys)) return keys";
    let scan = "local cursor, count = 0, 0 repeat local page = redis.call('scan', cursor) \
        cursor, count = page[1], count + #page[2] until cursor == '0' return count";
    in_each_setup(|nodes| {
        let mut client = Client::of(&nodes[0].main);
        client.ask("MSET limit:a 1 limit:b 1 other 1");
        assert_eq!(client.ask(&eval(scan, "0")), ":3");
        assert_eq!(client.ask(&eval(reset, "1 limit")), "[limit:b limit:new]");
        assert_eq!(client.ask("KEYS *"), "[other]");
        assert_eq!(
            client.pipeline(&["MULTI", "SET a 1", "DBSIZE", "FLUSHDB", "SET b 1", "EXEC"])[5],
            "[+OK :2 +OK +OK]"
        );
        assert_eq!(client.ask("KEYS *"), "[b]");
    });
}

#[test]
fn scripts_change_large_values_of_other_nodes() {
    let nodes = cluster(3, &["--replication-factor", "1"]);
    let elements: String = (0..9_000).map(|n| format!(" {n}")).collect();
    let rotate = "local last for n = 1, ARGV[1] do last = redis.call('lmove', KEYS[1], KEYS[2], 'left', 'right') end \
        return {last, redis.call('llen', KEYS[2])}";
    // A few operations are tried at the coordinator. Many make the driver copy the value.
    for count in [2, 200] {
        let mut client = Client::of(&nodes[0].main);
        client.pipeline(&["DEL a b", &format!("RPUSH a{elements}"), &format!("RPUSH b{elements}")]);
        for (round, node) in (1..).zip(&nodes) {
            let reply = Client::of(&node.main).ask(&eval(rotate, &format!("2 a b {count}")));
            assert_eq!(numbers(&reply), [round * count - 1, 9_000 + round * count]);
        }
        assert_eq!(numbers(&client.pipeline(&["LINDEX a 0", "LINDEX b -1"]).join(" ")), [3 * count, 3 * count - 1]);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_commit_repeats_the_random_choices_and_expiry_times_of_its_script() {
    let pop = "local member = redis.call('spop', KEYS[1]) redis.call('set', KEYS[2], member, 'px', 99999) \
        return {member, redis.call('pexpiretime', KEYS[2])}";
    in_each_setup(|nodes| {
        let mut client = Client::of(&nodes[nodes.len() - 1].main);
        client.ask("SADD pool a b c d e f g h i j k l m n o p");
        for _ in 0..16 {
            let reply = client.ask(&eval(pop, "2 pool taken"));
            let found = client.pipeline(&["GET taken", "PEXPIRETIME taken"]);
            assert_eq!(reply, format!("[{}]", found.join(" ")));
            assert_eq!(client.ask(&format!("SISMEMBER pool {}", found[0])), ":0");
        }
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_key_that_expires_during_a_script_keeps_its_value_for_it() {
    let slow = "local before = redis.call('incr', KEYS[1]) for n = 1, 1e7 do end \
        return {before, redis.call('incr', KEYS[1]), redis.call('incr', KEYS[2])}";
    in_each_setup(|nodes| {
        let mut client = Client::of(&nodes[0].main);
        client.ask("SET brief 10 PX 15");
        let counts = numbers(&client.ask(&eval(slow, "2 brief other")));
        assert_eq!(counts[1..], [counts[0] + 1, 1]);
        assert_eq!(client.ask("GET other"), "1");
    });
}

#[test]
fn a_transaction_that_does_not_fit_applies_nothing() {
    let node = Node::start(&["0", "--threads", "2", "--max-memory", "8MiB", "--eviction", "none"]);
    let mut client = Client::of(&node.main);
    let value = "x".repeat(50_000);
    let sets = |round| (0..20).map(|n| format!("SET {round}:{n} {value}")).collect::<Vec<_>>();
    let refused = (0..20).find(|round| {
        client.ask("MULTI");
        for set in &sets(*round) {
            assert_eq!(client.ask(set), "+QUEUED");
        }
        client.ask("EXEC").contains("OOM")
    });
    assert_eq!(client.ask("DBSIZE"), format!(":{}", 20 * refused.expect("memory is limited")));
    let fill = eval("for n = 1, 100 do redis.call('setrange', 'big' .. n, 100000, 'x') end", "0");
    assert!(client.ask(&fill).starts_with("-OOM"));
    assert_eq!(client.ask("KEYS big*"), "[]");
}

#[test]
fn a_transaction_may_overwrite_more_than_the_free_memory() {
    for (threads, eviction) in [("1", "none"), ("2", "none"), ("1", "lru"), ("2", "lru")] {
        let node = Node::start(&["0", "--threads", threads, "--max-memory", "2MiB", "--eviction", eviction]);
        let mut client = Client::of(&node.main);
        let sets = ["a", "b"].map(|key| format!("SET {key} {}", "x".repeat(10_000)));
        client.pipeline(&[&sets[0], &sets[1], "MULTI"]);
        for set in sets.iter().cycle().take(300) {
            assert_eq!(client.ask(set), "+QUEUED");
        }
        assert_eq!(client.ask("EXEC").matches("+OK").count(), 300, "{threads} threads, {eviction}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_command_error_leaves_the_rest_of_the_transaction() {
    in_each_setup(|nodes| {
        let mut client = Client::of(&nodes[0].main);
        client.pipeline(&["XGROUP CREATE a g 0 MKSTREAM", "MULTI", "SET k v", "XREADGROUP GROUP g c STREAMS a b > >"]);
        assert!(client.ask("EXEC").starts_with("[+OK -NOGROUP "));
        let bad_id = ["MULTI", "XGROUP CREATE b g 0 MKSTREAM", "XREADGROUP GROUP g c STREAMS a b > x", "EXEC"];
        assert!(client.pipeline(&bad_id)[3].starts_with("[+OK -ERR Invalid stream ID"));
        assert_eq!(client.pipeline(&["GET k", "XINFO CONSUMERS a g"]), ["v", "[]"]);
    });
}

#[test]
fn killing_a_client_does_not_interrupt_its_script() {
    let node = Node::start(&["0", "--threads", "2"]);
    let slow = "for n = 1, 9 do redis.call('incr', 'n' .. n) end for n = 1, 1e7 do end";
    let mut clients: Vec<_> = (0..8).map(|_| Client::of(&node.main)).collect();
    for (n, client) in clients.iter_mut().enumerate() {
        client.ask("PING");
        client.send(&[&eval(slow, &format!("1 key{}", n / 2))]);
    }
    let mut client = Client::of(&node.main);
    until("the scripts have started", || (client.ask("CLIENT LIST").matches("cmd=eval").count() == 8).then_some(()));
    assert_eq!(client.ask("CLIENT KILL TYPE normal"), ":8");
    assert_eq!(client.ask("MSET key0 0 key1 0 key2 0 key3 0"), "+OK");
    let counts = numbers(&client.ask(&eval("return {redis.call('incr', 'n1'), redis.call('incr', 'n9')}", "0")));
    assert_eq!(counts[0], counts[1]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_command_at_quorum_outwaits_a_slow_script() {
    let nodes = cluster(3, &["--consistency", "quorum"]);
    let slow = eval("redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2]) for n = 1, 3e7 do end", "2 a b");
    concurrently(&nodes, 3, |n, mut client| {
        for _ in 0..3 {
            let reply = client.ask(if n == 0 { &slow } else { "INCR a" });
            assert!(!reply.starts_with('-'), "{reply}");
        }
    });
    assert_eq!(Client::of(&nodes[0].main).ask("MGET a b"), "[9 3]");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn the_locks_of_a_killed_driver_expire() {
    let mut nodes = cluster(3, &[]);
    let mut driver = Client::of(&nodes[2].main);
    driver.ask("MSET a 1 b 1");
    // At `one`, the values could otherwise be lost with the driver's node.
    assert_eq!(driver.ask("WAIT 2 0"), ":2");
    driver.send(&[&eval("redis.call('mset', 'a', 2, 'b', 2) while true do end", "2 a b")]);
    until("the script has started", || {
        Client::of(&nodes[2].main).ask("CLIENT LIST").contains("cmd=eval").then_some(())
    });
    nodes.pop();
    let mut client = Client::of(&nodes[0].main);
    let increment = eval("return {redis.call('incr', 'a'), redis.call('incr', 'b')}", "2 a b");
    assert_eq!(until("a commit", || Some(client.ask(&increment)).filter(|reply| reply.starts_with('['))), "[:2 :2]");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_pipeline_announces_only_what_it_has_written() {
    in_each_setup(|nodes| {
        for (order, announce, take) in [("relaxed", "RPUSH queue", "LPOP queue"), ("strict", "SET last", "GETDEL last")]
        {
            let is_done = AtomicBool::new(false);
            concurrently(nodes, 2, |n, mut client| {
                if n == 0 {
                    let replies = client.pipeline(&[&format!("TRELLIS ORDER {order}"), "TRELLIS ORDER"]);
                    for job in (0..150).map(|job| format!("{order}{job}")) {
                        client.pipeline(&[&format!("SET {job} payload"), &format!("{announce} {job}")]);
                    }
                    is_done.store(true, Ordering::Relaxed);
                    assert_eq!(replies, ["+OK", order]);
                }
                while !is_done.load(Ordering::Relaxed) {
                    let job = client.ask(take);
                    assert!(job == "$-1" || client.ask(&format!("GET {job}")) == "payload", "{job}");
                }
            });
        }
    });
}
