//! Arguments of the `job`, `route` and `hook` commands.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use serde_json::value::RawValue;

use trellis::config::quantity::{DURATION_SYNTAX, parse_duration};

#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// Create or replace a job, or many from a file, and print the IDs
    #[command(visible_alias = "create")]
    Put(Box<PutJob>),
    /// Show a job and its attempts
    Get(JobName),
    /// List jobs
    List {
        /// Name of the collection; `_hooks` holds hook events [default: all, for admins]
        collection: Option<String>,
        /// Only jobs in this state
        #[arg(long, value_parser = ["scheduled", "running", "done", "dead"])]
        state: Option<String>,
        /// Earliest scheduled time, in RFC 3339 or Unix milliseconds
        #[arg(long, value_name = "TIME", value_parser = time)]
        from: Option<u64>,
        /// Latest scheduled time
        #[arg(long, value_name = "TIME", value_parser = time)]
        to: Option<u64>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Delete a job, so that no further attempt starts
    #[command(visible_alias = "delete")]
    Cancel(JobName),
    /// Schedule a dead job again
    Retry(JobName),
}

#[derive(Debug, Args)]
pub(crate) struct JobName {
    /// Name of the collection
    pub(super) collection: String,
    /// ID of the job
    pub(super) id: String,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("when").required(true)))]
pub(crate) struct PutJob {
    /// Name of the collection
    pub(super) collection: String,
    /// ID of the job [default: random]
    pub(super) id: Option<String>,
    /// Route that delivers the job; with --file, the default for jobs that name none
    #[arg(long, required_unless_present = "file")]
    pub(super) route: Option<String>,
    /// Deliver at this time: RFC 3339, Unix milliseconds, or a local time in --timezone
    #[arg(long, alias = "trigger-ms", group = "when", value_name = "TIME", value_parser = time_or_local)]
    pub(super) at: Option<String>,
    /// Deliver after this delay
    #[arg(long, group = "when", value_name = "DURATION", value_parser = duration)]
    pub(super) delay: Option<String>,
    /// Deliver repeatedly: five fields, six with leading seconds, or a name such as @daily
    #[arg(long, group = "when", value_name = "EXPRESSION")]
    pub(super) cron: Option<String>,
    /// IANA time zone of --at or --cron [default for --cron: UTC]
    #[arg(long, conflicts_with_all = ["delay", "file"])]
    pub(super) timezone: Option<String>,
    /// What to do with missed occurrences of --cron [default: once]
    #[arg(long, conflicts_with_all = ["at", "delay", "file"], value_parser = ["once", "all", "skip"])]
    pub(super) missed: Option<String>,
    /// Body to deliver
    #[arg(long, value_name = "JSON", allow_negative_numbers = true, value_parser = json)]
    pub(super) meta: Option<Box<RawValue>>,
    /// Read jobs from a JSON or JSON Lines file; `-` reads standard input
    #[arg(long, group = "when", conflicts_with_all = ["id", "meta"])]
    pub(crate) file: Option<PathBuf>,
}

/// The subcommands that routes and hooks share.
#[derive(Debug, Subcommand)]
pub(crate) enum Manage<T: Args> {
    /// Create or replace one
    #[command(visible_alias = "create")]
    Put {
        /// ID of your choice
        id: String,
        #[command(flatten)]
        fields: Box<T>,
    },
    /// Show one
    Get {
        /// ID, as `list` shows it
        id: String,
    },
    /// List all
    List(Paging),
    /// Delete one
    Delete {
        /// ID, as `list` shows it
        id: String,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true)))]
pub(crate) struct RouteFields {
    /// POST to this HTTP or HTTPS URL
    #[arg(long, group = "target")]
    pub(super) url: Option<String>,
    /// Publish to this channel
    #[arg(long, group = "target")]
    pub(super) channel: Option<String>,
    /// Run this command of the nodes' configuration files
    #[arg(long, group = "target", value_name = "NAME")]
    pub(super) command: Option<String>,
    /// File with the secret that signs requests
    #[arg(long, value_name = "FILE", conflicts_with_all = ["channel", "command"])]
    pub(super) secret_file: Option<PathBuf>,
    /// `NAME: VALUE`, or `@FILE` with one header per line; may be repeated
    #[arg(long, conflicts_with_all = ["channel", "command"])]
    pub(super) header: Vec<String>,
    /// Time limit of an attempt [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(super) timeout: Option<String>,
    /// Failed attempts after which a delivery is given up [default: 8]
    #[arg(long, value_name = "N")]
    pub(super) attempts: Option<u32>,
    /// Delay after the first failure, which then doubles [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(super) backoff: Option<String>,
    /// Simultaneous attempts per node [default: 64]
    #[arg(long, value_name = "N")]
    pub(super) concurrency: Option<u32>,
    /// How long delivered jobs are kept [default: 1d]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(super) keep_done: Option<String>,
    /// How long dead jobs are kept [default: 14d]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(super) keep_dead: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct HookFields {
    /// Apply to keys that start with this
    #[arg(long)]
    pub(super) prefix: String,
    /// Route that delivers the events
    #[arg(long)]
    pub(super) route: String,
    /// Events to deliver, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_parser = ["set", "del", "expired"])]
    pub(super) events: Option<Vec<String>>,
    /// Delete each key once its value is delivered
    #[arg(long)]
    pub(super) transient: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Paging {
    /// Stop after this many entries and print a cursor
    #[arg(long, value_name = "N")]
    pub(super) limit: Option<std::num::NonZeroUsize>,
    /// Continue an earlier list
    #[arg(long, allow_hyphen_values = true)]
    pub(super) cursor: Option<String>,
}

fn time(text: &str) -> Result<u64, String> {
    match text.parse() {
        // A year, a date or a time of day without separators. As milliseconds, all are in January 1970.
        Ok(100..1_000_000_000) => {
            Err("expected an RFC 3339 time such as 2030-01-31T09:00:00Z, or Unix milliseconds; this is in 1970".into())
        }
        Ok(ms) => Ok(ms),
        Err(_) => trellis::client::scheduler::parse_rfc3339(text),
    }
}

/// The node checks the rest.
fn time_or_local(text: &str) -> Result<String, String> {
    time(text).or_else(|error| time(&format!("{text}Z")).map_err(|_| error)).map(|_| text.to_owned())
}

fn duration(text: &str) -> Result<String, String> {
    parse_duration(text).map(|_| text.to_owned()).ok_or_else(|| format!("a duration is {DURATION_SYNTAX}"))
}

fn json(text: &str) -> Result<Box<RawValue>, String> {
    serde_json::from_str(text).map_err(|error| format!("not JSON ({error}); text needs double quotes"))
}
