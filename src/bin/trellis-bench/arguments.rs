//! Command-line arguments of `trellis-bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

use trellis::config::quantity::parse_duration;

use super::command::{MixText, Protocol};
use super::keys::{Distribution, KEYS_MAX};
use super::sizes::Sizes;

/// Benchmarks and compares Redis and memcached servers.
#[derive(Clone, Debug, Parser)]
#[command(name = "trellis-bench", version, max_term_width = 110, arg_required_else_help = true, after_help = AFTER_HELP)]
pub(crate) struct Arguments {
    /// Server address; several addresses are nodes of one cluster, each of which serves any key
    #[arg(value_name = "HOST:PORT", required_unless_present = "compare")]
    pub(crate) servers: Vec<String>,
    /// Servers to compare, as `name=host:port[,host:port...]`; the first is the baseline
    #[arg(long, value_name = "NAME=ADDRESS", num_args = 2.., value_parser = named_server, conflicts_with = "servers")]
    pub(crate) compare: Vec<(String, Vec<String>)>,
    /// Runs per server with --compare
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,
    /// Wire protocol
    #[arg(long, value_enum, default_value_t = Protocol::Resp)]
    pub(crate) protocol: Protocol,
    /// Commands and weights: `get:90,set:10`
    #[arg(short, long, value_name = "MIX", default_value = "get")]
    pub(crate) mix: MixText,
    /// Total connections
    #[arg(short, long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) connections: u32,
    /// Load generator threads
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) threads: u32,
    /// Pipeline depth: requests per batch on each connection
    #[arg(short = 'P', long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) pipeline: u32,
    /// Fixed rate in requests per second (open loop); latency counts from each request's scheduled time
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub(crate) rate: Option<u64>,
    /// Sizes of values: `64`, `16-1kb` or `64:90,4kb:10`
    #[arg(short = 'd', long, value_name = "SIZES", default_value = "64")]
    pub(crate) value_size: Sizes,
    /// Time to live of stored values [default: no expiry]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) ttl: Option<Duration>,
    /// Number of distinct keys
    #[arg(short = 'r', long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    pub(crate) keys: u64,
    /// Key prefix, followed by twelve digits
    #[arg(long, value_name = "TEXT", default_value = "key:", value_parser = prefix)]
    pub(crate) prefix: String,
    /// Key distribution
    #[arg(long, value_enum, default_value_t = Distribution::Uniform)]
    pub(crate) distribution: Distribution,
    /// Exponent of the zipfian distribution
    #[arg(long, value_name = "S", default_value_t = 0.99, value_parser = exponent)]
    pub(crate) exponent: f64,
    /// Number of requests to measure, instead of a duration
    #[arg(short = 'n', long, value_name = "N", conflicts_with = "duration", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) requests: Option<u64>,
    /// Measurement time
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    pub(crate) duration: Duration,
    /// Warm-up time before measuring
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    pub(crate) warm_up: Duration,
    /// Store every key before the run
    #[arg(long)]
    pub(crate) load: bool,
    /// Store every key and exit
    #[arg(long, conflicts_with = "rate")]
    pub(crate) load_only: bool,
    /// Verify the contents of values, not only the reply format
    #[arg(long)]
    pub(crate) verify: bool,
    /// Send each request to the key's owner, using CLUSTER SLOTS from before the run
    #[arg(long)]
    pub(crate) cluster: bool,
    /// User to log in as [default: default]
    #[arg(long, value_name = "NAME", requires = "password_file")]
    pub(crate) user: Option<String>,
    /// File with the password
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Process ID of each server, for CPU time [default: the local process that listens on its port]
    #[arg(long, value_name = "PID")]
    pub(crate) pid: Vec<u32>,
    /// Random seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) seed: u64,
    /// Print JSON instead of a table
    #[arg(long)]
    pub(crate) json: bool,
}

const AFTER_HELP: &str = "Commands of resp: get set incr del ping; of memcached: get gets set add delete incr touch mg ms md ma mn.\n\
Durations: 500ms 60s 10m 2h. Sizes: 64 4kb 1mb.\n\
Exit codes: 0 done, 1 some requests failed, 2 bad usage, 3 no server reached.";

impl Arguments {
    /// Checks constraints that clap does not. The error is a message for the user.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.cluster && self.protocol != Protocol::Resp {
            return Err("--cluster requires --protocol resp".into());
        }
        if self.duration.is_zero() {
            return Err("--duration must be greater than 0".into());
        }
        if self.ttl.is_some_and(|ttl| ttl.is_zero()) {
            return Err("--ttl must be greater than 0".into());
        }
        let servers = self.compare.len().max(1);
        if !self.pid.is_empty() && self.pid.len() != servers {
            return Err(format!("--pid names {} processes for {servers} servers", self.pid.len()));
        }
        let mut names: Vec<&str> = self.compare.iter().map(|(name, _)| name.as_str()).collect();
        names.sort_unstable();
        match names.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(format!("--compare names `{}` twice", pair[0])),
            None => Ok(()),
        }
    }
}

fn named_server(text: &str) -> Result<(String, Vec<String>), String> {
    match text.split_once('=') {
        Some((name, addresses)) if !name.is_empty() && !addresses.is_empty() => {
            Ok((name.to_owned(), addresses.split(',').map(str::to_owned).collect()))
        }
        _ => Err("expected name=host:port".into()),
    }
}

/// Parses a key prefix that is valid in both protocols.
fn prefix(text: &str) -> Result<String, String> {
    const BYTES_MAX: usize = 200;
    let fits = text.len() <= BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
    if fits { Ok(text.to_owned()) } else { Err(format!("expected up to {BYTES_MAX} letters, without spaces")) }
}

fn exponent(text: &str) -> Result<f64, String> {
    text.parse().ok().filter(|s| (0.0..=10.0).contains(s)).ok_or_else(|| "expected a number from 0 to 10".into())
}

fn duration(text: &str) -> Result<Duration, String> {
    const MAX: Duration = Duration::from_secs(7 * 24 * 3600);
    let duration = parse_duration(text).filter(|duration| *duration <= MAX);
    duration.ok_or_else(|| "a duration is a number and ms, s, m, h or d, up to 168h".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn parse(line: &str) -> Result<Arguments, clap::Error> {
        Arguments::try_parse_from(["trellis-bench"].into_iter().chain(line.split(' ')))
    }

    #[test]
    fn the_command_is_well_formed() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn options_that_redis_benchmark_has_are_spelled_the_same() {
        let arguments = parse("h:1 -c 10 -n 1000 -d 3 -r 500 -P 16").unwrap();
        assert_eq!((arguments.connections, arguments.requests, arguments.keys), (10, Some(1000), 500));
        assert_eq!((arguments.value_size, arguments.pipeline), (Sizes::Fixed(3), 16));
    }

    #[test]
    fn servers_that_are_compared_have_names_and_any_number_of_addresses() {
        let arguments = parse("--compare a=h:1 b=h:2,h:3 --rounds 3").unwrap();
        let expected = [("a", vec!["h:1"]), ("b", vec!["h:2", "h:3"])];
        let named_server = |(name, addresses): (&str, Vec<&str>)| {
            (name.to_owned(), addresses.into_iter().map(str::to_owned).collect::<Vec<_>>())
        };
        assert_eq!(arguments.compare, expected.map(named_server));
    }

    #[test]
    fn rejects_invalid_arguments() {
        for line in [
            "--rounds 3",
            "h:1 --compare a=h:1 b=h:2",
            "--compare a=h:1",
            "--compare a b",
            "h:1 -c 0",
            "h:1 -P 0",
            "h:1 -r 0",
            "h:1 -n 0",
            "h:1 -n 5 --duration 1s",
            "h:1 --rate 0",
            "h:1 --duration 5",
            "h:1 --exponent -1",
            "h:1 --exponent nan",
            "h:1 --mix get:0",
            "h:1 -d 5-1",
            "h:1 --protocol http",
        ] {
            assert_eq!(parse(line).unwrap_err().exit_code(), 2, "{line}");
        }
        for line in
            ["h:1 --cluster --protocol memcached", "h:1 --duration 0", "h:1 --pid 1 --pid 2", "--compare a=h:1 a=h:2"]
        {
            assert!(parse(line).unwrap().check().is_err(), "{line}");
        }
    }
}
