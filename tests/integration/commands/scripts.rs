//! Lua scripts: the cluster-wide cache, undeclared keys, limits and the sandbox.

use crate::running::{Client, Node, until};

fn eval(source: &str, rest: &str) -> String {
    format!("EVAL {source:?} {rest}")
}

fn connect(node: &Node, level: &str) -> Client {
    let mut client = Client::at(&node.main, level);
    until("scripts are enabled", || (client.ask(&eval("return 1", "1 {t}")) == ":1").then_some(()));
    client
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn every_node_knows_a_script_until_it_is_flushed() {
    let nodes = Node::cluster(3);
    let mut clients: Vec<_> = nodes.iter().map(|node| connect(node, "quorum")).collect();
    let loaded = clients[0].ask("SCRIPT LOAD \"return redis.call('incr', KEYS[1])\"");
    let source = "return redis.sha1hex(ARGV[1])";
    let evaluated = clients[0].ask(&eval(source, &format!("0 {source:?}")));
    for (n, client) in (1..).zip(&mut clients) {
        assert_eq!(client.ask(&format!("EVALSHA {loaded} 1 k")), format!(":{n}"));
        assert_eq!(client.ask(&format!("EVALSHA {evaluated} 0 {source:?}")), evaluated);
    }
    assert_eq!(
        clients[1].pipeline(&["MULTI", "SCRIPT FLUSH", "DISCARD", &format!("SCRIPT EXISTS {loaded}")])[3],
        "[:1]"
    );
    assert_eq!(clients[1].ask("SCRIPT FLUSH"), "+OK");
    for client in &mut clients {
        assert!(client.ask(&format!("EVALSHA {loaded} 1 k")).starts_with("-NOSCRIPT"));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn undeclared_keys_keep_the_order_of_pipelines_and_transactions() {
    let nodes = Node::cluster(3);
    let mut subscriber = connect(&nodes[0], "one");
    subscriber.ask("SUBSCRIBE news");
    let source = "redis.call('publish', 'news', ARGV[1]) return redis.call('append', '{t}log', ARGV[1])";
    for (node, level) in nodes.iter().zip(["one", "quorum", "all"]) {
        let mut client = connect(node, level);
        let [a, c, e] = ["1 {t} a", "0 c", "1 {t} e"].map(|rest| eval(source, rest));
        let replies = client.pipeline(&[
            "SELECT 2",
            &a,
            "APPEND {t}log b",
            &c,
            "MULTI",
            "APPEND {t}log d",
            &e,
            "GETDEL {t}log",
            "EXEC",
        ]);
        assert_eq!(replies[8], "[:4 :5 abcde]", "{level}: {replies:?}");
        for letter in ["a", "c", "e"] {
            assert_eq!(subscriber.reply(), format!("[message news {letter}]"));
        }
    }
}

/// Runs a script that writes and then reaches each ending, and expects its error and no trace of the writes.
fn assert_undone(time_limit: &str, endings: &[(&str, &str)]) {
    let directory = tempfile::tempdir().expect("a directory");
    let args = ["0", "--script-time-limit", time_limit, "--data-dir", directory.path().to_str().expect("a UTF-8 path")];
    let mut node = Node::start(&args);
    let mut client = connect(&node, "one");
    let fields: String = (0..2000).map(|n| format!(" {n} v")).collect();
    client.pipeline(&[&format!("HSET {{t}}h{fields}"), "SETRANGE {t}s 50000 x", "SET {t}d v"]);
    let reads = ["HGET {t}h 1", "STRLEN {t}s", "TTL {t}s", "GET {t}d", "EXISTS {t}n"];
    let expected = ["v", ":50001", ":-1", "v", ":0"];
    let writes = "redis.call('hdel', '{t}h', 1) redis.call('append', '{t}s', 'y') redis.call('expire', '{t}s', 99) \
        redis.call('rename', '{t}d', '{t}n')";
    for (ending, error) in endings {
        let reply = client.ask(&eval(&format!("{writes} {ending}"), "1 {t}"));
        assert!(reply.contains(error), "{ending}: {reply}");
        assert_eq!(client.pipeline(&reads), expected, "{ending}");
    }
    assert!(client.ask(&eval("redis.call('set', KEYS[1], 1) error('late')", "1 kept")).contains("late"));
    node.signal("TERM");
    node.wait();
    let node = Node::start(&args);
    let mut client = connect(&node, "one");
    assert_eq!(client.pipeline(&reads), expected);
    assert_eq!(client.ask("GET kept"), "1");
}

#[test]
fn a_script_that_runs_out_of_time_leaves_nothing_in_memory_or_the_log() {
    let endings = [
        ("redis.call('set', 'elsewhere', 1) while true do end", "time limit"),
        ("local function f() while true do end end while true do xpcall(f, f) end", "time limit"),
        ("while true do coroutine.resume(coroutine.create(function() while true do end end)) end", "time limit"),
        ("pcall(string.find, ('a'):rep(99), ('a*'):rep(30) .. 'b')", "time limit"),
        ("local s = ('x'):rep(1e7) while true do local _ = s:upper(), s:sub(2), s .. 'y' end", "time limit"),
        ("pcall(table.insert, {}, -2^31, 1)", "time limit"),
        (
            "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(90)",
            "time limit",
        ),
    ];
    assert_undone("1s", &endings);
}

#[test]
fn a_script_that_runs_out_of_memory_leaves_nothing_in_memory_or_the_log() {
    let endings = [
        ("pcall(string.rep, 'x', 5e8)", "memory limit"),
        ("pcall(string.rep, 'xx', 2^31 - 1)", "memory limit"),
        ("pcall(loadstring('local s = ... return s' .. ('..s'):rep(150)), ('x'):rep(2e6))", "memory limit"),
        ("local t = {} t[1] = t return t", "stack limit"),
    ];
    assert_undone("5m", &endings);
}

#[test]
fn scripts_cannot_leave_or_change_the_sandbox() {
    let node = Node::start(&["0"]);
    let mut client = connect(&node, "one");
    for name in ["io", "require", "debug", "jit", "ffi", "dofile", "loadfile", "getfenv", "newproxy", "internal"] {
        let source = format!("return coroutine.wrap(function() return loadstring('return {name}')() end)()");
        assert!(client.ask(&eval(&source, "0")).contains("nonexistent global"), "{name}");
    }
    for _ in 0..2 {
        assert_eq!(client.ask(&eval("return collectgarbage('setpause' .. string.char(0), 0)", "0")), ":200");
    }
    for (source, error) in [
        ("getmetatable('').__index.len = nil", "readonly"),
        ("table.insert(math, 1)", "readonly"),
        ("select(2, pairs(redis)).call = nil", "readonly"),
        ("rawset(getmetatable(_G), '__index', {})", "readonly"),
        ("setmetatable(getmetatable(''), {})", "readonly"),
        ("collectgarbage() collectgarbage() bit.band = nil", "readonly"),
        ("assert(loadstring(string.dump(function() end)))", "unexpected symbol"),
        ("unpack({}, -2^31, 2^31 - 1)", "too many results"),
        ("unpack({}, 0, 2^31 - 1)", "too many results"),
        ("tostring(setmetatable({}, {__tostring = tostring}))", "stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", "stack overflow"),
        ("local function f() string.gsub('a', 'a', f) end f()", "stack overflow"),
        ("assert(loadstring(('('):rep(1e5)))", "too many syntax levels"),
        ("cjson.decode(('['):rep(1e5))", "too many nested"),
        ("local t = {} t.t = t cjson.encode(t)", "-ERR"),
        (r"cmsgpack.unpack(('\145'):rep(1e5))", "Too many nested"),
        (r"cmsgpack.unpack(('\1'):rep(1e5))", "stack"),
        ("local function f() f() end f()", "stack"),
    ] {
        let reply = client.ask(&eval(source, "0"));
        assert!(reply.contains(error), "{source}: {reply}");
    }
    client.ask(&eval("cjson.encode_number_precision(1)", "0"));
    assert_eq!(client.ask(&eval("return cjson.encode({b = 1.25, a = {}})", "0")), r#"{"a":{},"b":1.25}"#);
}

#[test]
fn a_chunk_keeps_its_name_while_the_collector_runs() {
    // The name ends at the NUL, so no argument refers to it.
    let source = r#"
        local parts = {}
        for n = 1, 20000 do parts[n] = "_ = 'text" .. n .. "'" end
        local chunk = table.concat(parts, ' ') .. ' ('
        for n = 1, 20 do
          local _, problem = loadstring(chunk, '=name' .. n .. '\0')
          assert(problem:find('name' .. n .. ':1:', 1, true) == 1, problem)
        end
        return 1"#;
    let node = Node::start(&["0", "--script-time-limit", "5m"]);
    assert_eq!(connect(&node, "one").ask(&eval(source, "0")), ":1");
}

/// The expected values are those of Redis 7.4.
#[test]
fn lua_gives_the_results_of_redis() {
    let node = Node::start(&["0"]);
    let mut client = connect(&node, "one");
    for (expression, expected) in [
        ("select(3, unpack({'x', nil, 'z'}))", "z"),
        ("#{cmsgpack.unpack(cmsgpack.pack(1, nil, 3))}", ":3"),
        ("(function(...) return #{...} end)(1, nil, 3)", ":3"),
        ("(function(...) return arg.n end)(1, nil)", ":2"),
        ("('abc'):sub(2, 9999999999)", "bc"),
        ("('ab'):rep(2^32 + 2)", "abab"),
        ("bit.tohex(255, -2^31)", "000000FF"),
        ("{bit.tobit(2^32 + 1.5), bit.arshift(-8, 33), bit.ror(1, 1)}", "[:2 :-4 :-2147483648]"),
        ("{tonumber('0b11') or 'none', math.log(1, 2), ('a'):rep(2, ',')}", "[none :0 aa]"),
        (r"{'\x41', [[a[[b]], ('a'):match('a\0b')}", "[x41 a[[b a]"),
        ("cjson.encode({[1700000000123] = 1})", r#"{"1700000000123":1}"#),
        (r"cmsgpack.unpack('\207' .. ('\255'):rep(8))", ":-1"),
        ("struct.unpack('L', struct.pack('L', 1e100))", ":0"),
        ("cjson.decode('[0x1f]')", "[:31]"),
        ("cjson.encode_number_precision(2) and cjson.encode(1234)", "1.2e+03"),
        ("math.randomseed(2^32 + 7) or math.random(2^32 + 1000)", ":267"),
        (
            "(function(t, order) for n = 1, 9 do t[('a'):rep(40) .. n .. 'b'] = n end \
             for _, n in pairs(t) do order = order .. n end return order end)({}, '')",
            "926478531",
        ),
    ] {
        assert_eq!(client.ask(&eval(&format!("return {expression}"), "0")), expected, "{expression}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn sort_by_a_constant_orders_a_set_in_scripts_and_when_stored() {
    let nodes = Node::cluster(3);
    let mut client = connect(&nodes[0], "quorum");
    client.pipeline(&["SADD s b c a 10 9", "RPUSH l b c a"]);
    let source = "return redis.call(unpack(ARGV))";
    // Keys in different partitions make the script run on copies.
    for keys in ["0", "1 s", "2 s l"] {
        for (command, expected) in [
            ("SORT s BY nosort", "[10 9 a b c]"),
            ("SORT_RO s BY nosort DESC LIMIT 1 2", "[b a]"),
            ("SORT l BY nosort", "[b c a]"),
        ] {
            assert_eq!(client.ask(&eval(source, &format!("{keys} {command}"))), expected, "{keys} {command}");
        }
    }
    assert_eq!(client.pipeline(&["SORT s BY nosort STORE d", "LRANGE d 0 -1"]), [":5", "[10 9 a b c]"]);
}

#[test]
fn libraries_survive_random_input_and_decode_their_own_output() {
    let source = r#"
        math.randomseed(ARGV[1])
        local function text()
          return (('.'):rep(math.random(0, 12)):gsub('.', function()
            local at = math.random(45)
            return at > 36 and string.char(math.random(0, 255)) or ([[%[]()^$*+-?.bfcsi!<>0129{}":,\ud8 ae]]):sub(at, at)
          end))
        end
        for _ = 1, 20 do
          for _, f in ipairs({cjson.decode, cmsgpack.unpack, struct.pack, struct.unpack, string.find, string.gsub}) do
            pcall(f, text(), text(), ({1, -2^63, 2^63, 0/0, text()})[math.random(5)])
          end
          local key, n = text(), math.random(-1e9, 1e9) / 4
          assert(cjson.decode(cjson.encode({[key] = {n}}))[key][1] == n)
          assert(cmsgpack.unpack(cmsgpack.pack({[key] = {n}}))[key][1] == n)
          assert(struct.unpack('>Hc0', struct.pack('>Hc0', #key, key)) == key)
        end
        return 1"#;
    let node = Node::start(&["0", "--script-time-limit", "5m"]);
    let mut client = connect(&node, "one");
    for seed in 0..100 {
        assert_eq!(client.ask(&eval(source, &format!("0 {seed}"))), ":1", "seed {seed}");
    }
}

#[test]
fn undeclared_keys_are_read_from_disk() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().to_str().expect("a UTF-8 path");
    let node = Node::start(&["0", "--data-dir", path, "--eviction", "disk", "--max-memory", "4mb"]);
    let mut client = connect(&node, "one");
    for n in 1..=600 {
        assert_eq!(client.ask(&format!("SETRANGE {{t}}{n} 19999 x")), ":20000");
    }
    let source = "local n = 0 for i = 1, 20 do n = n + #redis.call('get', '{t}' .. i) end return n";
    assert_eq!(client.ask(&eval(source, "1 {t}")), ":400000");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn undeclared_key_names_can_depend_on_time_and_chance() {
    let nodes = Node::cluster(3);
    let mut client = connect(&nodes[0], "quorum");
    let members: String = (0..1000).map(|n| format!(" {n}")).collect();
    client.ask(&format!("SADD {{t}}{members}"));
    let source = "local key = '{t}' .. redis.call('time')[2] .. math.random(1e9) .. redis.call('spop', '{t}') \
                  redis.call('incr', key) return key";
    let script = eval(source, "1 {t}");
    let replies = client.pipeline(&[&script, &eval(source, "0"), "MULTI", &script, &script, "EXEC"]);
    let keys = format!("{} {} {}", replies[0], replies[1], replies[5].trim_matches(['[', ']']));
    assert_eq!(client.pipeline(&[&format!("MGET {keys}"), "SCARD {t}"]), ["[1 1 1 1]", ":996"], "{keys}");
}

#[test]
fn a_large_script_runs_once_and_in_order_when_the_interpreter_has_lost_it() {
    let node = Node::start(&["0", "--threads", "1"]);
    let mut client = connect(&node, "one");
    let source = format!("return redis.call('append', KEYS[1], ARGV[1]) --{}", "x".repeat(2_000));
    let sha = client.ask(&format!("SCRIPT LOAD {source:?}"));
    let [a, c] = ["a", "c"].map(|letter| format!("EVALSHA {sha} 1 log {letter}"));
    for (last, reply) in [("GETDEL log", "abc"), ("DEL log other", ":1")] {
        // An interpreter that has grown this much is replaced.
        assert_eq!(client.ask(&eval("return #string.rep('x', 2e7)", "0")), ":20000000");
        let replies = client.pipeline(&[&a, "APPEND log b", "LLEN log", &c, last]);
        assert_eq!([&replies[0], &replies[1], &replies[3], &replies[4]], [":1", ":2", ":3", reply]);
        assert!(replies[2].starts_with("-WRONGTYPE"), "{replies:?}");
    }
}

#[test]
fn the_text_of_a_scripts_error_is_data() {
    let texts = [
        "BUSY job is running",
        "TIMEOUT the coordinator came too late to begin, applied: no",
        "ERR no stock, nothing was done",
    ];
    for size in [1, 2] {
        let nodes = Node::cluster(size);
        let mut client = connect(&nodes[0], "one");
        for (n, (text, fail)) in texts.iter().flat_map(|text| [(text, "return "), (text, "error")]).enumerate() {
            let source = format!("redis.call('INCR', KEYS[1]) {fail}(redis.error_reply(ARGV[1]))");
            let call = eval(&source, &format!("1 k{n} {text:?}"));
            let replies = client.pipeline(&[&call, "MULTI", &call, "EXEC", &format!("GET k{n}")]);
            assert!(replies[0].starts_with(&format!("-{text}")), "{replies:?}");
            assert_eq!(replies[3..], [format!("[{}]", replies[0]), "2".into()]);
        }
        assert!(client.ask("INFO errorstats").contains("errorstat_BUSY:count="));
        let replies = client.pipeline(&["MULTI", "SET a 1", r#"HGETEX h "nothing was done" FIELDS 1 f"#, "EXEC"]);
        assert_eq!(replies[3], "[+OK -ERR unknown argument: nothing]");
    }
}
