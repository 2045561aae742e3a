//! Command-line arguments of `trellis-cli`.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};

use trellis::base::id::{ClusterName, NodeId};
use trellis::base::level::Level;
use trellis::config::quantity::{DURATION_SYNTAX, parse_duration};

use crate::commands::backup::series::SeriesOptions;
use crate::commands::blobs::BlobCommand;
use crate::commands::cluster::keyspace::KeyspaceCommand;
use crate::commands::cluster::members::{PlannedChange, Share};
use crate::commands::cluster::mode::ModeCommand;
use crate::commands::cluster::settings::SettingsCommand;
use crate::commands::export::ExportFormat;
use crate::commands::export::rdb::Server;
use crate::commands::keys::history::{self, History, WriteOptions};
use crate::commands::migrate::Migrate;
use crate::commands::redis::bulk::BulkOptions;
use crate::commands::scheduler::arguments::{HookFields, JobCommand, Manage, RouteFields};
use crate::commands::users::UsersCommand;
use crate::connection::options::{ConnectOptions, GlobalOptions};
use crate::formats::file_format::FileFormat;
use crate::output::replies::Style;

/// Command-line client for Trellis. Any node serves any key.
#[derive(Debug, Parser)]
#[command(name = "trellis-cli", version, max_term_width = 110, after_help = AFTER_HELP)]
pub(crate) struct Arguments {
    /// Consistency level: one, quorum or all [default: the node's]
    #[arg(long, global = true, value_name = "LEVEL")]
    pub(crate) consistency: Option<Level>,
    /// Refuse to work on a cluster with another name
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) cluster_name: Option<ClusterName>,
    /// Print results as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print a Redis command's reply without quotes and types [default when output is not a terminal]
    #[arg(long)]
    pub(crate) raw: bool,
    /// Print a Redis command's reply as on a terminal
    #[arg(long, conflicts_with = "raw")]
    pub(crate) no_raw: bool,
    /// Read the last argument of a Redis command from standard input
    #[arg(short = 'x')]
    pub(crate) last_from_stdin: bool,
    #[command(flatten)]
    pub(crate) bulk: BulkOptions,
    #[command(flatten)]
    pub(crate) connect: ConnectOptions,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

impl Arguments {
    pub(crate) fn global(&self) -> GlobalOptions<'_> {
        GlobalOptions {
            connect: &self.connect,
            cluster_name: self.cluster_name.as_ref(),
            consistency: self.consistency,
            json: self.json,
        }
    }

    /// How to print the reply of a Redis command.
    pub(crate) fn style(&self) -> Style {
        if self.json {
            Style::Json
        } else if self.no_raw || io::stdout().is_terminal() && !self.raw {
            Style::Typed
        } else {
            Style::Raw
        }
    }
}

const AFTER_HELP: &str = "COMMAND can also be any Redis command, such as `set greeting hello`; its options come before it.\n\
With an address and no command, starts an interactive prompt.\n\
Durations: 500ms 60s 10m 2h 7d.\n\
Without ADDRESS, each with --help: init, user, certs, disk, import-config, keygen, history, completions, man.\n\
Exit codes: 0 success, 1 request failed or key not found, 2 usage error, 3 node unreachable.";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Store a value
    Put {
        /// Any bytes
        #[arg(allow_negative_numbers = true)]
        key: OsString,
        /// Any bytes; `-` reads them from standard input
        #[arg(allow_negative_numbers = true)]
        value: OsString,
        /// Expire the key after this time
        #[arg(long, value_name = "DURATION", value_parser = lifetime)]
        ttl: Option<Duration>,
        /// Store only if the key does not exist; exits 1 if it does
        #[arg(long, conflicts_with = "chained")]
        if_absent: bool,
        /// Replace only the siblings of a causal key that this context covers; '' adds a sibling
        #[arg(long, allow_hyphen_values = true, conflicts_with_all = ["chained", "if_absent"])]
        context: Option<String>,
        #[command(flatten)]
        chain: WriteOptions,
    },
    /// Print the value of a key; exits 1 if the key does not exist
    Get {
        /// Any bytes
        #[arg(allow_negative_numbers = true)]
        key: OsString,
        /// End the value with a newline, as on a terminal
        #[arg(long)]
        newline: bool,
        /// Print the context of a causal key, then its values, newest first
        #[arg(long, conflicts_with = "height")]
        siblings: bool,
        /// Read nothing older than this context; implies --siblings
        #[arg(long, allow_hyphen_values = true, conflicts_with = "height")]
        context: Option<String>,
        /// Read the value at this height of the key's history
        #[arg(long, value_name = "N")]
        height: Option<u64>,
        /// Database of the key, with --height
        #[arg(long, value_name = "N", requires = "height", default_value_t = 0, value_parser = history::database())]
        db: u8,
    },
    /// Delete a key; exits 1 if it does not exist
    Delete {
        /// Any bytes
        #[arg(allow_negative_numbers = true)]
        key: OsString,
        /// Delete only the siblings of a causal key that this context covers
        #[arg(long, allow_hyphen_values = true, conflicts_with = "chained")]
        context: Option<String>,
        #[command(flatten)]
        chain: WriteOptions,
    },
    /// List, verify or export the transactions of a key
    History(History),
    /// List keys, one per line
    Keys {
        /// Glob: `*` `?` `[a-z]` `\`
        #[arg(default_value = "*", allow_negative_numbers = true)]
        pattern: OsString,
    },
    /// Print keyspace events, one per line, until the connection is lost
    ///
    /// Reports events from the whole cluster. Without --prefix, the node must run with --notify-keyspace-events KA.
    Watch {
        /// Glob: `*` `?` `[a-z]` `\`
        #[arg(default_value = "*", allow_hyphen_values = true)]
        pattern: OsString,
        /// Follow the resumable stream of changes to keys that start with this
        #[arg(long, conflicts_with = "pattern")]
        prefix: Option<String>,
        /// Continue an earlier watch of the prefix
        #[arg(long, requires = "prefix", conflicts_with = "pattern", allow_hyphen_values = true)]
        cursor: Option<String>,
    },
    /// Schedule, inspect and cancel jobs
    #[command(subcommand)]
    Job(JobCommand),
    /// Manage routes, the destinations of jobs and hook events
    #[command(subcommand)]
    Route(Manage<RouteFields>),
    /// Manage hooks, which deliver changes of keys to a route
    #[command(subcommand)]
    Hook(Manage<HookFields>),
    /// Manage keyspaces, which set the replication and policy of the keys under a prefix
    #[command(subcommand)]
    Keyspace(KeyspaceCommand),
    /// Store and fetch large files by their SHA-256
    #[command(subcommand)]
    Blob(BlobCommand),
    /// Check whether the node is ready; exits 1 if it is not
    Health,
    /// Show the node's status and the cluster's members
    Status,
    /// Show the mode of the cluster, lww or strong, or convert it
    Mode(ModeCommand),
    /// Show each member's run-time settings and where they come from, or reset one
    Settings {
        #[command(subcommand)]
        command: Option<SettingsCommand>,
    },
    /// Show each member's share of the ring, or the replicas of one key
    Ring {
        /// Any bytes
        #[arg(allow_negative_numbers = true)]
        key: Option<OsString>,
    },
    /// Move a member's data to other members, then remove and stop it
    ///
    /// Waits until the data has moved, and reports unavailable members that delay the move. Fails if no other member
    /// can take the data. A node that is started after leaving joins again.
    Leave {
        /// Id of the member, as `status` shows it [default: the node addressed]
        node: Option<NodeId>,
        /// Cancel a leave that is in progress
        #[arg(long)]
        cancel: bool,
    },
    /// Show pending data movement, or preview a membership change
    Plan {
        #[command(subcommand)]
        change: Option<PlannedChange>,
    },
    /// Change a running member's weight or zone until its next restart
    Share {
        /// Id of the member, as `status` shows it
        node: NodeId,
        #[command(flatten)]
        share: Share,
    },
    /// Form a new cluster without the seeds that have not answered, or resume one that stopped when it met an older one
    ///
    /// Make sure first that the missing seeds have no data, or that the older cluster is stopped for good.
    Form,
    /// Permanently remove a dead member from the ring
    Forget {
        /// Id of the member, as `status` shows it
        node: NodeId,
    },
    /// Import an RDB file, JSON lines (as written by `export`) or Redis commands (as read by `redis-cli --pipe`)
    ///
    /// A damaged RDB file is refused before anything is written. In the other formats, a key's time to live (`ttl_ms`,
    /// `PX`) counts from the time of the import.
    ///
    /// Invalid JSON lines and rejected commands are reported by number and skipped. A protocol error stops the import.
    /// Exits 1 if anything was not stored.
    Import {
        /// `-` reads standard input
        file: PathBuf,
        /// Format of a text file [default: JSON if the first entry starts with `{`]
        #[arg(long)]
        format: Option<FileFormat>,
    },
    /// Import run-time users from Redis or Valkey
    #[command(subcommand)]
    Users(UsersCommand),
    /// Copy a running Redis or Valkey server, with all its databases and users
    ///
    /// Connects to the source as a replica. Exits 1 if anything was not copied, and lists it.
    Migrate(Migrate),
    /// Run a Redis command; the word `redis` is optional
    #[command(hide = true)]
    Redis {
        /// The command and its arguments
        #[arg(required = true)]
        args: Vec<OsString>,
    },
    /// Back up a running cluster to a new directory or to S3
    ///
    /// Includes every key that a quorum acknowledged before the backup, with its expiry time and flags. A key that
    /// changes during the backup is saved in one of its states. Reads at quorum unless --consistency is given.
    /// An admin's backup also includes jobs, hooks and routes with their secrets.
    ///
    /// The endpoint, region and credentials of S3 come from the AWS_* variables and the files in ~/.aws.
    Backup {
        /// A new or empty directory, or s3://BUCKET/PREFIX
        dir: PathBuf,
        #[command(flatten)]
        series: SeriesOptions,
    },
    /// Restore a backup into a cluster of any size
    ///
    /// Writes nothing if the backup is damaged. Skips expired keys. An interrupted restore can be run again. Writes at
    /// quorum unless --consistency is given.
    Restore {
        /// The directory or s3://BUCKET/PREFIX that `backup` wrote
        dir: PathBuf,
        /// Overwrite existing keys instead of skipping them
        #[arg(long)]
        replace: bool,
        /// Do not restore run-time users, some of which may have been deleted since
        #[arg(long)]
        no_users: bool,
    },
    /// Export keys, values and remaining times to live to a file
    ///
    /// Only JSON preserves memcached flags, because `SET` cannot carry them. No format records that a memcached
    /// item is stale or a placeholder.
    ///
    /// `--format rdb` writes a file for Redis or Valkey. It reads at quorum by default, names on standard error
    /// whatever has no Redis form, and says which servers can load the file.
    Export {
        /// `-` writes standard output
        file: PathBuf,
        /// Output format
        #[arg(long, default_value = "json")]
        format: ExportFormat,
        /// The server that an RDB file is for, where servers differ [default: redis]
        #[arg(long, value_name = "SERVER")]
        target: Option<Server>,
        /// Only keys that match this glob
        #[arg(long, default_value = "*", allow_hyphen_values = true)]
        pattern: OsString,
    },
}

impl Command {
    /// Returns false for a command on keys that would ignore `-n` or the database in a URL.
    pub(crate) fn supports_databases(&self) -> bool {
        match self {
            Self::Put { context, chain, .. } | Self::Delete { context, chain, .. } => {
                context.is_none() && !chain.is_used()
            }
            Self::Get { siblings, context, height, .. } => !siblings && context.is_none() && height.is_none(),
            Self::History(_)
            | Self::Watch { .. }
            | Self::Import { .. }
            | Self::Export { .. }
            | Self::Migrate(_)
            | Self::Backup { .. }
            | Self::Restore { .. }
            | Self::Hook(Manage::Put { .. })
            | Self::Keyspace(KeyspaceCommand::Create { .. }) => false,
            _ => true,
        }
    }
}

fn lifetime(text: &str) -> Result<Duration, String> {
    match parse_duration(text) {
        Some(Duration::ZERO) => Err("the time to live must be positive".into()),
        Some(lifetime) if i64::try_from(lifetime.as_millis()).is_ok() => Ok(lifetime),
        _ => Err(format!("a duration is {DURATION_SYNTAX}")),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parse(line: &str) -> Result<Arguments, clap::Error> {
        crate::invocation::parse(["trellis-cli"].into_iter().chain(line.split(' ')).map(OsString::from))
    }

    #[test]
    fn the_command_is_well_formed() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn options_are_accepted_in_any_position() {
        for line in [
            "h:1 --consistency quorum put k v --ttl 5s --if-absent",
            "h:1 put --ttl 5s k --if-absent v --consistency QUORUM",
            "--consistency quorum h:1 put --if-absent --ttl 5s -- k v",
        ] {
            let Arguments { consistency, command, .. } = parse(line).unwrap();
            assert_eq!(consistency, Some(Level::Quorum), "{line}");
            let Some(Command::Put { key, value, ttl, if_absent, .. }) = command else { panic!("{line}: {command:?}") };
            assert_eq!((key, value, ttl, if_absent), ("k".into(), "v".into(), Some(Duration::from_secs(5)), true));
        }
    }

    #[test]
    fn values_may_start_with_a_hyphen() {
        for (line, expected) in [("h:1 put k -5", "-5"), ("h:1 put k -", "-"), ("h:1 put k -- --ttl", "--ttl")] {
            let Some(Command::Put { value, .. }) = parse(line).unwrap().command else { panic!("{line}") };
            assert_eq!(value, expected);
        }
    }

    #[test]
    fn command_before_address_suggests_correct_order() {
        for (line, right) in [("status h:1", "h:1 status"), ("get h:1 k", "h:1 get"), ("put h:1 k v", "h:1 put")] {
            let message = parse(line).unwrap_err();
            assert_eq!(message.exit_code(), 2);
            let first = message.to_string().lines().next().map(str::to_owned).unwrap();
            assert_eq!(first, format!("error: the node comes first: trellis-cli {right}"));
        }
        assert!(!parse("nowhere h:1").unwrap_err().to_string().contains("the node comes first"));
        assert!(parse("h:1 put h:2 v").is_ok());
    }

    #[test]
    fn command_is_optional_and_json_is_global() {
        assert!(parse("h:1").unwrap().command.is_none());
        for line in ["h:1 get k --json", "h:1 --json status", "--json h:1", "h:1 keys a* --json", "h:1 import - --json"]
        {
            assert!(parse(line).unwrap().json, "{line}");
        }
    }

    #[test]
    fn rejects_invalid_arguments() {
        for line in [
            "h put k v",
            "h:0 health",
            ":5000 health",
            "h:1 put k",
            "h:1 put k v --ttl 5",
            "h:1 put k v --ttl 0s",
            "h:1 get k --consistency two",
            "h:1 forget a/b",
            "h:1 --scan --pipe",
            "h:1 --scan --count 0",
            "h:1 --pattern a",
            "h:1 import",
            "h:1 backup",
            "h:1 restore",
            "h:1 export f --format xml",
            "h:1 leave a/b",
            "h:1 plan explode",
            "h:1 plan leave",
            "h:1 plan share n --weight many",
            "h:1 share",
            "h:1 share n --zone a/b",
            "",
        ] {
            assert_eq!(parse(line).unwrap_err().exit_code(), 2, "{line}");
        }
    }
}
