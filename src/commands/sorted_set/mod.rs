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
use super::properties::{Proof, Span};
use super::sequence::End::{Back, Front};
use crate::types::collection::CollectionType::SortedSet;

pub(super) const COMMANDS: &[Command] = &[
    Command::generic("zadd", -4, |tx, args, out| members::add(tx, args, out, false))
        .flags("write denyoom fast", "@write @sortedset @fast")
        .keys(1, 1, 1, "RW update")
        .proof(Proof::Positive)
        .about("sorted-set", "1.2.0", "O(log N) per member", "Add members to a sorted set or change their scores"),
    Command::generic("zincrby", 4, |tx, args, out| members::add(tx, args, out, true))
        .flags("write denyoom fast", "@write @sortedset @fast")
        .keys(1, 1, 1, "RW access update")
        .about("sorted-set", "1.2.0", "O(log N)", "Add a number to the score of a member"),
    Command::generic("zrem", -3, members::zrem)
        .flags("write fast", "@write @sortedset @fast")
        .keys(1, 1, 1, "RW delete")
        .proof(Proof::Positive)
        .about("sorted-set", "1.2.0", "O(log N) per member", "Remove members from a sorted set"),
    Command::generic("zcard", 2, members::zcard)
        .flags("readonly fast", "@read @sortedset @fast")
        .keys(1, 1, 1, "RO")
        .about("sorted-set", "1.2.0", "O(1)", "Count the members of a sorted set"),
    Command::generic("zscore", 3, members::zscore)
        .flags("readonly fast", "@read @sortedset @fast")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "1.2.0", "O(log N)", "Get the score of a member"),
    Command::generic("zmscore", -3, members::zmscore)
        .flags("readonly fast", "@read @sortedset @fast")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "6.2.0", "O(log N) per member", "Get the scores of several members"),
    Command::generic("zrank", -3, |tx, args, out| members::rank(tx, args, out, Front))
        .flags("readonly fast", "@read @sortedset @fast")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "2.0.0", "O(log N)", "Get the rank of a member, from the lowest score"),
    Command::generic("zrevrank", -3, |tx, args, out| members::rank(tx, args, out, Back))
        .flags("readonly fast", "@read @sortedset @fast")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "2.0.0", "O(log N)", "Get the rank of a member, from the highest score"),
    Command::generic("zrandmember", -2, members::zrandmember)
        .flags("readonly", "@read @sortedset @slow")
        .keys(1, 1, 1, "RO access")
        .tips("nondeterministic_output")
        .about("sorted-set", "6.2.0", "O(log N) per member", "Get random members of a sorted set"),
    Command::generic("zscan", -3, members::zscan)
        .flags("readonly", "@read @sortedset @slow")
        .keys(1, 1, 1, "RO access")
        .tips("nondeterministic_output")
        .about("sorted-set", "2.8.0", "O(log N + M) for M members", "Iterate over a sorted set with a cursor"),
    Command::generic("zrange", -4, |tx, args, out| range::read(tx, args, out, None))
        .flags("readonly", "@read @sortedset @slow")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "1.2.0", "O(log N + M) for M members", "Get an interval of a sorted set"),
    Command::generic("zrangestore", -5, range::store)
        .flags("write denyoom", "@write @sortedset @slow")
        .keys(1, 2, 1, "OW update")
        .span(Span::Combine)
        .access("OW update", "RO access")
        .about("sorted-set", "6.2.0", "O(log N) per member", "Copy an interval of a sorted set to a key"),
    Command::generic("zrevrange", -4, |tx, args, out| range::read(tx, args, out, Some((By::Rank, Back))))
        .flags("readonly", "@read @sortedset @slow")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "1.2.0", "O(log N + M) for M members", "Get members by rank, highest first"),
    Command::generic("zrangebyscore", -4, |tx, args, out| range::read(tx, args, out, Some((By::Score, Front))))
        .flags("readonly", "@read @sortedset @slow")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "1.0.5", "O(log N + M) for M members", "Get members by score, lowest first"),
    Command::generic("zrevrangebyscore", -4, |tx, args, out| range::read(tx, args, out, Some((By::Score, Back))))
        .flags("readonly", "@read @sortedset @slow")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "2.2.0", "O(log N + M) for M members", "Get members by score, highest first"),
    Command::generic("zcount", 4, |tx, args, out| range::count(tx, args, out, By::Score))
        .flags("readonly fast", "@read @sortedset @fast")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "2.0.0", "O(log N)", "Count the members between two scores"),
    Command::generic("zrangebylex", -4, |tx, args, out| range::read(tx, args, out, Some((By::Lex, Front))))
        .flags("readonly", "@read @sortedset @slow")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "2.8.9", "O(log N + M) for M members", "Get members by name, lowest first"),
    Command::generic("zrevrangebylex", -4, |tx, args, out| range::read(tx, args, out, Some((By::Lex, Back))))
        .flags("readonly", "@read @sortedset @slow")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "2.8.9", "O(log N + M) for M members", "Get members by name, highest first"),
    Command::generic("zlexcount", 4, |tx, args, out| range::count(tx, args, out, By::Lex))
        .flags("readonly fast", "@read @sortedset @fast")
        .keys(1, 1, 1, "RO access")
        .about("sorted-set", "2.8.9", "O(log^2 N)", "Count the members between two names"),
    Command::generic("zremrangebyrank", 4, |tx, args, out| range::remove(tx, args, out, By::Rank))
        .flags("write", "@write @sortedset @slow")
        .keys(1, 1, 1, "RW delete")
        .about("sorted-set", "2.0.0", "O(log N) per member", "Remove the members between two ranks"),
    Command::generic("zremrangebyscore", 4, |tx, args, out| range::remove(tx, args, out, By::Score))
        .flags("write", "@write @sortedset @slow")
        .keys(1, 1, 1, "RW delete")
        .about("sorted-set", "1.2.0", "O(log N) per member", "Remove the members between two scores"),
    Command::generic("zremrangebylex", 4, |tx, args, out| range::remove(tx, args, out, By::Lex))
        .flags("write", "@write @sortedset @slow")
        .keys(1, 1, 1, "RW delete")
        .about("sorted-set", "2.8.9", "O(log N) per member", "Remove the members between two names"),
    Command::generic("zpopmin", -2, |tx, args, out| pop::pop(tx, args, out, Front))
        .flags("write fast", "@write @sortedset @fast")
        .keys(1, 1, 1, "RW access delete")
        .about("sorted-set", "5.0.0", "O(log N) per member", "Take the members with the lowest scores"),
    Command::generic("bzpopmin", -3, |tx, args, out| pop::blocking(tx, args, out, Front))
        .flags("write blocking fast", "@write @sortedset @fast @blocking")
        .keys(1, -2, 1, "RW access delete")
        .span(Span::Pop(SortedSet))
        .about("sorted-set", "5.0.0", "O(K + log N) for K keys", "Wait for a sorted set and take its lowest member"),
    Command::generic("zpopmax", -2, |tx, args, out| pop::pop(tx, args, out, Back))
        .flags("write fast", "@write @sortedset @fast")
        .keys(1, 1, 1, "RW access delete")
        .about("sorted-set", "5.0.0", "O(log N) per member", "Take the members with the highest scores"),
    Command::generic("bzpopmax", -3, |tx, args, out| pop::blocking(tx, args, out, Back))
        .flags("write blocking fast", "@write @sortedset @fast @blocking")
        .keys(1, -2, 1, "RW access delete")
        .span(Span::Pop(SortedSet))
        .about("sorted-set", "5.0.0", "O(K + log N) for K keys", "Wait for a sorted set and take its highest member"),
    Command::generic("zmpop", -4, pop::zmpop)
        .flags("write movablekeys", "@write @sortedset @slow")
        .find_keys(pop::zmpop_keys)
        .span(Span::CountedPop(SortedSet))
        .access("RW access delete", "RW access delete")
        .about(
            "sorted-set",
            "7.0.0",
            "O(K + M log N) for K keys and M members",
            "Take members from the first existing sorted set",
        ),
    Command::generic("bzmpop", -5, pop::zmpop)
        .flags("write blocking movablekeys", "@write @sortedset @slow @blocking")
        .find_keys(pop::zmpop_keys)
        .span(Span::CountedPop(SortedSet))
        .access("RW access delete", "RW access delete")
        .about(
            "sorted-set",
            "7.0.0",
            "O(K + M log N) for K keys and M members",
            "Wait for a sorted set and take members from it",
        ),
    Command::generic("zunion", -3, |tx, args, out| algebra::read(tx, args, out, Union))
        .flags("readonly movablekeys", "@read @sortedset @slow")
        .find_keys(algebra::keys)
        .span(Span::Combine)
        .about("sorted-set", "6.2.0", "O(N log N)", "Get the union of sorted sets"),
    Command::generic("zunionstore", -4, |tx, args, out| algebra::store(tx, args, out, Union))
        .flags("write denyoom movablekeys", "@write @sortedset @slow")
        .keys(1, 1, 1, "OW update")
        .find_keys(algebra::store_keys)
        .span(Span::Combine)
        .access("OW update", "RO access")
        .extended_if(algebra::aggregates_count)
        .about("sorted-set", "2.0.0", "O(N log N)", "Store the union of sorted sets"),
    Command::generic("zinter", -3, |tx, args, out| algebra::read(tx, args, out, Intersection))
        .flags("readonly movablekeys", "@read @sortedset @slow")
        .find_keys(algebra::keys)
        .span(Span::Combine)
        .about("sorted-set", "6.2.0", "O(N log N)", "Get the intersection of sorted sets"),
    Command::generic("zinterstore", -4, |tx, args, out| algebra::store(tx, args, out, Intersection))
        .flags("write denyoom movablekeys", "@write @sortedset @slow")
        .keys(1, 1, 1, "OW update")
        .find_keys(algebra::store_keys)
        .span(Span::Combine)
        .access("OW update", "RO access")
        .extended_if(algebra::aggregates_count)
        .about("sorted-set", "2.0.0", "O(N log N)", "Store the intersection of sorted sets"),
    Command::generic("zdiff", -3, |tx, args, out| algebra::read(tx, args, out, Difference))
        .flags("readonly movablekeys", "@read @sortedset @slow")
        .find_keys(algebra::keys)
        .span(Span::Combine)
        .about("sorted-set", "6.2.0", "O(N log N)", "Get the difference of sorted sets"),
    Command::generic("zdiffstore", -4, |tx, args, out| algebra::store(tx, args, out, Difference))
        .flags("write denyoom movablekeys", "@write @sortedset @slow")
        .keys(1, 1, 1, "OW update")
        .find_keys(algebra::store_keys)
        .span(Span::Combine)
        .access("OW update", "RO access")
        .about("sorted-set", "6.2.0", "O(N log N)", "Store the difference of sorted sets"),
    Command::generic("zintercard", -3, algebra::zintercard)
        .flags("readonly movablekeys", "@read @sortedset @slow")
        .find_keys(algebra::keys)
        .span(Span::Combine)
        .about("sorted-set", "7.0.0", "O(N log N)", "Count the members that sorted sets share"),
];
