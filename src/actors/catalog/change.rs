//! Carries out a change of the catalog: reads the latest version, decides the next one, and sends it to every member.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join};
use tokio::time::{Instant, timeout_at};

use super::members::{ask_all, persist, pull, stored_status};
use super::record::Record;
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::catalog::NoChange;
use crate::base::error::{ErrorText, Kind, OwnedError, RequestError};
use crate::base::feature::Feature;
use crate::cluster::view::{PeerIx, View};
use crate::protocol::catalog::{Catalog, Change, Request, Status};

/// How long a change may wait for concurrent ones.
const CONTENTION_MAX: Duration = Duration::from_secs(10);

const CONTENDED: RequestError<'_> =
    Kind::Timeout.not_applied("too many concurrent changes of users, functions or settings");
const NOT_JOINED: RequestError<'_> = Kind::NoQuorum.not_applied("the node has not joined a cluster");
const NO_MAJORITY: RequestError<'_> =
    Kind::NoQuorum.not_applied("users, functions and settings need a majority of the members");
const NOT_STORED: RequestError<'_> = Kind::NoQuorum.maybe_applied("too few members stored the users and functions");

type Edit<'a> = &'a dyn Fn(&Catalog) -> Result<Vec<Change>, ErrorText>;

impl Handles {
    /// Applies all the changes that `edit` returns for the latest catalog, or none. `edit` may run several times, and
    /// its last result counts. On success a majority has stored them, and every reachable member has applied them.
    pub(crate) fn change_catalog<'a>(
        &'a self,
        no_change: NoChange,
        edit: Edit<'a>,
    ) -> LocalBoxFuture<'a, Result<(), OwnedError>> {
        Box::pin(change(self, no_change, edit))
    }
}

async fn change(handles: &Handles, no_change: NoChange, edit: Edit<'_>) -> Result<(), OwnedError> {
    let deadline = handles.clock.monotonic() + CONTENTION_MAX;
    let _turn = timeout_at(deadline, handles.catalog().begin_change()).await.map_err(|_| CONTENDED)?;
    let view = handles.view.load_full();
    if let Err(error) = view.require(Feature::Catalog) {
        let message = format!("cannot change users or functions: {error}");
        return refuse(handles, NoChange::Succeeds, edit, Kind::Command("ERR").error(&message));
    }
    // The record alone is not enough: its replicas may have restarted without their data.
    let known = pull(handles, &reachable(&view)).await;
    if !is_majority(&view, known.len() + 1) {
        return refuse(handles, no_change, edit, NO_MAJORITY);
    }
    let Some(bootstrap) = handles.view.load().bootstrap() else { return refuse(handles, no_change, edit, NOT_JOINED) };
    let is_changed = decide(handles, no_change, edit, bootstrap, deadline).await?;
    // Even without a change, the request may repeat one that did not reach every member.
    let is_stored = spread(handles, &known).await;
    if is_stored || !is_changed && no_change == NoChange::Succeeds { Ok(()) } else { Err(NOT_STORED.into()) }
}

/// Stores the edited catalog in the record and installs it in memory. Returns false if the edit changes nothing.
async fn decide(
    handles: &Handles,
    no_change: NoChange,
    edit: Edit<'_>,
    bootstrap: u64,
    deadline: Instant,
) -> Result<bool, OwnedError> {
    while handles.clock.monotonic() < deadline {
        let record = match Record::read(handles).await {
            Ok(record) => record,
            Err(error) => {
                let RequestError { kind, message, .. } = error.get();
                let message = format!("cannot read the latest users and functions: {message}");
                return refuse(handles, no_change, edit, kind.not_applied(&message)).map(|()| false);
            }
        };

        let latest = record.newer.clone().unwrap_or_else(|| handles.catalog().load());
        let edited = apply(handles, &latest, edit, bootstrap);
        // An edit that changes nothing, or fails, still depends on the version that it has seen.
        let next = edited.clone().ok().flatten().or_else(|| record.newer.clone());
        let is_decided = match next {
            Some(next) => record.replace(handles, next).await?,
            None => true,
        };

        // An edit may succeed once the catalog's listeners have seen the newer version, which is now installed.
        if is_decided && (edited.is_ok() || record.newer.is_none()) {
            return edited.map(|next| next.is_some());
        }
    }
    Err(CONTENDED.into())
}

/// Returns the next version of `catalog`, or `None` if the edit changes nothing.
fn apply(
    handles: &Handles,
    catalog: &Catalog,
    edit: Edit<'_>,
    bootstrap: u64,
) -> Result<Option<Arc<Catalog>>, OwnedError> {
    let next = catalog.apply(edit(catalog)?, bootstrap, handles.clock.unix_ms());
    Ok(next.map_err(|error| ErrorText::from(format!("ERR {error}")))?.map(Arc::new))
}

/// Fails with `error` unless the edit may succeed on this node's catalog.
fn refuse(handles: &Handles, no_change: NoChange, edit: Edit<'_>, error: RequestError<'_>) -> Result<(), OwnedError> {
    let is_unchanged = apply(handles, &handles.catalog().load(), edit, 0)?.is_none();
    if is_unchanged && no_change == NoChange::Succeeds { Ok(()) } else { Err(error.into()) }
}

/// Sends this node's catalog to the members that are not `known` to have it. Returns true if a majority has stored it.
async fn spread(handles: &Handles, known: &[(PeerIx, Status)]) -> bool {
    let catalog = handles.catalog().load();
    let view = handles.view.load_full();
    if catalog.encoded().is_empty() {
        return true;
    }
    let bootstrap = view.bootstrap();
    let has_it = |status: &Status| status.is_stored && !catalog.version().supersedes(status.version, bootstrap);
    let (current, outdated): (Vec<_>, Vec<_>) =
        reachable(&view).into_iter().partition(|peer| known.iter().any(|(ix, status)| ix == peer && has_it(status)));
    let request = Request::Store(catalog.encoded().clone());
    let (answers, ()) = join(ask_all(handles, &outdated, &request), persist(handles)).await;
    let stored = answers.iter().filter(|(_, status)| has_it(status)).count();
    is_majority(&view, current.len() + stored + usize::from(has_it(&stored_status(handles))))
}

/// The other members that may answer.
fn reachable(view: &View) -> Vec<PeerIx> {
    view.others().map(|(peer, _)| peer).filter(|peer| view.may_answer(*peer)).collect()
}

fn is_majority(view: &View, members: usize) -> bool {
    2 * members > view.current_members().count()
}
