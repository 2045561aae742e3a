//! Parses pub/sub commands, which the connection and the node's broker execute.

use bytes::Bytes;

use super::action::PubSubCommand;
use super::properties::Flag;
use super::spec::{Command, Parse};
use super::{Context, ErrorText, Parsed, check_length, take};
use crate::base::channel::Kind;
use crate::base::limits::{CHANNEL_BYTES_MAX, PATTERN_BYTES_MAX, SUBSCRIPTIONS_BYTES_MAX, SUBSCRIPTIONS_MAX};
use crate::base::number::c_text;
use crate::protocol::resp::Args;

const LISTENING: &str = "pubsub noscript loading stale";
const PUBLISHING: &str = "pubsub loading stale fast";

pub(super) const COMMANDS: &[Command] = &[
    listening("subscribe", -2, |args, _| listen(Kind::Channel, args)).about(
        "pubsub",
        "2.0.0",
        "O(N) where N is the number of channels to subscribe to.",
        "Listen for messages published to the given channels",
    ).with(Flag::Subscribes).with(Flag::OnSentinel),
    listening("unsubscribe", -1, |args, _| leave(Kind::Channel, args)).about(
        "pubsub",
        "2.0.0",
        "O(N) where N is the number of clients already subscribed to a channel.",
        "Stop listening for messages posted to the given channels",
    ).with(Flag::OnSentinel),
    listening("psubscribe", -2, |args, _| listen(Kind::Pattern, args)).about(
        "pubsub",
        "2.0.0",
        "O(N) where N is the number of patterns the client is already subscribed to.",
        "Listen for messages published to channels matching the given patterns",
    ).with(Flag::Subscribes).with(Flag::Patterns).with(Flag::OnSentinel),
    listening("punsubscribe", -1, |args, _| leave(Kind::Pattern, args)).about(
        "pubsub",
        "2.0.0",
        "O(N+M) where N is the number of patterns the client is already subscribed and M is the number of total patterns subscribed in the system (by any client).",
        "Stop listening for messages posted to channels matching the given patterns",
    ).with(Flag::OnSentinel),
    listening("ssubscribe", -2, |args, _| listen(Kind::Shard, args)).about(
        "pubsub",
        "7.0.0",
        "O(N) where N is the number of shard channels to subscribe to.",
        "Listen for messages published to the given shard channels",
    ).keys(1, -1, 1, "not_key").with(Flag::Subscribes),
    listening("sunsubscribe", -1, |args, _| leave(Kind::Shard, args)).about(
        "pubsub",
        "7.0.0",
        "O(N) where N is the number of clients already subscribed to a shard channel.",
        "Stop listening for messages posted to the given shard channels",
    ).keys(1, -1, 1, "not_key"),
    Command::new("publish", 3, publish).about(
        "pubsub",
        "2.0.0",
        "O(N+M) where N is the number of clients subscribed to the receiving channel and M is the total number of subscribed patterns (by any client).",
        "Post a message to a channel",
    ).flags(PUBLISHING, "@pubsub @fast").with(Flag::Publishes),
    Command::new("spublish", 3, spublish).about(
        "pubsub",
        "7.0.0",
        "O(N) where N is the number of clients subscribed to the receiving shard channel.",
        "Post a message to a shard channel",
    ).flags(PUBLISHING, "@pubsub @fast").keys(1, 1, 1, "not_key").with(Flag::Publishes),
    Command::container("pubsub", "pubsub", "2.8.0", "A container for Pub/Sub commands")
        .subcommands(&[
            asking("pubsub|shardchannels", -2, |args, _| list(Kind::Shard, args)).about(
                "pubsub",
                "7.0.0",
                "O(N) where N is the number of active shard channels, and assuming constant time pattern matching (relatively short shard channels).",
                "List active shard channels",
            ),
            asking("pubsub|channels", -2, |args, _| list(Kind::Channel, args)).about(
                "pubsub",
                "2.8.0",
                "O(N) where N is the number of active channels, and assuming constant time pattern matching (relatively short channels and patterns)",
                "List active channels",
            ),
            asking("pubsub|numpat", 2, |_, _| of(PubSubCommand::CountPatterns)).about(
                "pubsub",
                "2.8.0",
                "O(1)",
                "Get the count of unique patterns pattern subscriptions",
            ),
            Command::help("pubsub|help", HELP, "@slow", "pubsub", "6.2.0"),
            asking("pubsub|shardnumsub", -2, |args, _| count(Kind::Shard, args)).about(
                "pubsub",
                "7.0.0",
                "O(N) for the SHARDNUMSUB subcommand, where N is the number of requested shard channels",
                "Get the count of subscribers for shard channels",
            ),
            asking("pubsub|numsub", -2, |args, _| count(Kind::Channel, args)).about(
                "pubsub",
                "2.8.0",
                "O(N) for the NUMSUB subcommand, where N is the number of requested channels",
                "Get the count of subscribers for channels",
            ),
        ]),
];

const fn listening(name: &'static str, arity: i32, parse: Parse) -> Command {
    Command::new(name, arity, parse).flags(LISTENING, "@pubsub @slow").with(Flag::WhileSubscribed)
}

const fn asking(name: &'static str, arity: i32, parse: Parse) -> Command {
    Command::new(name, arity, parse).flags("pubsub loading stale", "@pubsub @slow")
}

fn of(command: PubSubCommand) -> Result<Parsed, ErrorText> {
    Ok(Parsed::PubSub(command))
}

/// Takes `args[first..]` as channel names or patterns.
fn names(kind: Kind, args: &mut Args, first: usize) -> Result<Vec<Bytes>, ErrorText> {
    for name in args.iter().skip(first) {
        bounded(kind, name)?;
    }
    Ok(args.drain(first..).collect())
}

fn bounded(kind: Kind, name: &[u8]) -> Result<(), ErrorText> {
    let (what, bytes_max) = match kind {
        Kind::Channel | Kind::Shard => ("channel", CHANNEL_BYTES_MAX),
        Kind::Pattern => ("pattern", PATTERN_BYTES_MAX),
    };
    check_length(what, name, bytes_max)?;
    Ok(())
}

fn listen(kind: Kind, args: &mut Args) -> Result<Parsed, ErrorText> {
    of(PubSubCommand::Subscribe(kind, names(kind, args, 1)?))
}

fn leave(kind: Kind, args: &mut Args) -> Result<Parsed, ErrorText> {
    of(PubSubCommand::Unsubscribe(kind, names(kind, args, 1)?))
}

fn post(kind: Kind, args: &mut Args) -> Result<Parsed, ErrorText> {
    let channel = take(args, 1);
    let payload = take(args, 2);
    bounded(kind, &channel)?;
    of(PubSubCommand::Publish { kind, channel, payload })
}

fn publish(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    post(Kind::Channel, args)
}

fn spublish(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    post(Kind::Shard, args)
}

fn list(kind: Kind, args: &mut Args) -> Result<Parsed, ErrorText> {
    if args.len() > 3 {
        let name = c_text(&args[1], 128);
        let text = [b"ERR unknown subcommand or wrong number of arguments for '", name, b"'. Try PUBSUB HELP."];
        return Err(ErrorText(text.concat().into()));
    }
    let pattern = if args.len() == 3 { take(args, 2) } else { Bytes::from_static(b"*") };
    bounded(Kind::Pattern, &pattern)?;
    of(PubSubCommand::Channels(kind, pattern))
}

/// Parses a subscriber count query. It goes to every member, so the subscription limits apply to its names.
fn count(kind: Kind, args: &mut Args) -> Result<Parsed, ErrorText> {
    let names = names(kind, args, 2)?;
    let bytes: usize = names.iter().map(Bytes::len).sum();
    if names.len() > SUBSCRIPTIONS_MAX || bytes > SUBSCRIPTIONS_BYTES_MAX {
        return Err("ERR too many channels to ask about at once".to_owned().into());
    }
    of(PubSubCommand::Subscribers(kind, names))
}

const HELP: &[&str] = &[
    "CHANNELS [<pattern>]",
    "    Return the currently active channels matching a <pattern> (default: '*').",
    "NUMPAT",
    "    Return number of subscriptions to patterns.",
    "NUMSUB [<channel> ...]",
    "    Return the number of subscribers for the specified channels, excluding",
    "    pattern subscriptions(default: no channels).",
    "SHARDCHANNELS [<pattern>]",
    "    Return the currently active shard level channels matching a <pattern> (default: '*').",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    Return the number of subscribers for the specified shard level channel(s)",
];
