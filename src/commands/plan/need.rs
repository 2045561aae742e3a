//! Decides what one request needs in order to be isolated.

use bytes::Bytes;

use crate::base::limits::{ATOMIC_BATCH_BYTES_MAX, BATCH_OPS_MAX};
use crate::base::op::OpKind;
use crate::commands::eval::{is_keyless, is_script};
use crate::commands::generic;
use crate::commands::request::{Gather, Request};
use crate::protocol::keyspace::{Keyspaces, Scope};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// One store executes it.
    Store,
    /// A script that starts on one store, but may turn out to need any key.
    Script,
    Locks,
    /// It belongs to a strong keyspace, which has no locks.
    Group,
}

pub(super) fn need(keyspaces: &Keyspaces, has_one_store: bool, request: &Request) -> Need {
    let is_strong = |key: &Bytes| keyspaces.group_of(key).is_some();
    let fits_store = || has_one_store || request.partition().is_some();

    let fits = match request {
        Request::One(op) if !keyspaces.is_empty() && generic::stored_keys(op).any(|key| is_strong(&key)) => {
            return Need::Group;
        }
        Request::One(op) if !matches!(op.act, OpKind::Command { .. }) => true,
        Request::One(op) if is_script(op) => {
            return if has_one_store || !is_keyless(op) && fits_store() { Need::Script } else { Need::Locks };
        }
        Request::One(op) => fits_store() && generic::pattern_prefixes(op).is_empty(),
        // `MSET`, `MGET`, `DEL` and the like.
        Request::Many(gather, ops) if !keyspaces.is_empty() && ops.iter().any(|op| is_strong(&op.key)) => {
            let is_split = *gather != Gather::SetAllIfAbsent && !ops.iter().all(|op| is_strong(&op.key));
            return if is_split { Need::Locks } else { Need::Group };
        }
        Request::Many(_, ops) => {
            let bytes = || ops.iter().map(|op| op.value.len()).sum::<usize>();
            ops.len() <= BATCH_OPS_MAX && fits_store() && (ops.len() == 1 || bytes() <= ATOMIC_BATCH_BYTES_MAX)
        }
        Request::Several(command) if command.keys().into_iter().any(is_strong) => return Need::Group,
        Request::Several(_) => fits_store(),
        Request::Cluster(_) => false,
    };
    if fits { Need::Store } else { Need::Locks }
}

/// Returns the scope of all requests, if they share one.
pub(crate) fn shared_scope(keyspaces: &Keyspaces, requests: &[Request]) -> Option<Scope> {
    let mut scopes = requests.iter().map(|request| keyspaces.request_scope(request));
    scopes.next()?.filter(|first| scopes.all(|scope| scope == Some(*first)))
}
