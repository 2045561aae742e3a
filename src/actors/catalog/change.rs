//! Carries out a change of the catalog: reads the latest version, decides the next one, and sends it to every member.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join};
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_128;

use super::members::{ask_all, own_status, persist, pull};
use super::{install, read_record, record_key};
use crate::actors::connection::handles::Handles;
use crate::actors::scheduler::records::Records;
use crate::base::error::{Applied, Kind, RequestError};
use crate::base::feature::Feature;
use crate::cluster::view::{PeerIx, View};
use crate::jobs::op::SystemOp;
use crate::protocol::catalog::{Catalog, Change, Request, Status};

/// How long a change may wait for concurrent ones.
const CONTENTION_MAX: Duration = Duration::from_secs(10);

const CONTENDED: RequestError<'_> = Kind::Timeout.not_applied("too many concurrent changes of users or functions");
const NOT_JOINED: RequestError<'_> = Kind::NoQuorum.not_applied("the node has not joined a cluster");
const NO_MAJORITY: RequestError<'_> = Kind::NoQuorum.not_applied("users and functions need a majority of the members");
const NOT_STORED: RequestError<'_> = Kind::NoQuorum.maybe_applied("too few members stored the users and functions");

type Edit<'a> = &'a dyn Fn(&Catalog) -> Result<Vec<Change>, Bytes>;

impl Handles {
    /// Applies all the changes that `edit` returns for the latest catalog, or none. `edit` may run several times, and
    /// its last result counts. On success a majority has stored them, and every reachable member has applied them.
    ///
    /// Without a majority `edit` sees this node's catalog, and succeeds if it changes nothing. Errors are reply lines.
    pub(crate) fn change_catalog<'a>(&'a self, edit: Edit<'a>) -> LocalBoxFuture<'a, Result<(), Bytes>> {
        Box::pin(change(self, edit))
    }
}

async fn change(handles: &Handles, edit: Edit<'_>) -> Result<(), Bytes> {
    let deadline = handles.clock.monotonic() + CONTENTION_MAX;
    let _turn = timeout_at(deadline, handles.catalog().begin_change()).await.map_err(|_| line(CONTENDED))?;
    let view = handles.view.load_full();
    if let Err(error) = view.require(Feature::Catalog) {
        return refuse(handles, edit, format!("ERR cannot change users or functions: {error}"));
    }
    // The record alone is not enough: its replicas may have restarted without their data.
    let known = pull(handles, &reachable(&view)).await;
    if !is_majority(&view, known.len() + 1) {
        return refuse(handles, edit, NO_MAJORITY);
    }
    let Some(bootstrap) = handles.view.load().bootstrap() else { return refuse(handles, edit, NOT_JOINED) };
    let is_changed = decide(handles, edit, bootstrap, deadline).await?;
    // Even without a change, the request may repeat one that did not reach every member.
    if spread(handles, &known).await || !is_changed { Ok(()) } else { Err(line(NOT_STORED)) }
}

/// Stores the edited catalog in the record and installs it in memory. Returns false if the edit changes nothing.
async fn decide(handles: &Handles, edit: Edit<'_>, bootstrap: u64, deadline: Instant) -> Result<bool, Bytes> {
    while handles.clock.monotonic() < deadline {
        let record = match read_record(handles).await {
            Ok(record) => record,
            Err(error) => {
                let error = error.to_string();
                let error = RequestError::parse(error.as_bytes()).with_outcome(Applied::No);
                return refuse(handles, edit, error).map(|()| false);
            }
        };
        let Some(next) = edited(handles, edit, bootstrap)? else { return Ok(false) };
        let swap = SystemOp::Swap { old: record.as_deref().map(xxh3_128), new: Some(next.encoded().clone()) };
        if Records(handles).execute(record_key(), &swap).await.map_err(line)?.changed {
            install(handles, next);
            return Ok(true);
        }
    }
    Err(line(CONTENDED))
}

/// Applies the edit to this node's catalog, without installing the result.
fn edited(handles: &Handles, edit: Edit<'_>, bootstrap: u64) -> Result<Option<Catalog>, Bytes> {
    let current = handles.catalog().load();
    current.apply(edit(&current)?, bootstrap, handles.clock.unix_ms()).map_err(|error| format!("ERR {error}").into())
}

/// Fails with `error` unless the edit changes nothing.
fn refuse(handles: &Handles, edit: Edit<'_>, error: impl Display) -> Result<(), Bytes> {
    edited(handles, edit, 0)?.map_or(Ok(()), |_| Err(line(error)))
}

/// Sends this node's catalog to the members that are not `known` to have it. Returns true if a majority has stored it.
async fn spread(handles: &Handles, known: &[(PeerIx, Status)]) -> bool {
    let (catalog, view) = (handles.catalog().load(), handles.view.load_full());
    let bootstrap = view.bootstrap();
    let has_it = |status: &Status| status.is_stored && !catalog.version().supersedes(status.version, bootstrap);
    let (current, outdated): (Vec<_>, Vec<_>) =
        reachable(&view).into_iter().partition(|peer| known.iter().any(|(ix, status)| ix == peer && has_it(status)));
    let request = Request::Store(catalog.encoded().clone());
    let outdated = if catalog.encoded().is_empty() { &[][..] } else { &outdated[..] };
    let (answers, ()) = join(ask_all(handles, outdated, &request), persist(handles)).await;
    let stored = answers.iter().filter(|(_, status)| has_it(status)).count();
    is_majority(&view, current.len() + stored + usize::from(has_it(&own_status(handles, false))))
}

/// The other members that may answer.
fn reachable(view: &View) -> Vec<PeerIx> {
    view.others().map(|(peer, _)| peer).filter(|peer| view.may_answer(*peer)).collect()
}

fn is_majority(view: &View, members: usize) -> bool {
    2 * members > view.current_members().count()
}

fn line(error: impl Display) -> Bytes {
    error.to_string().into()
}
