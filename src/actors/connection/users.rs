//! Keeps the node's run-time users equal to the catalog, and closes the connections that lose access.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::timeout;

use super::handles::Handles;
use super::{ConnectionState, Connections};
use crate::actors::runtime::auth::{Authenticator, LoginError};
use crate::actors::runtime::visit::Visit;
use crate::actors::runtime::wait::wait_until;
use crate::base::counters::Counter;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::user::User;
use crate::commands::rules;
use crate::net::Stream;
use crate::net::tls::{USER, is_for};
use crate::protocol::catalog::Section;

/// How long a starting node looks for another member before it trusts the users in its data directory.
const SEARCH_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns true if the connection's run-time user was deleted, or may no longer receive what the connection listens to.
pub(super) fn has_lost_access(entry: &ConnectionState) -> bool {
    let session = entry.session.borrow();
    let Some(user) = session.login().user() else { return false };
    user.rules().is_some_and(|rules| {
        user.is_revoked()
            || !entry.is_sentinel() && !entry.subscriber.is_allowed_by(&rules)
            || session.is_monitor && rules::refusal(&rules, &["monitor".into()]).is_some()
    })
}

impl Handles {
    /// Loads the run-time users, and follows their changes from now on.
    pub(crate) fn follow_users(&self) {
        let users = self.services().users.clone();
        let connections = Arc::downgrade(&self.connections);
        if let Some(authenticator) = &self.identity.guard {
            authenticator.attach(users.clone());
        }
        self.catalog().search_time(&self.clock);
        let revision = AtomicU64::new(u64::MAX);
        self.catalog().on_change(Box::new(move |catalog| {
            if revision.swap(catalog.revision(Section::Users), Ordering::Relaxed) == catalog.revision(Section::Users) {
                return;
            }
            for user in users.update(&mut catalog.iter(Section::Users)) {
                tracing::warn!(?user, "the stored rules of a user are unreadable, so it has no access");
            }
            if let Some(connections) = connections.upgrade() {
                for actor in connections.get().into_iter().flatten() {
                    actor.do_send(Visit::new(close_revoked));
                }
            }
        }));
    }

    /// Returns false while a member that may be reachable could know of a change of the run-time users.
    pub(crate) fn are_users_current(&self) -> bool {
        let catalog = self.catalog();
        let view = self.view.load();
        catalog.note_freezes(&self.clock);
        let has_searched = !view.is_replicated() || catalog.search_time(&self.clock) > self.clock.allow(SEARCH_MAX, 12);
        catalog.uncompared(&view).is_empty() && (catalog.has_compared() || has_searched)
    }

    async fn await_current_users(&self) {
        let limit = self.clock.allow(SEARCH_MAX + REQUEST_TIMEOUT, 4);
        let _ = timeout(limit, wait_until(POLL_INTERVAL, &|| self.are_users_current())).await;
    }

    /// Like [`Authenticator::log_in`], but does not admit a run-time user by an outdated catalog.
    pub(crate) async fn log_in(
        &self,
        authenticator: &Arc<Authenticator>,
        from: Option<IpAddr>,
        (name, password): (&[u8], &[u8]),
    ) -> Result<Arc<User>, LoginError> {
        if !self.are_users_current() && authenticator.users().iter().all(|user| user.name().as_bytes() != name) {
            Box::pin(self.await_current_users()).await;
        }
        authenticator.log_in(&self.clock, from, (name, password)).await
    }

    /// Finds the user whom a client certificate logs in.
    pub(crate) async fn user_of_certificate(&self, stream: &Stream) -> Option<Arc<User>> {
        let find = || {
            let certificate = stream.peer_certificate()?;
            self.find_user(&|user| is_for(&certificate, &format!("{}.{USER}", user.name())))
        };
        let user = find()?;
        if user.rules().is_none() {
            return Some(user);
        }
        Box::pin(self.await_current_users()).await;
        find()
    }

    /// Certificates ignore case, so a name that several run-time users share logs in none.
    fn find_user(&self, names_user: &dyn Fn(&User) -> bool) -> Option<Arc<User>> {
        let mut runtime_users = self.services().users.all();
        let file_user = self.identity.client_authenticator()?.users().into_iter().find(|user| names_user(user));
        file_user.or_else(|| {
            runtime_users.retain(|user| names_user(user));
            let [user] = <[_; 1]>::try_from(runtime_users).ok()?;
            user.rules().is_some_and(|rules| rules.is_enabled()).then_some(user)
        })
    }
}

fn close_revoked(Connections { context }: &mut Connections) {
    for entry in context.clients.borrow().values() {
        if !entry.is_changing_users.get() && has_lost_access(entry) {
            context.count(Counter::ConnectionsKilled);
            if let Some(task) = &*entry.task.borrow() {
                task.abort();
            }
        }
    }
}
