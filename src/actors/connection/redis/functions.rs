//! Executes `FUNCTION`, and finds the function of an `FCALL`. The libraries are in the catalog.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::script_members::{self as members, RUNNING_FUNCTION, require_all_writes};
use crate::actors::connection::{ConnectionContext, ConnectionState};
use crate::actors::runtime::catalog::NoChange;
use crate::actors::runtime::task::spawn_blocking;
use crate::actors::runtime::wait::wait_until;
use crate::commands::eval::Script;
use crate::commands::functions::{Change, Policy, Subcommand};
use crate::commands::libraries::{Edit, Libraries, Library, Running, already_exists, parse_header};
use crate::commands::{Command, ErrorText};
use crate::protocol::catalog::{Catalog, Section};
use crate::protocol::rdb::functions as payload;
use crate::protocol::record;
use crate::protocol::resp::value::Value;
use crate::script::timer::Kind;

/// How long, and in which steps, a node that has just met other members waits for their libraries.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
const CATCH_UP_STEP: Duration = Duration::from_millis(10);

/// The libraries as a transaction's later commands see them, before its changes are stored.
pub(super) struct Staged {
    catalog: Catalog,
    libraries: Rc<Libraries>,
}

/// This node's libraries. Each arbiter decodes them once per change.
fn current(context: &ConnectionContext) -> Rc<Libraries> {
    let catalog = context.handles.catalog().load();
    let mut cached = context.libraries.borrow_mut();
    if cached.revision != catalog.revision(Section::Libraries) {
        *cached = Rc::new(Libraries::of(&catalog));
    }
    cached.clone()
}

/// Like [`current`], but does not report a library as missing only because the node has just started.
pub(super) async fn caught_up(context: &ConnectionContext) -> Rc<Libraries> {
    let has_compared = || context.handles.catalog().uncompared(&context.handles.view.load()).is_empty();
    let _ = tokio::time::timeout(CATCH_UP_MAX, wait_until(CATCH_UP_STEP, &has_compared)).await;
    current(context)
}

pub(super) async fn find(
    context: &ConnectionContext,
    staged: Option<&Staged>,
    name: &[u8],
) -> Result<Arc<Script>, &'static str> {
    let found = match staged {
        Some(staged) => staged.libraries.function(name),
        None => match current(context).function(name) {
            None => Box::pin(caught_up(context)).await.function(name),
            found => found,
        },
    };
    found.ok_or("ERR Function not found")
}

/// Executes a subcommand. `args` start with its name.
pub(super) async fn execute(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &'static Command,
    args: &[Bytes],
    staged: Option<&Staged>,
) -> Result<Value, ErrorText> {
    let libraries = async || match staged {
        Some(staged) => staged.libraries.clone(),
        None => caught_up(context).await,
    };

    match Subcommand::parse(command, args)? {
        Subcommand::List { pattern, with_code } => Ok(libraries().await.list(pattern.as_deref(), with_code)),
        Subcommand::Dump => Ok(libraries().await.dump()),
        Subcommand::Stats => {
            let running = running(context, entry).await;
            Ok(libraries().await.stats(running))
        }
        Subcommand::Kill => {
            require_all_writes(entry, command.name)?;
            members::kill(context, Kind::Function).await
        }
        Subcommand::Change(change) => {
            let edit = prepare(context, entry, command, change).await?;
            let handles = &context.handles;
            let changes = |catalog: &Catalog| edit.changes(catalog, &is_repeat(context));
            handles.change_catalog(NoChange::Succeeds, &changes).await?;
            handles.services().library_changes.forget(&edit);
            Ok(edit.reply())
        }
    }
}

/// Applies a queued change only for the rest of its transaction, which may still be discarded.
pub(super) async fn stage(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &'static Command,
    args: &[Bytes],
    staged: &mut Option<Staged>,
) -> Result<(), ErrorText> {
    let Subcommand::Change(change) = Subcommand::parse(command, args)? else { return Ok(()) };
    let edit = prepare(context, entry, command, change).await?;
    caught_up(context).await;
    let stored = context.handles.catalog().load();
    let before = staged.as_ref().map_or(&*stored, |staged| &staged.catalog);
    let after =
        before.apply(edit.changes(before, &is_repeat(context))?, 0, 0).map_err(|error| format!("ERR {error}"))?;
    if let Some(catalog) = after {
        *staged = Some(Staged { libraries: Rc::new(Libraries::of(&catalog)), catalog });
    }
    Ok(())
}

fn is_repeat(context: &ConnectionContext) -> impl Fn(&str) -> bool {
    move |name| context.handles.services().library_changes.contains(name, context.now())
}

/// Authorizes a change, and loads the libraries that it adds.
async fn prepare(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &'static Command,
    change: Change,
) -> Result<Edit, ErrorText> {
    require_all_writes(entry, command.name)?;
    Ok(match change {
        Change::Load { source, policy } => match load(context, source.clone()).await {
            Ok(library) => Edit::Load(library, policy),
            // Redis checks the name before it runs the code.
            Err(error) => {
                let exists = |name: &String| context.handles.catalog().load().get(Section::Libraries, name).is_some();
                let taken = parse_header(&source).ok().filter(|name| policy == Policy::Append && exists(name));
                return Err(taken.map_or(error, |name| already_exists(&name)));
            }
        },
        Change::Restore { payload, policy } => {
            let mut libraries = Vec::new();
            for source in payload::decode(&payload)? {
                libraries.push(load(context, source).await?);
            }
            Edit::Restore(libraries, policy)
        }
        Change::Delete(name) => Edit::Delete(String::from_utf8_lossy(&name).into_owned()),
        Change::Flush => Edit::Restore(Vec::new(), Policy::Flush),
    })
}

/// Runs a library's top level on another thread. A node loads one library at a time, which bounds the memory.
async fn load(context: &ConnectionContext, source: Bytes) -> Result<Library, ErrorText> {
    let turn = context.handles.services().library_loading.clone().lock_owned().await;
    let clock = context.handles.clock;
    let loading = spawn_blocking(move || {
        let _turn = turn;
        Library::load(source, &|| clock.unix_us())
    });
    loading.await.map_err(|_| "ERR the library could not be loaded, nothing was done")?
}

/// The longest call in progress on any node.
async fn running(context: &ConnectionContext, entry: &ConnectionState) -> Option<Running> {
    let answers = members::ask_all(context, RUNNING_FUNCTION, b"").await;
    let remote = answers.iter().flatten().filter_map(|answer| record::decode::<Running>(answer));
    let mut longest = remote.chain(context.handles.live.scripts.running_function()).max_by_key(|it| it.duration_ms)?;
    // The arguments may hold another user's keys and values.
    if entry.session.borrow().login().user().is_some_and(|user| user.needs_all_keys().is_err()) {
        longest.command.truncate(2);
    }
    Some(longest)
}
