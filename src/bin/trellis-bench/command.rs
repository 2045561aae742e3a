//! Protocols, commands and weighted command mixes.

use std::str::FromStr;

use rand::RngExt;
use rand::rngs::SmallRng;

/// A wire protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Protocol {
    /// Redis protocol (RESP2)
    Resp,
    /// Memcached text and meta protocols
    Memcached,
}

/// One kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Get,
    Gets,
    Set,
    Add,
    Delete,
    Incr,
    Touch,
    Ping,
    MetaGet,
    MetaSet,
    MetaDelete,
    MetaArithmetic,
    MetaNoop,
}

const RESP: [(&str, Command); 5] = [
    ("get", Command::Get),
    ("set", Command::Set),
    ("incr", Command::Incr),
    ("del", Command::Delete),
    ("ping", Command::Ping),
];
const MEMCACHED: [(&str, Command); 12] = [
    ("get", Command::Get),
    ("gets", Command::Gets),
    ("set", Command::Set),
    ("add", Command::Add),
    ("delete", Command::Delete),
    ("incr", Command::Incr),
    ("touch", Command::Touch),
    ("mg", Command::MetaGet),
    ("ms", Command::MetaSet),
    ("md", Command::MetaDelete),
    ("ma", Command::MetaArithmetic),
    ("mn", Command::MetaNoop),
];

impl Protocol {
    /// Returns the protocol's commands and their names.
    fn commands(self) -> &'static [(&'static str, Command)] {
        match self {
            Self::Resp => &RESP,
            Self::Memcached => &MEMCACHED,
        }
    }

    /// Returns the protocol's name for a command.
    pub(crate) fn name(self, command: Command) -> &'static str {
        self.commands().iter().find(|(_, known)| *known == command).map_or("?", |(name, _)| name)
    }
}

impl Command {
    /// Returns true if the command carries a value.
    pub(crate) fn has_value(self) -> bool {
        matches!(self, Self::Set | Self::Add | Self::MetaSet)
    }

    /// Returns true for counter commands, which use separate keys.
    pub(crate) fn is_counter(self) -> bool {
        matches!(self, Self::Incr | Self::MetaArithmetic)
    }
}

/// Unresolved command names and weights, such as `get:90,set:10`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MixText(Vec<(String, u32)>);

impl FromStr for MixText {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let part = |part: &str| {
            let (name, weight) = part.split_once(':').unwrap_or((part, "1"));
            match weight.parse() {
                Ok(1..=WEIGHT_MAX) => Ok((name.to_ascii_lowercase(), weight.parse().expect("it was just parsed"))),
                _ => Err(format!("a weight is a number from 1 to {WEIGHT_MAX}: `{part}`")),
            }
        };
        text.split(',').map(part).collect::<Result<_, _>>().map(Self)
    }
}

/// Keeps sums of weights small.
const WEIGHT_MAX: u32 = 1_000_000;

/// A weighted set of commands.
#[derive(Clone, Debug)]
pub(crate) struct Mix {
    commands: Vec<Command>,
    /// Cumulative weights.
    ends: Vec<u64>,
}

impl Mix {
    /// Resolves command names for a protocol. Fails on an unknown or repeated name.
    pub(crate) fn new(text: &MixText, protocol: Protocol) -> Result<Self, String> {
        let mut commands = Vec::new();
        let mut ends = Vec::new();
        let mut sum = 0;
        for (name, weight) in &text.0 {
            let known = protocol.commands();
            let Some((_, command)) = known.iter().find(|(known, _)| known == name) else {
                let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
                return Err(format!("no command `{name}` in this protocol; known: {}", names.join(" ")));
            };
            if commands.contains(command) {
                return Err(format!("`{name}` is named twice"));
            }
            sum += u64::from(*weight);
            commands.push(*command);
            ends.push(sum);
        }
        Ok(Self { commands, ends })
    }

    /// Creates a mix of one command.
    pub(crate) fn only(command: Command) -> Self {
        Self { commands: vec![command], ends: vec![1] }
    }

    /// Returns the commands in the given order.
    pub(crate) fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// Returns the index of a command chosen at random by weight.
    pub(crate) fn sample(&self, rng: &mut SmallRng) -> usize {
        match self.ends.as_slice() {
            [_] => 0,
            ends => {
                let at = rng.random_range(0..*ends.last().expect("a mix is not empty"));
                ends.partition_point(|end| *end <= at)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn command_frequencies_match_weights() {
        let mix = Mix::new(&"get:90,set:9,incr".parse().unwrap(), Protocol::Resp).unwrap();
        let mut rng = SmallRng::seed_from_u64(1);
        let mut seen = [0u32; 3];
        for _ in 0..100_000 {
            seen[mix.sample(&mut rng)] += 1;
        }
        for (seen, expected) in seen.iter().zip([90_000u32, 9_000, 1_000]) {
            assert!(seen.abs_diff(expected) < 600, "{seen} instead of {expected}");
        }
    }

    #[test]
    fn a_command_belongs_to_its_protocol() {
        let mix = |text: &str, protocol| Mix::new(&text.parse().unwrap(), protocol).map(|mix| mix.commands);
        assert_eq!(mix("MG:1,ms:2", Protocol::Memcached), Ok(vec![Command::MetaGet, Command::MetaSet]));
        assert!(mix("mg", Protocol::Resp).unwrap_err().contains("known: get set incr del ping"));
        assert!(mix("get,get:2", Protocol::Resp).unwrap_err().contains("twice"));
        for protocol in [Protocol::Resp, Protocol::Memcached] {
            for (name, command) in protocol.commands() {
                assert_eq!(protocol.name(*command), *name);
            }
        }
    }

    #[test]
    fn rejects_invalid_weights() {
        for text in ["get:0", "get:", "get:x", "get:-1", "get:1000001"] {
            assert!(text.parse::<MixText>().is_err(), "{text}");
        }
    }
}
