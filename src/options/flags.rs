//! The server's command line and `TRELLIS_*` variables, built from the table of settings.

use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};

use crate::config::Unparsed;
use crate::config::table::{SETTINGS, Setting, Syntax};

const ABOUT: &str = "A replicated, fault-tolerant cache and key-value store. Any node serves any key";
const AFTER_HELP: &str = "`trellis dev` runs a local three-node cluster, and `trellis init` prepares one for \
production.\n\n\
Each option is also an environment variable (--node-id: TRELLIS_NODE_ID) and a key of the --config file \
(node-id = \"a\");\nflags come first, then the environment, then the file. Durations: 500ms 60s 1h30m 7d. \
Sizes: bytes, 512kb 64mb 1.5gb.";

/// A setting with the names that derive from its own.
struct Argument {
    setting: &'static Setting,
    id: String,
    variable: String,
}

/// Static, because clap takes only static strings.
static ARGUMENTS: LazyLock<Vec<Argument>> = LazyLock::new(|| SETTINGS.iter().map(Argument::new).collect());

impl Argument {
    fn new(setting: &'static Setting) -> Self {
        let id = setting.name.replace('-', "_");
        let variable = format!("TRELLIS_{}", id.to_ascii_uppercase());
        Self { setting, id, variable }
    }

    fn to_arg(&'static self) -> Arg {
        let Setting { name, syntax, help, .. } = *self.setting;
        let arg = Arg::new(self.id.as_str()).env(self.variable.as_str()).help(help).action(ArgAction::Set);

        match syntax {
            Syntax::Value(placeholder) => arg.long(name).value_name(placeholder),
            Syntax::Switch => {
                arg.long(name).value_name("BOOL").num_args(0..=1).require_equals(true).default_missing_value("true")
            }
            Syntax::List(placeholder) => arg.long(name).value_name(placeholder).action(ArgAction::Append),
            Syntax::Port => arg.value_name("PORT"),
            Syntax::Seeds => arg
                .value_name("SEED")
                .num_args(1..)
                .value_delimiter(',')
                .action(ArgAction::Append)
                .hide_env_values(true),
        }
    }
}

pub(super) fn command() -> Command {
    let port_flag = Arg::new("port_flag")
        .long("port")
        .short('p')
        .value_name("PORT")
        .help("The main port, if it is not the first argument");
    let config = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .env("TRELLIS_CONFIG")
        .value_parser(value_parser!(PathBuf))
        .help("Configuration file in TOML");
    let check_config = Arg::new("check_config")
        .long("check-config")
        .action(ArgAction::SetTrue)
        .help("Validate the settings and files, then exit with 0 (valid) or 2; command line only");

    let (positional, named): (Vec<Arg>, Vec<Arg>) =
        ARGUMENTS.iter().map(Argument::to_arg).partition(Arg::is_positional);
    let args = [positional, vec![port_flag, config], named, vec![check_config]].concat();
    // The usage line of some errors shows this group.
    let group = ArgGroup::new("Flags").multiple(true).args(args.iter().map(Arg::get_id));

    Command::new("trellis")
        .version(env!("CARGO_PKG_VERSION"))
        .about(ABOUT)
        .after_help(AFTER_HELP)
        .max_term_width(110)
        .group(group)
        .args(args)
}

/// What the command line and the environment say.
pub(super) struct Flags {
    /// Its `port` is the first positional argument, until [`Self::into_settings`] applies `--port`.
    pub(super) given: Unparsed,
    port_flag: Option<String>,
    pub(super) config: Option<PathBuf>,
    pub(super) check_config: bool,
}

impl Flags {
    pub(super) fn new(matches: &ArgMatches) -> Self {
        let mut given = Unparsed::default();
        for argument in ARGUMENTS.iter() {
            if let Some(values) = matches.get_many::<String>(&argument.id) {
                given.set(argument.setting.name, values.cloned().collect());
            }
        }

        Self {
            given,
            port_flag: matches.get_one("port_flag").cloned(),
            config: matches.get_one("config").cloned(),
            check_config: matches.get_flag("check_config"),
        }
    }

    pub(super) fn into_settings(self) -> Unparsed {
        let mut given = self.given;
        let Some(port) = self.port_flag else { return given };

        // With `--port`, the first argument is a seed. A number there is a port, which the flag overrides.
        if let Some(first) = given.text("port")
            && first.parse::<u16>().is_err()
        {
            let mut seeds: Vec<String> = first.split(',').map(str::to_owned).collect();
            seeds.extend(given.list("seeds").unwrap_or_default());
            given.set("seeds", seeds);
        }
        given.set("port", vec![port]);
        given
    }
}
