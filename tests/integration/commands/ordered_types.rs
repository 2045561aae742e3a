//! Lists, sorted sets and `SORT`.

use crate::running::check_replies;

#[test]
fn a_move_loses_neither_the_element_nor_the_expiry_time() {
    check_replies(
        1,
        &[
            ("RPUSH {q}jobs a", ":1"),
            ("EXPIREAT {q}jobs 9000000000", ":1"),
            ("SET {q}text x", "+OK"),
            ("RPOPLPUSH {q}jobs {q}text", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("RPOPLPUSH {q}jobs {q}jobs", "a"),
            ("EXPIRETIME {q}jobs", ":9000000000"),
            ("LMOVE {q}jobs {q}active LEFT RIGHT", "a"),
            ("EXISTS {q}jobs", ":0"),
            ("LRANGE {q}active 0 -1", "[a]"),
        ],
    );
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_large_sorted_set_works_through_every_node() {
    let members: Vec<_> = (0..2_000).map(|n| format!("{n} m{n}")).collect();
    check_replies(
        3,
        &[
            ("ZADD {z}a -inf first", ":1"),
            (&format!("ZADD {{z}}a {}", members.join(" ")), ":2000"),
            ("ZADD {z}a 1 new nan other", "-ERR value is not a valid float"),
            ("ZINCRBY {z}a 1000.5 m0", "1000.5"),
            ("ZRANK {z}a m0", ":1001"),
            ("ZRANGE {z}a (1001 1000 BYSCORE REV", "[m0 m1000]"),
            ("ZREMRANGEBYSCORE {z}a (1 1998", ":1998"),
            ("SADD {z}b m1 m2", ":2"),
            ("ZUNIONSTORE {z}a 2 {z}a {z}b WEIGHTS 1 0.25", ":4"),
            ("ZPOPMIN {z}a 9", "[first -inf m2 0.25 m1 1.25 m1999 1999]"),
            ("EXISTS {z}a", ":0"),
        ],
    );
}

#[test]
fn sort_reads_strings_and_hash_fields() {
    check_replies(
        1,
        &[
            ("SADD {u} a b c", ":3"),
            ("MSET {u}age:a 30 {u}age:b 4", "+OK"),
            ("HSET {u}a name Zoe", ":1"),
            ("HSET {u}b name Ann", ":1"),
            ("SORT {u}", "-ERR One or more scores can't be converted into double"),
            ("SORT_RO {u} BY {u}age:* DESC GET {u}*->name", "[Zoe Ann $-1]"),
            ("SORT {u} BY {u}*->name ALPHA STORE {u}", ":3"),
            ("LRANGE {u} 0 -1", "[c b a]"),
        ],
    );
}
