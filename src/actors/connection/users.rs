//! Keeps the node's run-time users equal to the catalog, and closes the connections that lose access.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use actix::prelude::*;
use tokio::task::AbortHandle;

use super::handles::Handles;
use super::{ConnectionState, Connections};
use crate::base::counters::Counter;
use crate::base::user::User;
use crate::commands::rules;
use crate::protocol::catalog::Section;

#[derive(Message)]
#[rtype(result = "()")]
struct UsersChanged;

impl Handler<UsersChanged> for Connections {
    type Result = ();

    fn handle(&mut self, _: UsersChanged, _: &mut Self::Context) {
        for entry in self.context.clients.borrow().values() {
            if !entry.is_changing_users.get() && has_lost_access(entry) {
                self.context.count(Counter::ConnectionsKilled);
                entry.task.borrow().iter().for_each(AbortHandle::abort);
            }
        }
    }
}

/// Returns true if the connection's run-time user was deleted, or may no longer receive what the connection listens to.
pub(super) fn has_lost_access(entry: &ConnectionState) -> bool {
    let session = entry.session.borrow();
    let Some(user) = session.login().user() else { return false };
    user.rules().is_some_and(|rules| {
        user.is_revoked()
            || !entry.is_sentinel && !entry.subscriber.is_allowed_by(&rules)
            || session.is_monitor && rules::refusal(&rules, &["monitor".into()]).is_some()
    })
}

impl Handles {
    /// Loads the run-time users, and follows their changes from now on.
    pub(crate) fn follow_users(&self) {
        let (users, connections) = (self.census.users.clone(), Arc::downgrade(&self.connections));
        self.identity.guard.iter().for_each(|authenticator| authenticator.attach(users.clone()));
        let revision = AtomicU64::new(u64::MAX);
        self.catalog().on_change(Box::new(move |catalog| {
            if revision.swap(catalog.revision(Section::Users), Ordering::Relaxed) == catalog.revision(Section::Users) {
                return;
            }
            for user in users.update(&mut catalog.iter(Section::Users)) {
                tracing::warn!(?user, "the stored rules of a user are unreadable, so it has no access");
            }
            if let Some(connections) = connections.upgrade() {
                connections.get().into_iter().flatten().for_each(|actor| actor.do_send(UsersChanged));
            }
        }));
    }

    /// Finds the user whom a client certificate logs in. Certificates ignore case, so a name that several run-time
    /// users share logs in none.
    pub(crate) fn user_of_certificate(&self, names_user: &dyn Fn(&User) -> bool) -> Option<Arc<User>> {
        let mut runtime_users = self.census.users.all();
        let file_user = self.identity.client_authenticator()?.users().into_iter().find(|user| names_user(user));
        file_user.or_else(|| {
            runtime_users.retain(|user| names_user(user));
            let user = runtime_users.pop().filter(|_| runtime_users.is_empty())?;
            user.rules().is_some_and(|rules| rules.is_enabled()).then_some(user)
        })
    }
}
