//! Parses and dispatches the commands that need no node.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{CommandFactory, Parser, Subcommand};

use trellis::options::dev::DevCommand;
use trellis::options::{self, parse_redacted};

use crate::arguments::Arguments;
use crate::commands::backup::disk::Disk;
use crate::commands::keys::history::{self, Trust};
use crate::commands::keys::signing::SigningKey;
use crate::commands::setup::certs::Certs;
use crate::commands::setup::import_config::ImportConfig;
use crate::commands::setup::init::Init;
use crate::commands::setup::manuals;
use crate::commands::users::entry;
use crate::failure::Failure;
use crate::output::terminal::line;

/// Creates and checks files without connecting to a node.
#[derive(Debug, Parser)]
#[command(name = "trellis-cli", version, max_term_width = 110)]
pub(crate) struct Offline {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Init(Init),
    /// Create a CA and TLS certificates for nodes and clients
    #[command(subcommand)]
    Certs(Certs),
    /// Print a completion script for a shell
    Completions {
        shell: clap_complete::Shell,
        /// Complete `trellis` instead of `trellis-cli`
        #[arg(long)]
        server: bool,
    },
    /// Check, repair or back up the data directory of a stopped node
    #[command(subcommand)]
    Disk(Disk),
    /// Write a node's configuration from redis.conf and sentinel.conf
    ///
    /// Writes trellis.toml, the files that it names, and users.acl for `users import`. Lists what it could not carry
    /// over, and exits 1 if that affects access or durability.
    ImportConfig(ImportConfig),
    /// Write the man pages of `trellis` and `trellis-cli` to a directory
    Man {
        /// For example ~/.local/share/man/man1
        dir: PathBuf,
    },
    /// Create an Ed25519 key for signed writes, and print its public key
    Keygen {
        /// File for the private key; it must not exist
        file: PathBuf,
        /// Print the public key of an existing file instead
        #[arg(long)]
        show: bool,
    },
    /// Verify an exported history; exits 1 at the first fault
    #[command(override_usage = "trellis-cli history --verify FILE [OPTIONS]\n       trellis-cli [ADDRESS] history KEY")]
    History {
        /// File written by `history KEY --export`; `-` reads standard input
        #[arg(long, value_name = "FILE")]
        verify: PathBuf,
        #[command(flatten)]
        trust: Trust,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Print an entry for --users-file; reads the password from standard input
    User {
        /// User name
        name: String,
        /// Permission level: read, write or admin; each includes the previous ones
        #[arg(long, default_value = "write", value_name = "RIGHT")]
        right: String,
        /// Allowed key prefix; may be repeated [default: all keys]
        #[arg(long, value_name = "PREFIX")]
        keys: Vec<String>,
    },
}

/// Parses `args` if the first argument is an offline command.
pub(crate) fn parse(args: &[OsString]) -> Option<Result<Offline, clap::Error>> {
    let named = args.get(1).and_then(|first| first.to_str())?;
    // With the default address, `history KEY` needs a node. Only the offline form has a file after `--verify`.
    let is_file = |arg: &OsString| arg == "-" || !arg.to_string_lossy().starts_with('-');
    let has_file = args.windows(2).any(|pair| pair[0] == "--verify" && is_file(&pair[1]))
        || args.iter().any(|arg| arg.to_string_lossy().starts_with("--verify="));
    let has_key = named == "history" && !has_file && args[2..].iter().any(is_file);
    (Command::has_subcommand(named) && !has_key).then(|| parse_redacted(args.to_vec()))
}

impl Offline {
    /// Runs the command.
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Init(init) => init.run(),
            Command::Certs(certs) => certs.run(),
            Command::Completions { shell, server } => {
                manuals::completions(shell, if server { server_definition() } else { client_definition() })
            }
            Command::Disk(command) => command.run(),
            Command::ImportConfig(command) => command.run(),
            Command::Man { dir } => manuals::man_pages(&dir, [server_definition(), client_definition()]),
            Command::Keygen { file, show } => {
                let key = if show { SigningKey::read(&file) } else { SigningKey::create(&file) };
                line(&key?.public_key().to_string())
            }
            Command::History { verify, trust, json } => trust.verify(&history::load(&verify)?, json),
            Command::User { name, right, keys } => entry::print(&name, &right.to_ascii_lowercase(), keys),
        }
    }
}

/// The online and offline commands together.
fn client_definition() -> clap::Command {
    let online = Arguments::command();
    let offline = Offline::command();
    let others = offline.get_subcommands().filter(|command| online.find_subcommand(command.get_name()).is_none());
    online.clone().subcommands(others.cloned())
}

fn server_definition() -> clap::Command {
    let init = Offline::command().find_subcommand("init").cloned();
    options::command().subcommand(DevCommand::command().name("dev")).subcommands(init)
}
