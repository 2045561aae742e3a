//! Interprets the steps of `commands::steps` across stores. The router has the value between two steps, in place of a
//! store's register.
//!
//! `Load` reads a value into the register, `Fold` combines another with it for `BITOP`, and `Unload` stores the result.

use bytes::Bytes;

use super::executor::{Executor, Source};
use crate::actors::router::ops::Ops;
use crate::actors::router::{direct, transport};
use crate::base::counters::Counter;
use crate::base::error::{Kind, RequestError};
use crate::base::feature::Feature;
use crate::base::full_value::{COLLECTION_PREFIX, FullValue};
use crate::base::hlc::Version;
use crate::base::limits::{HUGE_VALUE_BYTES, LARGE_VALUE_BYTES};
use crate::base::memory::{ROUTED_COPIES, check_copies};
use crate::base::op::{Expiry, Op, OpKind, RenameStep, SetReply, When};
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink};
use crate::commands::request::MultiKeyCommand;
use crate::commands::steps::{self, BITOP_TOO_LARGE, bulk, failed, partial_error, partial_failure};
use crate::commands::{ErrorText, local_copy, restore};
use crate::protocol::history::UNSIGNED;
use crate::protocol::keyspace::IMMUTABLE;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::combine;

/// Maximum attempts to rename a key that is being modified concurrently.
const RENAMES_MAX: usize = 8;
const STILL_CHANGING: RequestError<'_> =
    Kind::NoQuorum.maybe_applied("the key kept changing during the rename and exists under both names");
const CONCURRENT_SET: RequestError<'_> =
    Kind::NoQuorum.maybe_applied("another client set some of the keys meanwhile, the others are set");

/// Executes `MSETNX`: checks that all keys are absent, then sets them.
pub(super) async fn set_all(executor: &mut Executor<'_>, sets: Vec<Op>, out: &mut ReplyBuf) -> Result<(), ErrorText> {
    let count = sets.len();
    let must_exist = false;
    let are_absent = executor.check_keys(&sets, must_exist).await?;
    let done = executor.send(if are_absent { sets } else { Vec::new() }).await;

    let stored = (0..done.replies()).filter(|index| done.kind(*index) == Some(ReplyKind::Int(1))).count();
    match failed(&done, 0..done.replies()) {
        Some(index) if stored > 0 => partial_failure(&done, index, out),
        Some(index) => out.append(&done, index..index + 1),
        None if stored > 0 && stored < count => out.reply(ReplyRef::Error(CONCURRENT_SET.into())),
        None => out.reply(ReplyRef::Int(i64::from(stored == count))),
    }
    Ok(())
}

/// Executes `COPY`, `RENAME` or `BITOP`.
pub(super) async fn run(
    executor: &mut Executor<'_>,
    command: &MultiKeyCommand,
    out: &mut ReplyBuf,
) -> Result<(), ErrorText> {
    let router = executor.router;
    let steps = steps::steps(command);
    let lengths = steps::bitop_lengths(command, router.value_bytes_max.get());
    if steps::exceeds_bitop_limit(&executor.send(lengths).await) {
        return Err(BITOP_TOO_LARGE.into());
    }

    let started = router.clock.monotonic();
    if let MultiKeyCommand::Copy { from, to, .. } | MultiKeyCommand::Rename { from, to, .. } = command
        && let Some(version) = local_source(executor, from, to).await?
    {
        return copy_locally(executor, command, version, out).await;
    }

    // Each step gets an integer reply, from which `steps::reply` builds that of the command.
    let mut replies = ReplyBuf::new(out.wire());
    let mut loaded: Option<Fetched> = None;
    let mut folded: Option<Vec<u8>> = None;
    let mut when = When::Always;
    for (index, Op { key, act, .. }) in steps.iter().enumerate() {
        let result = match (*act, &loaded) {
            (OpKind::Load { .. } | OpKind::Renaming(RenameStep::Load { .. }), _) => {
                // `skip` counts the later steps. Renaming a key to itself has none, and moves nothing.
                let moves = matches!(act, OpKind::Renaming(RenameStep::Load { skip: 1.. }));
                loaded = fetch(executor, key, moves).await?;
                loaded.is_some().into()
            }
            // The write that follows checks this, so that no other write can come between them.
            (OpKind::Absent { .. }, _) => {
                when = When::Absent;
                continue;
            }
            (OpKind::Unload { .. }, Some(value)) => put(executor, key, value, when, SetReply::Copied).await?.into(),
            (OpKind::Renaming(RenameStep::Unload { .. }), Some(value)) => {
                put(executor, key, value, when, SetReply::Moved).await?.into()
            }
            (OpKind::Renaming(RenameStep::Delete), Some(value)) => {
                let target = &steps[index - 1].key;
                delete_source(executor, key, target, value.clone()).await?;
                1
            }
            // Only two values are in memory at a time.
            (OpKind::Fold(how), _) => {
                let value = bulk(&executor.try_send(vec![Op::new(key.clone(), OpKind::Get)]).await?, 0);
                check_copies(ROUTED_COPIES, value.as_ref().map_or(0, Bytes::len), router.spare_bytes())?;
                let combined = combine(how, folded.take(), &value.unwrap_or_default());
                let is_large = combined.len() >= LARGE_VALUE_BYTES;
                folded = Some(combined);
                if is_large {
                    router.clock.note_progress(started);
                    tokio::task::yield_now().await;
                }
                1
            }
            // Nothing was loaded, so this stores the result of `BITOP`.
            (OpKind::Unload { .. }, None) => {
                let value = Bytes::from(folded.take().unwrap_or_default());
                let set = OpKind::Set { expiry: Expiry::Clear, when, answer: SetReply::Done, flags: 0 };
                let len = value.len() as i64;
                let act = if value.is_empty() { OpKind::Delete } else { set };
                executor.try_send(vec![Op { key: key.clone(), act, value }]).await?;
                len
            }
            _ => unreachable!("no command has this step"),
        };

        // A step that finds nothing to do skips the others.
        if result == 0 {
            break;
        }
        // A preceding `Absent` step has no reply yet, and gets the same one.
        for _ in replies.replies()..=index {
            replies.reply(ReplyRef::Int(result));
        }
    }

    for _ in replies.replies()..steps.len() {
        replies.reply(ReplyRef::Int(0));
    }
    steps::reply(&replies, 0..steps.len(), command, out);
    Ok(())
}

/// The version of a huge source that the target's store has too. Fails if the value must be sent, and is too large.
async fn local_source(executor: &mut Executor<'_>, from: &Bytes, to: &Bytes) -> Result<Option<Version>, ErrorText> {
    let Some(draft) = &mut executor.draft else { return Ok(None) };
    let Some(Source { bytes: bytes @ HUGE_VALUE_BYTES.., version }) = draft.describe(from).await else {
        return Ok(None);
    };

    let router = executor.router;
    let view = router.view.load_full();
    if let Some(version) = version
        && view.supports(Feature::LargeValues)
        && [from, to].into_iter().all(|key| view.keyspaces.of(key).is_none())
    {
        // This check is made only to lock the target.
        let is_locked = executor.check_keys(&[Op::new(to.clone(), OpKind::Exists)], true).await.is_ok();
        if is_locked {
            let probe = local_copy::probe(to.clone(), from, version);
            let reply = direct::send_all(router, vec![probe], executor.options).await;
            if reply.kind(0) == Some(ReplyKind::Int(1)) {
                return Ok(Some(version));
            }
        }
    }

    check_copies(ROUTED_COPIES, bytes, router.spare_bytes())?;
    Ok(None)
}

/// Executes `COPY` or `RENAME` of the value that [`local_source`] has found.
async fn copy_locally(
    executor: &mut Executor<'_>,
    command: &MultiKeyCommand,
    version: Version,
    out: &mut ReplyBuf,
) -> Result<(), ErrorText> {
    let (from, to, replaces, answer) = match command {
        MultiKeyCommand::Copy { from, to, replace } => (from, to, *replace, SetReply::Copied),
        MultiKeyCommand::Rename { from, to, if_absent } => (from, to, !if_absent, SetReply::Moved),
        MultiKeyCommand::BitOp { .. } | MultiKeyCommand::Lcs { .. } => unreachable!("these have no single source"),
    };

    let is_rename = answer == SetReply::Moved;
    let when = if replaces { When::Always } else { When::Absent };
    let copy = local_copy::copy(to.clone(), from, version, when, answer);
    let is_stored = executor.try_send(vec![copy]).await?.kind(0) == Some(ReplyKind::Int(1));
    if is_stored && is_rename {
        executor.try_send(vec![Op::new(from.clone(), OpKind::Renaming(RenameStep::Depart))]).await?;
    }

    out.reply(if replaces && is_rename { ReplyRef::Ok } else { ReplyRef::Int(is_stored.into()) });
    Ok(())
}

/// A string, or the Trellis payload of a collection.
#[derive(Clone)]
struct Fetched {
    whole: FullValue,
    is_collection: bool,
}

/// Reads a value with its metadata. If it `moves`, this fails for a key that cannot be deleted, before it is copied.
async fn fetch(executor: &mut Executor<'_>, key: &Bytes, moves: bool) -> Result<Option<Fetched>, ErrorText> {
    let keyspaces = executor.router.view.load().keyspaces.clone();
    if moves && keyspaces.of(key).is_some_and(|rule| !rule.signers.is_empty()) {
        return Err(UNSIGNED.into());
    }

    let Some(bytes) = bulk(&executor.try_send(vec![Op::new(key.clone(), OpKind::Whole)]).await?, 0) else {
        return Ok(None);
    };
    if moves && keyspaces.immutable(key).is_some() {
        executor.router.count(Counter::ImmutableRefused, 1);
        return Err(IMMUTABLE.into());
    }

    let collection = bytes.strip_prefix(COLLECTION_PREFIX);
    let whole = FullValue::from_bytes(&bytes.slice_ref(collection.unwrap_or(&bytes)));
    Ok(whole.map(|whole| Fetched { whole, is_collection: collection.is_some() }))
}

/// Writes a value with its metadata. Returns true if it was stored.
async fn put(
    executor: &mut Executor<'_>,
    key: &Bytes,
    value: &Fetched,
    when: When,
    answer: SetReply,
) -> Result<bool, ErrorText> {
    let router = executor.router;
    let whole = &value.whole;
    let expiry =
        router.clock.wall_offset().stored_expiry(whole.deadline, router.view.load().supports(Feature::WallTime));

    let op = if value.is_collection {
        restore::op(key.clone(), (expiry, when, answer), &whole.value)
    } else {
        let act = OpKind::Set { expiry, when, answer, flags: whole.flags };
        Op { key: key.clone(), act, value: whole.value.clone() }
    };
    Ok(executor.try_send(vec![op]).await?.kind(0) == Some(ReplyKind::Int(1)))
}

/// Deletes the source of a rename. Outside a transaction, it first copies the source again if that has changed, so the
/// value always exists under at least one key.
async fn delete_source(
    executor: &mut Executor<'_>,
    from: &Bytes,
    to: &Bytes,
    mut copied: Fetched,
) -> Result<(), ErrorText> {
    let delete = Op::new(from.clone(), OpKind::Renaming(RenameStep::Depart));
    if executor.draft.is_some() {
        executor.try_send(vec![delete]).await?;
        return Ok(());
    }

    let partial = |error: ErrorText| partial_error(RequestError::parse(&error.0).kind);
    for _ in 0..RENAMES_MAX {
        let ops = vec![Op::new(from.clone(), OpKind::Unchanged { since: copied.whole.seen }), delete.clone()];
        let replies = transport::send(executor.router, &Ops::atomic(ops), executor.options).await;
        ErrorText::check(&replies).map_err(partial)?;
        let has_changed = replies.kind(0) == Some(ReplyKind::Int(0));
        if !has_changed {
            return Ok(());
        }

        let Some(newer) = fetch(executor, from, false).await.map_err(partial)? else { return Ok(()) };
        put(executor, to, &newer, When::Always, SetReply::Moved).await.map_err(partial)?;
        copied = newer;
    }
    Err(STILL_CHANGING.to_string().into())
}
