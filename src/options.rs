//! Loads settings. The command line takes precedence over `TRELLIS_*` variables, which take precedence over the
//! `--config` file. `config` validates the values.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Parser;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use self::flags::Flags;
use crate::actors::control::keyspaces::declared;
use crate::config::{Config, ConfigError, Services, Settings, Unparsed, redact};
use crate::jobs::backup::Schedule;

/// With more threads, scripts, transactions and multi-key commands need locks, and become slower. See ADR 0041.
const THREADS_DEFAULT: usize = 1;

#[doc(hidden)]
pub mod dev;
mod flags;
mod redis_names;
pub mod secrets;
#[doc(hidden)]
pub mod text;
mod toml_file;

/// Maximum size of a configuration or secret file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Limits on the number and length of unknown variable names that are reported.
const UNKNOWN_MAX: usize = 8;
const UNKNOWN_CHARS_MAX: usize = 64;

/// A failure to load a [`Config`], displayed to the user.
#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    /// A usage error, or the output of `--help` or `--version`.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    /// The file could not be read.
    #[error("{}: {reason}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        reason: std::io::Error,
    },
    /// The file exceeds 1 MiB.
    #[error("{}: larger than {FILE_BYTES_MAX} bytes", path.display())]
    TooLarge {
        /// The file.
        path: PathBuf,
    },
    /// The file has a syntax error or an unknown setting.
    #[error("{}: line {line}: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The line number, counted from 1.
        line: usize,
        /// A description of the error.
        reason: String,
    },
    /// A value is wrong, or two contradict each other.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A secret or the backup schedule is invalid or missing.
    #[error("{name}: {reason}")]
    Secret {
        /// The option.
        name: &'static str,
        /// A description of the error.
        reason: String,
    },
}

impl OptionsError {
    /// Prints the error and returns the exit code: 0 for `--help` and `--version`, otherwise 2.
    pub fn report(&self) -> u8 {
        // A failure to print cannot be reported.
        match self {
            Self::Usage(usage) => {
                let _ = usage.print();
                u8::try_from(usage.exit_code()).unwrap_or(2)
            }
            other => {
                let _ = writeln!(std::io::stderr(), "trellis: {}", redact::message(&other.to_string()));
                2
            }
        }
    }
}

/// Loads the configuration of this process. The flag is true if `--check-config` was given.
///
/// # Errors
/// Returns the first invalid setting or file. [`OptionsError::report`] prints it.
pub fn from_process() -> Result<(Config, bool), OptionsError> {
    from_process_with_warnings(&mut Vec::new()).map(|(config, _, only_check)| (config, only_check))
}

/// Like [`from_process`], but also returns the [`Services`] and collects warnings about probable mistakes.
#[doc(hidden)]
pub fn from_process_with_warnings(warnings: &mut Vec<String>) -> Result<(Config, Services, bool), OptionsError> {
    let flags = parse_flags(std::env::args_os())?;
    let only_check = flags.check_config;
    let (config, services) = from_flags(flags, THREADS_DEFAULT, warnings)?;
    Ok((config, services, only_check))
}

/// The server's command line, for completions and the man page.
#[doc(hidden)]
pub fn command() -> clap::Command {
    flags::command()
}

/// Parses a command line. A usage error quotes arguments without credentials or control characters.
#[doc(hidden)]
pub fn parse_redacted<P: Parser>(args: impl IntoIterator<Item = OsString>) -> Result<P, clap::Error> {
    P::try_parse_from(args).map_err(redact_arguments)
}

fn redact_arguments(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
        let Some(ContextValue::String(given)) = error.get(kind) else { continue };
        let shown = redact::address(given).replace(char::is_control, "?");
        if shown != *given {
            error.insert(kind, ContextValue::String(shown));
            // Suggestions repeat the argument.
            error.remove(ContextKind::Suggested);
        }
    }
    error
}

/// Like [`parse_redacted`], and names the equivalent of a flag of `redis-server`.
fn parse_flags(args: impl IntoIterator<Item = OsString>) -> Result<Flags, clap::Error> {
    let error = match command().try_get_matches_from(args) {
        Ok(matches) => return Ok(Flags::new(&matches)),
        Err(error) => redact_arguments(error),
    };

    Err(match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(flag)) if let Some(advice) = redis_names::advice(flag) => {
            clap::Error::raw(ErrorKind::UnknownArgument, advice + "\n")
        }
        _ => error,
    })
}

/// Loads a configuration from the given arguments, which start with the program name.
///
/// # Errors
/// See [`from_process`].
pub fn from_args(args: impl IntoIterator<Item = OsString>, threads: usize) -> Result<Config, OptionsError> {
    from_flags(parse_flags(args)?, threads, &mut Vec::new()).map(|(config, _)| config)
}

fn read_file(path: &Path) -> Result<Unparsed, OptionsError> {
    let mut file: Unparsed = toml_file::read(path)?;
    secrets::locate(path, &mut file);
    declared::check(&file.keyspaces).map_err(|(index, reason)| toml_file::invalid_keyspace(path, index, reason))?;
    Ok(file)
}

fn from_flags(flags: Flags, threads: usize, warnings: &mut Vec<String>) -> Result<(Config, Services), OptionsError> {
    if let Some(advice) = flags.given.text("port").as_deref().and_then(redis_names::file_advice) {
        return Err(clap::Error::raw(ErrorKind::InvalidValue, format!("{advice}\n")).into());
    }

    let mut given = match &flags.config {
        Some(path) => read_file(path)?,
        None => Unparsed::default(),
    };
    given.override_with(flags.into_settings());
    if !given.has("sentinel-port") && (given.has("sentinel-name") || given.has("sentinel-auth")) {
        warnings.push("sentinel-name and sentinel-auth have no effect without sentinel-port".into());
    }

    let mut settings = Settings::from_unparsed(&given);
    if given.is_on("outbound-only") {
        if settings.advertise.is_some() {
            warnings.push("advertise has no effect with outbound-only".into());
        }
        // `Config` requires an address for a wildcard host, although an outbound-only node advertises none.
        settings.advertise = Some("localhost".into());
    }

    let mut config = Config::new(&settings, threads)?;
    config.guard.secrets = secrets::read(&config)?;
    config.guard.tls = secrets::read_tls(&config)?;
    if settings.fsync.is_some() && config.data_dir.is_none() {
        warnings.push("fsync has no effect without data-dir: this node keeps nothing on disk".into());
    }
    warnings.extend(secrets::warnings(&config.guard.secrets));

    let mut services = Services::new(given, &config)?;
    if let Some(Err(reason)) = services.backups.as_ref().map(|backups| Schedule::parse(&backups.every)) {
        return Err(OptionsError::Secret { name: "backup-every", reason });
    }
    services.previous_password = secrets::previous_password(&services)?;
    secrets::check(&config, &services)?;
    if let Some(policy) = &settings.eviction {
        services = services.eviction(policy)?;
    }
    Ok((config, services))
}

/// Returns up to eight `TRELLIS_*` variables that match no setting and are probably typos.
pub fn unknown_variables() -> Vec<String> {
    unknown_among(std::env::vars_os().map(|(name, _)| name))
}

fn unknown_among(names: impl Iterator<Item = OsString>) -> Vec<String> {
    let known = command();
    // `TRELLIS_URL` is for the CLI. So is `TRELLIS_PASSWORD`, but it could be mistaken for the node's password.
    let known: Vec<_> = known.get_arguments().filter_map(clap::Arg::get_env).chain(["TRELLIS_URL".as_ref()]).collect();
    let unknown = names.filter(|name| !known.contains(&name.as_os_str())).filter_map(|name| {
        let name = name.to_string_lossy();
        name.starts_with("TRELLIS_").then(|| name.escape_debug().take(UNKNOWN_CHARS_MAX).collect())
    });
    unknown.take(UNKNOWN_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{AdminPort, LogFormat, Replication};

    fn parse(args: &[&str]) -> Result<Config, OptionsError> {
        from_args([&["trellis"], args].concat().into_iter().map(OsString::from), 2)
    }

    fn with_file(text: &str, args: &[&str]) -> Result<Config, OptionsError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("trellis.toml");
        std::fs::write(&path, text).unwrap();
        parse(&[&["--config", path.to_str().unwrap()], args].concat())
    }

    #[test]
    fn the_command_is_well_formed_and_every_option_has_its_variable() {
        command().debug_assert();
        // `--check-config` has no variable, because leaving it set would prevent nodes from starting.
        for arg in
            command().get_arguments().filter(|arg| !["check_config", "port_flag"].contains(&arg.get_id().as_str()))
        {
            let variable = format!("TRELLIS_{}", arg.get_id().as_str().to_uppercase());
            assert_eq!(arg.get_env().and_then(|name| name.to_str()), Some(variable.as_str()));
        }
    }

    #[test]
    fn one_argument_starts_a_node_and_a_second_joins_it() {
        assert_eq!(parse(&["5000"]).unwrap(), Config { threads: 2, ..Config::on_port(5000) });
        assert_eq!(parse(&["5001", "localhost:5000", "b:1"]).unwrap().seeds, ["localhost:5000", "b:1"]);
        assert_eq!(
            parse(&["--port", "5001", "a:1,b:2", "c:3"]).unwrap(),
            parse(&["5001", "a:1", "b:2", "c:3"]).unwrap()
        );
        assert_eq!(parse(&["5000", "--port", "5001"]).unwrap(), parse(&["5001"]).unwrap());
    }

    #[test]
    fn every_setting_of_the_file_has_the_name_of_its_flag() {
        let all: Vec<String> = command().get_arguments().map(|arg| arg.get_id().as_str().replace('_', "-")).collect();
        // An empty `notify-keyspace-events` is valid.
        let others = ["config", "check-config", "seeds", "port", "port-flag", "notify-keyspace-events"];
        for name in all.iter().filter(|name| !others.contains(&name.as_str())) {
            match with_file(&format!("{name} = \"\""), &["1"]) {
                Err(OptionsError::Config(_)) => {}
                // The empty string was opened as a path.
                Err(OptionsError::Unreadable { .. } | OptionsError::Secret { .. }) if name.ends_with("-file") => {}
                other => panic!("{name} is not a setting of the file: {other:?}"),
            }
        }
    }

    #[test]
    fn a_flag_beats_the_file_and_the_file_beats_the_default() {
        let file =
            "port = 7000\nzone = \"z\"\nthreads = 4\nseeds = [\"a:1\"]\nmax-memory = \"1gb\"\nlog-format = \"json\"";
        let config = with_file(file, &["--threads", "3"]).unwrap();
        assert_eq!((config.port, config.threads, config.zone.as_ref().map(|zone| zone.as_str())), (7000, 3, Some("z")));
        assert_eq!((config.memory_bytes_max, config.log_format), (Some(1 << 30), LogFormat::Json));
        assert_eq!((config.seeds, config.replication), (vec!["a:1".into()], Replication::Copies(3)));
        let config = with_file(file, &["5000", "b:2", "--admin-port", "0"]).unwrap();
        assert_eq!((config.port, config.admin, config.seeds), (5000, AdminPort::Off, vec!["b:2".into()]));
    }

    #[test]
    fn the_file_of_the_readme_is_good() {
        let (_, rest) = include_str!("../README.md").split_once("```toml\n").unwrap();
        let config = with_file(rest.split_once("```").unwrap().0, &[]).unwrap();
        assert_eq!((config.port, config.memory_bytes_max), (5010, Some(4 << 30)));
    }

    #[test]
    fn a_bad_file_is_refused_with_its_line() {
        for (text, reason) in [
            ("port = 1\nprot = 5", "line 2: unknown field `prot`"),
            ("config = \"x\"", "line 1: unknown field `config`"),
            ("port = [1]", "line 1: invalid type"),
            ("port = 1.5", "line 1: invalid type"),
            ("\n\nport = ", "line 3: "),
        ] {
            let error = with_file(text, &["5000"]).unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains('\n'), "{error}");
        }
        assert!(matches!(with_file("vnodes = 0", &["1"]), Err(OptionsError::Config(_))));
        assert!(matches!(parse(&["1", "--config", "/does/not/exist"]), Err(OptionsError::Unreadable { .. })));
        let large = format!("# {}", "x".repeat(FILE_BYTES_MAX as usize));
        assert!(matches!(with_file(&large, &["1"]), Err(OptionsError::TooLarge { .. })));
    }

    #[test]
    fn unknown_setting_error_lists_valid_names() {
        let error = with_file("memory = 1", &["5000"]).unwrap_err().to_string();
        assert!(error.contains("unknown field `memory`, expected one of: port, host, "), "{error}");
        assert!(error.contains("max-memory") && error.contains("seeds"), "{error}");
    }

    #[test]
    fn detects_unknown_variables() {
        let among = |names: &[&str]| unknown_among(names.iter().map(OsString::from));
        assert_eq!(among(&["PATH", "TRELLIS_MAX_MEMORY", "TRELLIS_PORT", "TRELLIS_SEEDS", "TRELLIS_CONFIG"]), [""; 0]);
        assert_eq!(among(&["TRELLIS_MAXMEMORY", "HOME"]), ["TRELLIS_MAXMEMORY"]);
        assert_eq!(among(&["TRELLIS_\n"]), ["TRELLIS_\\n"]);
        let many: Vec<String> = (0..100).map(|n| format!("TRELLIS_{n}{}", "X".repeat(1000))).collect();
        let reported = among(&many.iter().map(String::as_str).collect::<Vec<_>>());
        assert!(
            reported.len() == UNKNOWN_MAX && reported.iter().all(|name| name.len() == UNKNOWN_CHARS_MAX),
            "{reported:?}"
        );
    }

    #[test]
    fn unknown_options_are_refused() {
        assert!(matches!(parse(&["5000", "--nodeid", "x"]), Err(OptionsError::Usage(_))));
    }
}
