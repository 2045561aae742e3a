//! Executes the search commands for one connection.

use std::sync::Arc;

use bytes::Bytes;

use super::{cursors, functions};
use crate::actors::connection::flow::order;
use crate::actors::connection::{ConnectionContext, ConnectionState};
use crate::actors::router::{Batch, Sources};
use crate::actors::runtime::task::spawn_blocking;
use crate::actors::store::shards::remix;
use crate::base::op::{Op, OpKind};
use crate::base::reply::{STOPPING, Wire};
use crate::base::rules::KeyAccess;
use crate::commands::properties::Special;
use crate::commands::request::Request;
use crate::commands::scripting::may_write;
use crate::commands::session::SessionCommand;
use crate::commands::session::transaction::{Queued, ReadyTransaction};
use crate::commands::tracking::arguments;
use crate::commands::{Command, ErrorText, Parsed, access};
use crate::protocol::resp::value::Value;
use crate::search::{self, Budget, CursorCommand, Definition, Definitions, Edit, Merged, Plan, Verb};

/// More results are merged on another thread.
const INLINE_RESULTS_MAX: usize = 10_000;
/// `FT.DROPINDEX DD` finds this many keys at a time, and deletes them in smaller batches.
const FOUND_KEYS_MAX: &str = "20000";
const DELETED_KEYS_MAX: usize = 1_000;
const BETWEEN_WRITES: &str =
    "EXECABORT Transaction discarded because of: a search must come before or after all writes of its transaction";
const DELETES_LATE: &str =
    "EXECABORT Transaction discarded because of: FT.DROPINDEX with DD must come after all writes of its transaction";
/// A query starts again if its index is altered, or if its keys move to a strong keyspace.
const ATTEMPTS_MAX: usize = 4;
const UNSETTLED: &str = "BUSY the index keeps changing, applied: no";

/// One command of one client.
struct Call<'a> {
    context: &'a ConnectionContext,
    entry: &'a ConnectionState,
    command: &'static Command,
    wire: Wire,
}

/// `args` follow the command's name.
pub(super) async fn execute(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &'static Command,
    args: &[Bytes],
) -> Result<Value, ErrorText> {
    let call = Call { context, entry, command, wire: entry.session.borrow().wire() };
    match command.name {
        "ft.search" => call.query(Verb::Search, args).await,
        "ft.aggregate" => call.query(Verb::Aggregate, args).await,
        "ft.info" => call.describe(&args[0]).await,
        "ft._list" => {
            functions::caught_up(context).await;
            let definitions = context.handles.catalog().indexes().load_full();
            let visible = definitions.iter().filter(|definition| call.authorize(definition, KeyAccess::READ).is_ok());
            Ok(Value::Set(visible.map(|definition| Value::Bulk(definition.name.clone().into())).collect()))
        }
        "ft.cursor" => {
            let cursor = CursorCommand::parse(call.find(&args[1]).await?.id(), args)?;
            let page = Box::pin(cursors::execute(&context.handles, cursor)).await.ok_or_else(|| cursor.not_found())?;
            Ok(if cursor.deletes { Value::OK } else { search::page_reply(page, call.wire) })
        }
        _ => Box::pin(call.edit(args)).await.map(|()| Value::OK),
    }
}

/// A transaction's other search commands run after its writes. This runs the queries that come before them.
pub(super) async fn resolve_queued(
    context: &ConnectionContext,
    entry: &ConnectionState,
    taken: &mut ReadyTransaction,
) -> Result<(), &'static str> {
    let is_query = |command: &Command| matches!(command.name, "ft.search" | "ft.aggregate");
    let writes_keys = |command: &Command| may_write(command) && command.special != Special::Search;
    let last = taken.queue.iter().rposition(|queued| writes_keys(queued.command)).unwrap_or(0);
    let first = taken.queue.iter().position(|queued| may_write(queued.command)).unwrap_or(0);

    let deletes_keys = |queued: &Queued| match &queued.parsed {
        Ok(Parsed::Session(action)) if queued.command.name == "ft.dropindex" => {
            arguments(action)[1..].iter().any(|it| !it.is_empty())
        }
        _ => false,
    };
    if taken.queue[..last].iter().any(deletes_keys) {
        return Err(DELETES_LATE);
    } else if taken.queue[first.min(last)..last].iter().any(|queued| is_query(queued.command)) {
        return Err(BETWEEN_WRITES);
    }

    for queued in taken.queue[..first.min(last)].iter_mut().filter(|queued| is_query(queued.command)) {
        if let Ok(Parsed::Session(action)) = &mut queued.parsed {
            let reply = execute(context, entry, queued.command, &arguments(action)).await;
            *action = SessionCommand::Answer(reply.unwrap_or_else(|error| Value::error(error.0)));
        }
    }
    Ok(())
}

impl Call<'_> {
    fn authorize(&self, definition: &Definition, access: KeyAccess) -> Result<(), ErrorText> {
        let session = self.entry.session.borrow();
        let index = (&*definition.name, &*definition.prefixes);
        session.login().user().map_or(Ok(()), |user| access::index(user, self.command, index, access))
    }

    /// An index that the user may read.
    async fn find(&self, name: &[u8]) -> Result<Arc<Definition>, ErrorText> {
        let find = || self.context.handles.catalog().indexes().load().get(name).cloned();
        let mut found = find();
        if found.is_none() {
            // The node may have just started.
            Box::pin(functions::caught_up(self.context)).await;
            found = find();
        }
        let definition = found.ok_or_else(|| Definitions::not_found(self.command.name, name))?;
        self.authorize(&definition, KeyAccess::READ).map(|()| definition)
    }

    fn batch(&self, requests: Vec<Request>) -> Batch {
        Batch::new(requests, self.wire, self.entry.session.borrow().level(), self.context.handles.clock.monotonic())
    }

    fn sources<'a>(&'a self, definition: &'a Definition) -> Result<Sources<'a>, ErrorText> {
        self.context.router.search_sources(definition, &self.batch(Vec::new()), order::options(self.entry, false))
    }

    /// A number that differs between nodes and calls.
    fn draw(&self) -> u64 {
        let handles = &self.context.handles;
        let node = xxhash_rust::xxh3::xxh3_64(handles.identity.node.as_str().as_bytes());
        remix(remix(node ^ handles.clock.unix_us()) ^ handles.services().next_ticket())
    }

    /// Returns the stores' replies. `args` start with the name of the index.
    async fn run(&self, verb: Verb, args: &[Bytes]) -> Result<(Arc<Definition>, Plan, Vec<search::Reply>), ErrorText> {
        for _ in 0..ATTEMPTS_MAX {
            let definition = self.find(&args[0]).await?;
            let all = self.context.handles.catalog().indexes();
            let is_current = || all.load().get(&args[0]).is_some_and(|it| it.revision == definition.revision);
            let plan = Plan::parse(&definition, verb, &args[1..])?;
            let replies = self.sources(&definition)?.run(verb, &args[1..], plan.uses_scores(), &is_current).await?;
            if let Some(replies) = replies {
                return Ok((definition, plan, replies));
            }
        }
        Err(UNSETTLED.into())
    }

    async fn query(&self, verb: Verb, args: &[Bytes]) -> Result<Value, ErrorText> {
        let (definition, plan, replies) = self.run(verb, args).await?;
        let handles = &self.context.handles;
        let wire = self.wire;
        let is_large = replies.iter().map(search::Reply::len).sum::<usize>() > INLINE_RESULTS_MAX;
        let clock = handles.clock;
        let bytes_max = search::result_bytes_max(handles.live.memory.spare_bytes());
        let merge = move || {
            let deadline = clock.unix_ms() + plan.timeout_ms;
            plan.merge(replies, wire, &Budget::new(&|| clock.unix_ms() >= deadline, bytes_max))
        };
        match if is_large { spawn_blocking(merge).await.map_err(|_| STOPPING)? } else { merge() }? {
            Merged::Reply(reply) => Ok(reply),
            Merged::Cursor(rows, options) => {
                Ok(search::page_reply(cursors::open(handles, definition.id(), rows, options, self.draw())?, wire))
            }
        }
    }

    async fn edit(&self, args: &[Bytes]) -> Result<(), ErrorText> {
        let edit = Edit::parse(self.command.name, args, self.draw())?;
        match (&edit, &args[1..]) {
            (Edit::Create(_), _) if self.entry.session.borrow().database() != 0 => {
                return Err("Cannot create index on db != 0".into());
            }
            (Edit::Drop(name), [option]) if option.eq_ignore_ascii_case(b"DD") => self.delete_documents(name).await?,
            // Some versions of redis-py send an empty argument in place of `DD`.
            (Edit::Drop(_), options) if options.iter().any(|it| !it.is_empty()) => {
                return Err("Unknown argument".into());
            }
            _ => {}
        }
        self.context.handles.edit_indexes(&edit, &|definition| self.authorize(definition, KeyAccess::READ)).await?;
        if let Edit::Create(_) = edit {
            // A store starts an index when it is first asked about it, or else at its next tick. `FT.INFO` would not
            // count the writes before that until the build has found them.
            let _ = self.describe(&args[0]).await;
        }
        Ok(())
    }

    async fn describe(&self, name: &[u8]) -> Result<Value, ErrorText> {
        let definition = self.find(name).await?;
        Ok(search::describe(&definition, &Box::pin(self.sources(&definition)?.status()).await?, self.wire))
    }

    /// Deletes as many keys as the index has now, or all that it has then.
    async fn delete_documents(&self, name: &Bytes) -> Result<(), ErrorText> {
        let definition = self.find(name).await?;
        self.authorize(&definition, KeyAccess::READ_WRITE)?;
        let query = ["*", "NOCONTENT", "LIMIT", "0", FOUND_KEYS_MAX].map(Bytes::from);
        let query = [std::slice::from_ref(name), &query].concat();
        let mut left = u64::MAX;
        while left > 0 {
            let (searched, _, replies) = self.run(Verb::Search, &query).await?;
            if searched.id() != definition.id() {
                return Err("ERR another index has taken the name".into());
            }
            let (total, keys) = search::keys_in(replies);
            left = left.min(total).saturating_sub(keys.len() as u64);
            for keys in keys.chunks(DELETED_KEYS_MAX) {
                let deletes = keys.iter().map(|key| Request::One(Op::new(key.clone(), OpKind::Delete))).collect();
                let replies = self.context.router.answer_client(self.batch(deletes), order::options(self.entry, false));
                ErrorText::check(&Box::pin(replies).await.map_err(|_| STOPPING)?)?;
            }
        }
        Ok(())
    }
}
