//! Geo commands. The expected replies are those of Redis 7.4.

use crate::running::check_replies;

const SICILY: &str =
    "GEOADD sicily 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 13.583333 37.316667 Agrigento";

#[test]
fn positions_and_distances_have_the_digits_of_redis() {
    check_replies(
        1,
        &[
            (SICILY, ":3"),
            ("ZSCORE sicily Palermo", "3479099956230698"),
            ("GEOPOS sicily Palermo Rome", "[[13.36138933897018433 38.11555639549629859] *-1]"),
            ("GEOHASH sicily Palermo Catania Rome", "[sqc8b49rny0 sqdtr74hyu0 $-1]"),
            ("GEODIST sicily Palermo Catania", "166274.1516"),
            ("GEODIST sicily Palermo Catania MI", "103.3182"),
            ("GEODIST sicily Palermo Rome", "$-1"),
            ("GEOADD sicily 12 42 Rome 1 86 north", "-ERR invalid longitude,latitude pair 1.000000,86.000000"),
            ("GEOADD sicily XX CH 12 42 Rome 13 38 Palermo", ":1"),
            ("ZCARD sicily", ":3"),
            ("GEOADD limits 180 85.05112878 corner", ":1"),
            ("GEOPOS limits corner", "[[180 85.0511287799999991]]"),
        ],
    );
}

#[test]
fn a_search_has_the_order_and_errors_of_redis() {
    check_replies(
        1,
        &[
            (SICILY, ":3"),
            ("GEOSEARCH sicily FROMLONLAT 15 37 BYRADIUS 200 km", "[Agrigento Palermo Catania]"),
            ("GEOSEARCH sicily FROMLONLAT 15 37 BYRADIUS 200 km COUNT 1 ANY", "[Agrigento]"),
            ("GEOSEARCH sicily FROMLONLAT 15 37 BYBOX 400 200 km DESC", "[Agrigento Catania]"),
            ("GEORADIUS_RO sicily 15 37 inf km COUNT 1 WITHHASH WITHDIST", "[[Catania 56.4413 :3479447370796909]]"),
            ("GEORADIUSBYMEMBER sicily Agrigento 100 km ASC", "[Agrigento Palermo]"),
            ("GEORADIUSBYMEMBER sicily Rome x km", "-ERR could not decode requested zset member"),
            ("GEORADIUSBYMEMBER absent Rome x km", "[]"),
            ("GEORADIUS_RO sicily 15 37 1 km STORE other", "-ERR syntax error"),
            ("GEORADIUS sicily 15 37 1 km ANY", "-ERR the ANY argument requires COUNT argument"),
            ("GEOADD fiji 179.9 -17 west -179.9 -17 east", ":2"),
            ("GEOSEARCH fiji FROMMEMBER east BYRADIUS 25 km WITHDIST", "[[east 0.0000] [west 21.2734]]"),
        ],
    );
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_search_stores_its_result_in_any_partition() {
    check_replies(
        3,
        &[
            (SICILY, ":3"),
            ("SET near text EX 900", "+OK"),
            ("GEORADIUS sicily 15 37 200 km COUNT 2 STORE near", ":2"),
            ("ZRANGE near 0 -1 WITHSCORES", "[Agrigento 3479030013248308 Catania 3479447370796909]"),
            ("TTL near", ":-1"),
            ("GEOSEARCHSTORE near sicily FROMLONLAT 15 37 BYRADIUS 60 km STOREDIST", ":1"),
            ("ZSCORE near Catania", "56.4412578701582"),
            ("EVAL \"return redis.call('georadius', 'sicily', 0, 0, 1, 'm', 'storedist', 'near')\" 0", ":0"),
            ("EXISTS near", ":0"),
            ("COMMAND GETKEYSANDFLAGS GEORADIUS a 0 0 1 m STORE b", "[[a [+RO +access]] [b [+OW +update]]]"),
        ],
    );
}
