//! Collection commands whose keys are in different partitions.

use crate::commands::blocking::cluster;
use crate::running::{Client, Node};

/// `@` stands for a key prefix.
const COMMANDS: &str = "SADD @a 1 2 3;SADD @b 2 3 4;ZADD @z 5 2 6 9;SET @text x;SINTER @a @b;SINTERCARD 2 @a @large;\
    SUNIONSTORE @d @a @b;SDIFFSTORE @d @d @a;SMEMBERS @d;SINTERSTORE @d @a @large;SMEMBERS @d;SUNION @a @text;\
    SINTERSTORE @d @none @large;EXISTS @d;ZUNIONSTORE @d 2 @z @a WEIGHTS 2 1;ZRANGESTORE @e @d 0 1;\
    ZDIFF 2 @e @z WITHSCORES;ZMPOP 3 @none @e @z MAX;SORT @b DESC STORE @l;LMPOP 2 @none @l LEFT COUNT 2;\
    PFADD @p a b;PFADD @q b c;PFCOUNT @p @q;PFMERGE @p @q;PFCOUNT @p;XADD @s 1 f v;XADD @t 2 f v;\
    XREAD STREAMS @s @none @t 0 0 0;XGROUP CREATE @s g 0;XREADGROUP GROUP g c STREAMS @s @t > >;\
    XGROUP CREATE @t g 0;XREADGROUP GROUP g c STREAMS @s @t > >;MULTI;SADD @a 4;SINTERSTORE @d @a @b;SCARD @d;EXEC";

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn replies_equal_those_within_one_partition() {
    let members: String = (0..10_000).map(|n| format!(" {n}")).collect();
    for (node, level) in cluster().iter().zip(["one", "quorum", "all"]) {
        let mut client = Client::at(&node.main, level);
        let [together, apart] = [format!("{{{level}}}"), format!("{level}:")].map(|prefix| {
            assert_eq!(client.ask(&format!("SADD {prefix}large{members}")), ":10000");
            let commands = COMMANDS.replace('@', &prefix);
            client.pipeline(&commands.split(';').collect::<Vec<_>>()).join("\n").replace(&prefix, "@")
        });
        assert_eq!(apart, together);
        assert!(apart.ends_with("[:1 :3 :3]"), "{apart}");
    }
}

#[test]
fn sort_follows_patterns() {
    let node = Node::start(&["0"]);
    let mut client = Client::at(&node.main, "one");
    client.pipeline(&["SELECT 3", "RPUSH l 1 2 3", "MSET w1 9 w2 5 w3 1", "HSET h3 name c"]);
    assert_eq!(client.ask("SORT l BY w* LIMIT 0 2 GET # GET h*->name"), "[3 c 2 $-1]");
    assert_eq!(client.pipeline(&["SORT l BY w* STORE l", "LRANGE l 0 -1"]), [":3", "[3 2 1]"]);
    assert_eq!(client.ask("COMMAND GETKEYS ZUNIONSTORE d 2 a b WEIGHTS 1 2"), "[d a b]");
    assert!(client.ask("TRELLIS.FETCH 1").starts_with("-ERR unknown command"));
}
