//! Commands that need no node.

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::path::PathBuf;

use clap::{Parser, Subcommand};

use trellis::access::users::hash;
use trellis::base::limits::PASSWORD_BYTES_MAX;
use trellis::base::user::{Right, User};
use trellis::options::text::Text;
use trellis::options::{parse_redacted, secrets};

use crate::Failure;
use crate::commands::backup::disk::Disk;
use crate::commands::keys::history::{self, Trust};
use crate::commands::keys::signing::SigningKey;
use crate::commands::setup::certs::Certs;
use crate::commands::setup::import_config::ImportConfig;
use crate::commands::setup::init::Init;
use crate::commands::setup::manuals;
use crate::output::terminal::{self, line};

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
            Command::Completions { shell, server } => manuals::completions(shell, server),
            Command::Disk(command) => command.run(),
            Command::ImportConfig(command) => command.run(),
            Command::Man { dir } => manuals::man_pages(&dir),
            Command::Keygen { file, show } => {
                let key = if show { SigningKey::read(&file) } else { SigningKey::create(&file) };
                line(&key?.public_key().to_string())
            }
            Command::History { verify, trust, json } => trust.verify(&history::load(&verify)?, json),
            Command::User { name, right, keys } => user(&name, &right.to_ascii_lowercase(), keys),
        }
    }
}

fn user(name: &str, right: &str, keys: Vec<String>) -> Result<(), Failure> {
    let wanted = right.parse::<Right>().map_err(|()| Failure::Usage("user: --right is read, write or admin".into()))?;
    let prefixes = keys.iter().map(|key| key.clone().into_bytes()).collect();
    User::new(name, wanted, prefixes).map_err(|error| Failure::Usage(format!("user: {error}")))?;
    if let Some(warning) = secrets::pattern_warning(name, &keys) {
        terminal::report(warning);
    }

    let password = password()?;
    let mut entry = toml::Table::new();
    entry.insert("password".into(), hash(password.as_bytes(), rand::random()).into());
    entry.insert("right".into(), right.into());
    if !keys.is_empty() {
        entry.insert("keys".into(), keys.into());
    }
    let file = toml::Table::from_iter([(name.to_owned(), toml::Value::Table(entry))]);
    line(toml::to_string(&file).expect("a table of strings serializes").trim_end())
}

/// Reads a password from standard input without echo.
fn password() -> Result<String, Failure> {
    let input = io::stdin();
    let hidden = input.is_terminal().then(|| {
        let _ = write!(io::stderr(), "Password: ");
        NoEcho::new()
    });

    let mut text = String::new();
    let read = match hidden {
        Some(_) => input.lock().read_line(&mut text),
        None => read_piped_line(&mut text),
    };
    if hidden.is_some() {
        let _ = writeln!(io::stderr());
    }
    drop(hidden);

    read.map_err(|error| Failure::Usage(format!("standard input: {error}")))?;
    let text = text.trim_end_matches(['\r', '\n']);
    match text.len() {
        1..=PASSWORD_BYTES_MAX => Ok(text.to_owned()),
        _ => Err(Failure::Usage(format!(
            "user: the password is a line of 1 to {PASSWORD_BYTES_MAX} bytes on standard input"
        ))),
    }
}

/// Decodes the first line without waiting for the writer to close the pipe.
fn read_piped_line(line: &mut String) -> io::Result<usize> {
    let mut input = io::stdin().lock();
    let mut bytes = Vec::new();
    input.read_until(b'\n', &mut bytes)?;
    if std::str::from_utf8(&bytes).is_err() {
        // In UTF-16 that byte is only half of a character.
        input.read_to_end(&mut bytes)?;
    }
    Text::new(io::Cursor::new(bytes))?.into_reader().read_line(line)
}

/// Disables terminal echo until dropped.
struct NoEcho(Option<nix::sys::termios::Termios>);

impl NoEcho {
    fn new() -> Self {
        use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
        let before = tcgetattr(io::stdin()).ok();
        if let Some(mut quiet) = before.clone() {
            quiet.local_flags.remove(LocalFlags::ECHO);
            let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &quiet);
        }
        Self(before)
    }
}

impl Drop for NoEcho {
    fn drop(&mut self) {
        if let Some(before) = &self.0 {
            let _ = nix::sys::termios::tcsetattr(io::stdin(), nix::sys::termios::SetArg::TCSANOW, before);
        }
    }
}
