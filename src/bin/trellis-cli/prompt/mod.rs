//! The interactive prompt, with history and completion. Accepts built-in and Redis commands.
//!
//! The runtime has a separate thread, so that the client tracks the cluster while the prompt waits for input.

mod completion;
mod help;
mod session;

use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use bytes::Bytes;
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{CompletionType, Config, Editor};
use tokio::runtime::{Handle, Runtime};

use trellis::options::text::BOM;
use trellis::protocol::resp::inline;

use self::completion::Completion;
use self::help::BUILT_IN;
use self::session::Session;
use crate::arguments::{Arguments, Command};
use crate::commands::blobs::BlobCommand;
use crate::commands::scheduler::arguments::JobCommand;
use crate::failure::Failure;
use crate::output::terminal::{self, line};
use crate::{dispatch, invocation};

/// Lines of history kept.
const HISTORY_LINES_MAX: usize = 1000;

/// Runs commands until the end of input. Command errors are printed and do not end the session.
///
/// # Errors
/// The initial connection or terminal I/O fails, or the connection breaks while the input is not a terminal.
pub(crate) fn run(runtime: Runtime, arguments: &Arguments) -> Result<(), Failure> {
    let session = runtime.block_on(Session::open(arguments.global()))?;
    let handle = runtime.handle().clone();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let driver = std::thread::spawn(move || runtime.block_on(async { stopped.await.is_ok() }));

    let result = repl(session, &handle);
    // These fail only if the driver panicked, which has already been reported.
    let _ = stop.send(());
    let _ = driver.join();
    result
}

fn repl(mut session: Session<'_>, handle: &Handle) -> Result<(), Failure> {
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .max_history_size(HISTORY_LINES_MAX)
        .and_then(|config| config.history_ignore_dups(true))
        .map_err(readline_failure)?
        .build();

    let mut editor: Editor<Completion, DefaultHistory> = Editor::with_config(config).map_err(readline_failure)?;
    let is_terminal = std::io::stdin().is_terminal();
    let history = history_file().filter(|_| is_terminal);
    if let Some(file) = &history {
        // The file does not exist on first use.
        let _ = editor.load_history(file);
    }
    if is_terminal {
        line("Type `help` for commands, Ctrl-D to exit.")?;
    }

    loop {
        editor.set_helper(Some(Completion { client: session.client_for_keys(), handle: handle.clone() }));
        let typed = match editor.readline(&session.prompt()) {
            Ok(typed) => typed,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(readline_failure(error)),
        };
        if typed.trim().is_empty() {
            continue;
        }

        if !may_hold_password(&typed) {
            let _ = editor.add_history_entry(typed.as_str());
        }

        let result = handle.block_on(async {
            tokio::select! {
                biased;
                Ok(()) = tokio::signal::ctrl_c(), if is_terminal => Err(Failure::Request("interrupted".into())),
                result = Box::pin(run_line(&mut session, &typed)) => result,
            }
        });

        match result {
            Ok(true) | Err(Failure::Reported) => {}
            Ok(false) => break,
            Err(Failure::Output(error)) => return Err(Failure::Output(error)),
            // The remaining lines may rely on the connection's transaction or watched keys.
            Err(failure @ Failure::Unreachable(_)) if !is_terminal && !session.is_connected() => return Err(failure),
            Err(failure) => terminal::report(format_args!("(error) {failure}")),
        }
    }

    if let Some(file) = &history {
        let created = file.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(ReadlineError::from);
        if let Err(error) = created.and_then(|()| editor.save_history(file)) {
            writeln!(std::io::stderr(), "trellis-cli: cannot save the history: {error}")?;
        }
    }
    Ok(())
}

fn readline_failure(error: ReadlineError) -> Failure {
    match error {
        ReadlineError::Io(error) => Failure::Output(error),
        other => Failure::Usage(other.to_string()),
    }
}

/// Returns true for the lines that stay out of the history. It ignores case and quotes, and allows for mistyped lines.
fn may_hold_password(typed: &str) -> bool {
    let typed = typed.trim_start_matches(BOM).replace(['"', '\''], "").to_ascii_lowercase();
    let has = |parts: &[&str]| parts.iter().any(|part| typed.contains(part));
    match typed.split_whitespace().next().unwrap_or_default() {
        name if ["auth", "hello", "migrate"].iter().any(|start| name.starts_with(start)) => true,
        "acl" => has(&["setuser", ">", "<"]),
        "config" | "sentinel" => has(&["pass", "auth", "masteruser"]),
        "route" => has(&["://", "--header", "--secret"]),
        _ => false,
    }
}

/// Returns the history path in the XDG state directory, if there is one.
fn history_file() -> Option<PathBuf> {
    let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
    Some(state?.join("trellis").join("history"))
}

/// Returns false to exit.
async fn run_line(session: &mut Session<'_>, typed: &str) -> Result<bool, Failure> {
    let args = inline::split(typed.trim_start_matches(BOM).as_bytes())
        .map_err(|_| Failure::Usage("unbalanced quotes".into()))?
        .into_vec();
    let Some(name) = args.first().map(|name| String::from_utf8_lossy(name).to_lowercase()) else { return Ok(true) };

    match name.as_str() {
        "exit" | "quit" => return Ok(false),
        "help" => line(&help::about(args.get(1)))?,
        name if BUILT_IN.contains(&name) && !session.is_in_transaction() => built_in(session, args).await?,
        // In a transaction, the node refuses a built-in command, and then `EXEC`.
        name => session.run(name, args).await?,
    }
    Ok(true)
}

/// Runs a built-in command with the command-line parser.
async fn built_in(session: &mut Session<'_>, args: Vec<Bytes>) -> Result<(), Failure> {
    let mut cluster = session.cluster().await?;
    let before = [OsString::from("trellis-cli"), cluster.server.clone().into()];
    let words = before.into_iter().chain(args.into_iter().map(|arg| OsString::from_vec(arg.to_vec())));
    let parsed = match invocation::parse(words) {
        Ok(parsed) => parsed,
        Err(error) => return line(error.to_string().trim_end()),
    };

    cluster.json |= parsed.json;
    cluster.level = parsed.consistency.or(cluster.level);
    let Some(command) = parsed.command else { return Ok(()) };
    if matches!(command, Command::Export { .. }) {
        // An export covers all databases.
        cluster.database = 0;
    }

    if matches!(&command, Command::Put { value, .. } if value == "-") {
        let message = "cannot read a value from standard input at the prompt; `set KEY -` stores a `-`";
        return Err(Failure::Usage(message.into()));
    }
    if matches!(&command, Command::Job(JobCommand::Put(job)) if job.file == Some("-".into())) {
        return Err(Failure::Usage("cannot read jobs from standard input at the prompt".into()));
    }
    if matches!(&command, Command::Blob(BlobCommand::Put { file, .. }) if file.as_os_str() == "-") {
        return Err(Failure::Usage("cannot read a blob from standard input at the prompt".into()));
    }

    Box::pin(dispatch::execute(&cluster, command, None)).await
}

#[cfg(test)]
mod tests {
    use clap::Subcommand;

    use super::*;

    #[test]
    fn lines_with_passwords_are_recognised() {
        let private = ["AUTH pw", " 'acl' \"SetUser\" a #0f", "acl setusr a >pw", "config set requirepass pw"];
        assert!(private.into_iter().all(may_hold_password));
        assert!(!["get password", "acl list", "config get maxmemory", "route list"].into_iter().any(may_hold_password));
    }

    #[test]
    fn built_in_commands_are_subcommands() {
        assert!(BUILT_IN.iter().all(|name| Command::has_subcommand(name)));
    }
}
