//! Executes the commands that concern the connection or the node, such as `HELLO`, `CLIENT` and `INFO`.

use std::rc::Rc;

use bytes::Bytes;

use super::{acl, observe, save, search, sentinel, statistics, topology};
use crate::actors::connection::flow::order;
use crate::actors::connection::push::{monitor, pubsub, tracking};
use crate::actors::connection::{
    ConnectionContext, ConnectionState, KillClients, KillClientsUntil, local_reads, login,
};
use crate::actors::runtime::query::ask;
use crate::base::counters::Counter;
use crate::base::feature::Feature;
use crate::base::hlc::UnixMs;
use crate::base::reply::ReplyKind;
use crate::commands::client::kill_options;
use crate::commands::database::selected;
use crate::commands::properties::Special;
use crate::commands::session::control::{ClientFilter, KillFilter};
use crate::commands::session::settings::normalized;
use crate::commands::session::{Facts, Outcome, SessionCommand};
use crate::commands::tracking::arguments;
use crate::commands::{Command, ErrorText};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

/// Executes a session command. Returns false if the connection must close.
pub(in crate::actors::connection) async fn session(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    command: &'static Command,
    action: SessionCommand,
    out: &mut ReplyBuf,
) -> bool {
    let started = context.handles.clock.monotonic();
    if action == SessionCommand::Reset {
        entry.transaction.borrow_mut().reset();
        entry.session.borrow_mut().note_queued(None);
        pubsub::reset(context, entry, out).await;
        tracking::stop(context, entry);
        entry.local_reads.set(context.handles.live.services.read_from);
        entry.order.set(context.handles.live.services.pipeline_order);
        entry.sync_options.take();
        monitor::stop(context, entry);
        login::reset(context, entry);
    }

    if let Err(refusal) = login::check_credentials(context, entry, &action).await {
        context.count(Counter::CommandErrors);
        out.push_value(&refusal);
        return true;
    }

    let settings = if let SessionCommand::ConfigSet(pairs) = &action { normalized(pairs) } else { Vec::new() };
    let (action, connected_until) = resolve_max_age(context, command, action);
    let outcome = session_outcome(context, entry, command, action).await;
    out.set_wire(entry.session.borrow().wire());

    let mut open = !entry.is_changing_users.get();
    let before = out.replies();
    match outcome {
        Outcome::Reply(value) => out.push_value(&value),
        Outcome::Close(value) => {
            out.push_value(&value);
            open = false;
        }
        Outcome::Info(sections) => out.push_value(&Box::pin(statistics::info(context, entry, sections)).await),
        Outcome::Clients(filter) => {
            let lines = clients(context, &filter).await;
            out.push_value(&Value::Verbatim(lines));
        }
        Outcome::Nothing => {}
        Outcome::Pause(pause) => {
            let pausing = &context.handles.services().pause_state;
            match pause {
                Some(pause) => _ = pausing.begin(pause, context.now()),
                None => pausing.end(),
            }
            out.push_value(&Value::OK);
        }
        Outcome::Users { names } => out.push_value(&acl::list(context, names)),
        Outcome::Kill(filter) => open = kill(context, entry, &filter, connected_until, out).await,
        Outcome::Change(_) => {
            Box::pin(context.handles.config_set(settings)).await;
            out.push_value(&Value::OK);
        }
        Outcome::ResetStatistics => out.push_value(&observe::reset_statistics(context).await),
        Outcome::SlowLog(ask) => out.push_value(&observe::slow_log(context, ask).await),
        Outcome::Histograms(names) => out.push_value(&observe::histograms(context, &names).await),
        Outcome::Cluster(ask) => {
            let client = topology::Client::of(&entry.session.borrow());
            out.push_value(&topology::answer(&context.handles, ask, client).await);
        }
    }

    if out.kind(before) == Some(ReplyKind::Error) {
        context.count(Counter::CommandErrors);
    }
    context.record(&[command], started.elapsed());
    open
}

async fn session_outcome(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &'static Command,
    action: SessionCommand,
) -> Outcome {
    if let Some(database) = selected(command, &action) {
        entry.session.borrow_mut().select(database);
        return Outcome::Reply(Value::OK);
    }

    if action.credentials().is_some()
        && let Some(mailbox) = entry.mailbox.get()
    {
        // The new user may have other rights.
        monitor::stop(context, entry);
        mailbox.post(|mail| mail.own.add_all());
    }
    if let SessionCommand::ClientKill(filter) = &action
        && filter.user.as_ref().is_some_and(|name| context.handles.services().users.get(name).is_some())
    {
        return Outcome::Kill(filter.clone());
    }

    let reply = match command.special {
        Special::Acl => Box::pin(acl::execute(context, entry, command.word(), &arguments(&action))).await,
        Special::Search if let SessionCommand::Answer(Value::Set(_)) = action => {
            Box::pin(search::execute(context, entry, command, &arguments(&action))).await
        }
        Special::Tracking => Box::pin(tracking::switch(context, entry, &arguments(&action))).await,
        Special::Caching | Special::GetRedirect | Special::TrackingInfo => {
            tracking::query(entry, command, &arguments(&action))
        }
        Special::ReadFrom => local_reads::read_from(entry, &arguments(&action)),
        Special::ReplConf => super::sync::configure(entry, &action),
        Special::Sync => Err(super::sync::refusal(entry)),
        Special::Order => order::show_or_set(entry, &arguments(&action)),
        Special::Memory => Ok(Box::pin(statistics::memory(context, command)).await),
        Special::NoTouch => no_touch(context, entry, &arguments(&action)),
        Special::RewriteLog => save::rewrite_log(context),
        Special::Role => Ok(sentinel::role(context, entry, false).reply()),
        Special::Monitor => monitor::start(context, entry),
        Special::Save => save::sync_log(context).await.map(|()| Value::OK),
        Special::BackgroundSave => save::sync_log(context).await.map(|()| Value::simple("Background saving started")),
        Special::WaitAof => Box::pin(super::wait::wait_for_disks(context, &action)).await,
        Special::LastSave => Ok(Box::pin(statistics::last_save(context)).await),
        _ => {
            let shown = context.handles.live.shown();
            let clock = &context.handles.clock;
            let now_us = if matches!(action, SessionCommand::Time) { clock.wall_us() } else { clock.unix_us() };
            let facts = Facts { now_us, config: &shown };
            return entry.session.borrow_mut().execute(action, &facts);
        }
    };
    Outcome::Reply(reply.unwrap_or_else(|error| Value::error(error.0)))
}

/// `CLIENT NO-TOUCH ON|OFF`
fn no_touch(context: &ConnectionContext, entry: &ConnectionState, args: &[Bytes]) -> Result<Value, ErrorText> {
    let is_on = args.first().is_some_and(|arg| arg.eq_ignore_ascii_case(b"on"));
    if is_on {
        let supported = context.handles.view.load().require(Feature::ExtendedCommands);
        supported.map_err(|error| format!("ERR CLIENT NO-TOUCH is not available: {error}"))?;
    }
    entry.session.borrow_mut().is_untouched = is_on;
    Ok(Value::OK)
}

/// Turns `CLIENT KILL` with `MAXAGE` into its filter and the latest time at which a matching client connected.
fn resolve_max_age(context: &ConnectionContext, command: &Command, action: SessionCommand) -> (SessionCommand, UnixMs) {
    if command.special == Special::Kill
        && let Ok((filter, Some(age_s))) = kill_options(&arguments(&action))
    {
        return (SessionCommand::ClientKill(filter), context.now().saturating_sub(age_s.saturating_mul(1000)));
    }
    (action, UnixMs::MAX)
}

/// Executes `CLIENT KILL`. Returns false if the calling connection is among those killed.
async fn kill(
    context: &ConnectionContext,
    entry: &ConnectionState,
    filter: &KillFilter,
    until: UnixMs,
    out: &mut ReplyBuf,
) -> bool {
    let (me, kills_self) = {
        let session = entry.session.borrow();
        (session.id(), !filter.skip_me && session.fits(filter) && session.created <= until)
    };
    let others =
        ask(context.handles.connection_actors(), || KillClientsUntil(KillClients(filter.clone(), me), until)).await;
    let killed = others.into_iter().sum::<u64>() + u64::from(kills_self);
    if kills_self {
        context.count(Counter::ConnectionsKilled);
    }
    out.push_value(&match (filter.by_address, killed) {
        (true, 0) => Value::error("ERR No such client"),
        (true, _) => Value::OK,
        (false, killed) => Value::Int(i64::try_from(killed).unwrap_or(i64::MAX)),
    });
    !kills_self
}

/// The lines of `CLIENT LIST`, over all arbiters.
async fn clients(context: &ConnectionContext, filter: &ClientFilter) -> Bytes {
    let kind = if let ClientFilter::Kind(kind) = filter { Some(*kind) } else { None };
    let lines = context.handles.clients(kind).await;
    let chosen: Vec<&(u64, String)> = match filter {
        ClientFilter::All | ClientFilter::Kind(_) => lines.iter().collect(),
        ClientFilter::Ids(ids) => named(&lines, ids),
    };
    chosen.iter().flat_map(|(_, line)| [line.trim_end(), "\n"]).collect::<String>().into()
}

/// Selects lines in the order of `ids`, without duplicates. `lines` must be sorted by ID.
fn named<'a>(lines: &'a [(u64, String)], ids: &[u64]) -> Vec<&'a (u64, String)> {
    let mut left: Vec<Option<&(u64, String)>> = lines.iter().map(Some).collect();
    let place = |id: &u64| lines.binary_search_by_key(id, |(known, _)| *known).ok();
    ids.iter().filter_map(|id| left[place(id)?].take()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_is_listed_once_in_the_order_asked_for() {
        let lines: Vec<(u64, String)> = (1..=20_000).map(|id| (id * 2, id.to_string())).collect();
        let action: Vec<u64> = [8, 3, 2, 8].into_iter().chain((0..1_000_000).map(|n| n % 9)).collect();
        let found: Vec<u64> = named(&lines, &action).iter().map(|(id, _)| *id).collect();
        assert_eq!(found, [8, 2, 4, 6]);
    }
}
