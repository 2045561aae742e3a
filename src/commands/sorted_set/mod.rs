//! Sorted set commands. `types::sorted_set` describes the stored format.

mod algebra;
mod members;
mod pop;
mod range;
mod reply;

use self::algebra::Operation::{Difference, Intersection, Union};
pub(super) use self::members::add;
use self::range::By;
use super::Command;
use super::properties::{Class, Proof, Span};
use super::sequence::End::{Back, Front};
use crate::types::collection::CollectionType::SortedSet;

const MULTI_POP_COST: &str = "O(K + M log N) for K keys and M members";

const FAST_READ: Class = Class("readonly fast", "@read @sortedset @fast");
const SLOW_READ: Class = Class("readonly", "@read @sortedset @slow");
const FAST_UPDATE: Class = Class("write fast", "@write @sortedset @fast");
const SLOW_UPDATE: Class = Class("write", "@write @sortedset @slow");
const FAST_WRITE: Class = Class("write denyoom fast", "@write @sortedset @fast");

pub(super) const COMMANDS: &[Command] = &[
    Command::generic("zadd", -4, |tx, args, out| members::add(tx, args, out, false))
        .about("sorted-set", "1.2.0", "O(log N) per member", "Add members to a sorted set or change their scores")
        .on_key(FAST_WRITE, "RW update")
        .proof(Proof::Positive),
    Command::generic("zincrby", 4, |tx, args, out| members::add(tx, args, out, true))
        .about("sorted-set", "1.2.0", "O(log N)", "Add a number to the score of a member")
        .on_key(FAST_WRITE, "RW access update"),
    Command::generic("zrem", -3, members::zrem)
        .about("sorted-set", "1.2.0", "O(log N) per member", "Remove members from a sorted set")
        .on_key(FAST_UPDATE, "RW delete")
        .proof(Proof::Positive),
    Command::generic("zcard", 2, members::zcard)
        .about("sorted-set", "1.2.0", "O(1)", "Count the members of a sorted set")
        .on_key(FAST_READ, "RO"),
    Command::generic("zscore", 3, members::zscore)
        .about("sorted-set", "1.2.0", "O(log N)", "Get the score of a member")
        .on_key(FAST_READ, "RO access"),
    Command::generic("zmscore", -3, members::zmscore)
        .about("sorted-set", "6.2.0", "O(log N) per member", "Get the scores of several members")
        .on_key(FAST_READ, "RO access"),
    Command::generic("zrank", -3, |tx, args, out| members::rank(tx, args, out, Front))
        .about("sorted-set", "2.0.0", "O(log N)", "Get the rank of a member, from the lowest score")
        .on_key(FAST_READ, "RO access"),
    Command::generic("zrevrank", -3, |tx, args, out| members::rank(tx, args, out, Back))
        .about("sorted-set", "2.0.0", "O(log N)", "Get the rank of a member, from the highest score")
        .on_key(FAST_READ, "RO access"),
    Command::generic("zrandmember", -2, members::zrandmember)
        .about("sorted-set", "6.2.0", "O(log N) per member", "Get random members of a sorted set")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output"),
    Command::generic("zscan", -3, members::zscan)
        .about("sorted-set", "2.8.0", "O(log N + M) for M members", "Iterate over a sorted set with a cursor")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output"),
    Command::generic("zrange", -4, |tx, args, out| range::read(tx, args, out, None))
        .about("sorted-set", "1.2.0", "O(log N + M) for M members", "Get an interval of a sorted set")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("zrangestore", -5, range::store)
        .about("sorted-set", "6.2.0", "O(log N) per member", "Copy an interval of a sorted set to a key")
        .on_keys(Class("write denyoom", "@write @sortedset @slow"), 2, "OW update")
        .span(Span::Combine),
    Command::generic("zrevrange", -4, |tx, args, out| range::read(tx, args, out, Some((By::Rank, Back))))
        .about("sorted-set", "1.2.0", "O(log N + M) for M members", "Get members by rank, highest first")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("zrangebyscore", -4, |tx, args, out| range::read(tx, args, out, Some((By::Score, Front))))
        .about("sorted-set", "1.0.5", "O(log N + M) for M members", "Get members by score, lowest first")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("zrevrangebyscore", -4, |tx, args, out| range::read(tx, args, out, Some((By::Score, Back))))
        .about("sorted-set", "2.2.0", "O(log N + M) for M members", "Get members by score, highest first")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("zcount", 4, |tx, args, out| range::count(tx, args, out, By::Score))
        .about("sorted-set", "2.0.0", "O(log N)", "Count the members between two scores")
        .on_key(FAST_READ, "RO access"),
    Command::generic("zrangebylex", -4, |tx, args, out| range::read(tx, args, out, Some((By::Lex, Front))))
        .about("sorted-set", "2.8.9", "O(log N + M) for M members", "Get members by name, lowest first")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("zrevrangebylex", -4, |tx, args, out| range::read(tx, args, out, Some((By::Lex, Back))))
        .about("sorted-set", "2.8.9", "O(log N + M) for M members", "Get members by name, highest first")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("zlexcount", 4, |tx, args, out| range::count(tx, args, out, By::Lex))
        .about("sorted-set", "2.8.9", "O(log^2 N)", "Count the members between two names")
        .on_key(FAST_READ, "RO access"),
    Command::generic("zremrangebyrank", 4, |tx, args, out| range::remove(tx, args, out, By::Rank))
        .about("sorted-set", "2.0.0", "O(log N) per member", "Remove the members between two ranks")
        .on_key(SLOW_UPDATE, "RW delete"),
    Command::generic("zremrangebyscore", 4, |tx, args, out| range::remove(tx, args, out, By::Score))
        .about("sorted-set", "1.2.0", "O(log N) per member", "Remove the members between two scores")
        .on_key(SLOW_UPDATE, "RW delete"),
    Command::generic("zremrangebylex", 4, |tx, args, out| range::remove(tx, args, out, By::Lex))
        .about("sorted-set", "2.8.9", "O(log N) per member", "Remove the members between two names")
        .on_key(SLOW_UPDATE, "RW delete"),
    Command::generic("zpopmin", -2, |tx, args, out| pop::pop(tx, args, out, Front))
        .about("sorted-set", "5.0.0", "O(log N) per member", "Take the members with the lowest scores")
        .on_key(FAST_UPDATE, "RW access delete"),
    Command::generic("bzpopmin", -3, |tx, args, out| pop::blocking(tx, args, out, Front))
        .about("sorted-set", "5.0.0", "O(K + log N) for K keys", "Wait for a sorted set and take its lowest member")
        .on_keys(Class("write blocking fast", "@write @sortedset @fast @blocking"), -2, "RW access delete")
        .span(Span::Pop(SortedSet)),
    Command::generic("zpopmax", -2, |tx, args, out| pop::pop(tx, args, out, Back))
        .about("sorted-set", "5.0.0", "O(log N) per member", "Take the members with the highest scores")
        .on_key(FAST_UPDATE, "RW access delete"),
    Command::generic("bzpopmax", -3, |tx, args, out| pop::blocking(tx, args, out, Back))
        .about("sorted-set", "5.0.0", "O(K + log N) for K keys", "Wait for a sorted set and take its highest member")
        .on_keys(Class("write blocking fast", "@write @sortedset @fast @blocking"), -2, "RW access delete")
        .span(Span::Pop(SortedSet)),
    Command::generic("zmpop", -4, pop::zmpop)
        .about("sorted-set", "7.0.0", MULTI_POP_COST, "Take members from the first existing sorted set")
        .flags("write movablekeys", "@write @sortedset @slow")
        .find_keys(pop::zmpop_keys)
        .span(Span::CountedPop(SortedSet)),
    Command::generic("bzmpop", -5, pop::zmpop)
        .about("sorted-set", "7.0.0", MULTI_POP_COST, "Wait for a sorted set and take members from it")
        .flags("write blocking movablekeys", "@write @sortedset @slow @blocking")
        .find_keys(pop::zmpop_keys)
        .span(Span::CountedPop(SortedSet)),
    Command::generic("zunion", -3, |tx, args, out| algebra::read(tx, args, out, Union))
        .about("sorted-set", "6.2.0", "O(N log N)", "Get the union of sorted sets")
        .flags("readonly movablekeys", "@read @sortedset @slow")
        .find_keys(algebra::keys)
        .span(Span::Combine),
    Command::generic("zunionstore", -4, |tx, args, out| algebra::store(tx, args, out, Union))
        .about("sorted-set", "2.0.0", "O(N log N)", "Store the union of sorted sets")
        .on_key(Class("write denyoom movablekeys", "@write @sortedset @slow"), "OW update")
        .find_keys(algebra::store_keys)
        .span(Span::Combine)
        .extended_if(algebra::aggregates_count),
    Command::generic("zinter", -3, |tx, args, out| algebra::read(tx, args, out, Intersection))
        .about("sorted-set", "6.2.0", "O(N log N)", "Get the intersection of sorted sets")
        .flags("readonly movablekeys", "@read @sortedset @slow")
        .find_keys(algebra::keys)
        .span(Span::Combine),
    Command::generic("zinterstore", -4, |tx, args, out| algebra::store(tx, args, out, Intersection))
        .about("sorted-set", "2.0.0", "O(N log N)", "Store the intersection of sorted sets")
        .on_key(Class("write denyoom movablekeys", "@write @sortedset @slow"), "OW update")
        .find_keys(algebra::store_keys)
        .span(Span::Combine)
        .extended_if(algebra::aggregates_count),
    Command::generic("zdiff", -3, |tx, args, out| algebra::read(tx, args, out, Difference))
        .about("sorted-set", "6.2.0", "O(N log N)", "Get the difference of sorted sets")
        .flags("readonly movablekeys", "@read @sortedset @slow")
        .find_keys(algebra::keys)
        .span(Span::Combine),
    Command::generic("zdiffstore", -4, |tx, args, out| algebra::store(tx, args, out, Difference))
        .about("sorted-set", "6.2.0", "O(N log N)", "Store the difference of sorted sets")
        .on_key(Class("write denyoom movablekeys", "@write @sortedset @slow"), "OW update")
        .find_keys(algebra::store_keys)
        .span(Span::Combine),
    Command::generic("zintercard", -3, algebra::zintercard)
        .about("sorted-set", "7.0.0", "O(N log N)", "Count the members that sorted sets share")
        .flags("readonly movablekeys", "@read @sortedset @slow")
        .find_keys(algebra::keys)
        .span(Span::Combine),
];
