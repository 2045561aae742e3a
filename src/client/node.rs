//! The client's state for one node: its open connections and its dial backoff. The policy is in `pool`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::clock;
use super::link::{HANDSHAKE_TIMEOUT, Link};
use super::options::Options;
use super::pool::{self, Backoff, Choice};
use super::routes::Address;
use crate::base::mutex::lock;
use crate::net::client::ClientError;

/// How long an unreachable node is avoided. Routers use the same interval.
const AVOID_DURATION: Duration = Duration::from_millis(250);

/// The connection pool for one node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) address: Address,
    state: Mutex<State>,
    /// Allows one dial at a time.
    dialling: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    links: Vec<Arc<Link>>,
    backoff: Backoff,
    avoided_until: Option<Instant>,
    /// The error of the last dial, cleared by a successful one.
    failure: Option<Arc<ClientError>>,
}

impl Node {
    pub(super) fn new(address: Address) -> Self {
        Self { address, state: Mutex::default(), dialling: tokio::sync::Mutex::default() }
    }

    /// Avoids this node for `AVOID_DURATION`.
    pub(super) fn avoid(&self) {
        lock(&self.state).avoided_until = Some(clock::now() + AVOID_DURATION);
    }

    /// Returns true if the node failed recently, or is disconnected and in backoff.
    pub(super) fn is_avoided(&self) -> bool {
        let now = clock::now();
        let state = lock(&self.state);
        let has_link = state.links.iter().any(|link| link.is_open());
        state.avoided_until.is_some_and(|until| until > now) || !has_link && !state.backoff.is_over(now)
    }

    /// Returns true if a connection to the node is open.
    pub(super) fn is_linked(&self) -> bool {
        lock(&self.state).links.iter().any(|link| link.is_open())
    }

    /// Returns the error of the last dial, if it failed.
    pub(super) fn failure(&self) -> Option<Arc<ClientError>> {
        lock(&self.state).failure.clone()
    }

    /// Returns a connection for one request, dialling if necessary.
    ///
    /// # Errors
    /// Returns the dial error. The request was not sent.
    pub(super) async fn link(&self, options: &Options) -> Result<Arc<Link>, Arc<ClientError>> {
        match self.choose(options.connections_per_node) {
            (Choice::Use(_), Some(link)) => return Ok(link),
            // All connections are busy, so this request would wait anyway and can afford to dial.
            (Choice::UseAndDial(_), Some(link)) => match self.dialling.try_lock() {
                Ok(_dialling) if lock(&self.state).backoff.is_over(clock::now()) => {
                    return self.dial(options, HANDSHAKE_TIMEOUT).await;
                }
                _ => return Ok(link),
            },
            _ => {}
        }
        let _dialling = self.dialling.lock().await;
        // Another task may have dialled while this one waited for the lock.
        match self.choose(options.connections_per_node) {
            (_, Some(link)) => Ok(link),
            (_, None) => {
                self.may_dial()?;
                self.dial(options, HANDSHAKE_TIMEOUT).await
            }
        }
    }

    /// Drops closed connections, then returns the pool's choice and the chosen connection.
    fn choose(&self, links_max: usize) -> (Choice, Option<Arc<Link>>) {
        let mut state = lock(&self.state);
        state.links.retain(|link| link.is_open());
        let in_flight: Vec<usize> = state.links.iter().map(|link| link.in_flight()).collect();
        let choice = pool::choose(&in_flight, links_max);
        let link = match choice {
            Choice::Use(n) | Choice::UseAndDial(n) => state.links.get(n).cloned(),
            Choice::Dial => None,
        };
        (choice, link)
    }

    fn may_dial(&self) -> Result<(), Arc<ClientError>> {
        let state = lock(&self.state);
        match &state.failure {
            Some(failure) if !state.backoff.is_over(clock::now()) => Err(failure.clone()),
            _ => Ok(()),
        }
    }

    /// Closes each connection once its requests have ended.
    pub(super) fn disconnect(&self) {
        lock(&self.state).links.clear();
    }

    /// Adds a connection to the pool, or records the failure.
    pub(super) async fn dial(&self, options: &Options, handshake_max: Duration) -> Result<Arc<Link>, Arc<ClientError>> {
        let dialled = Link::dial(&self.address, options, handshake_max).await;
        let mut state = lock(&self.state);
        match dialled {
            Ok(link) => {
                let link = Arc::new(link);
                state.links.push(link.clone());
                state.backoff.succeeded();
                state.failure = None;
                state.avoided_until = None;
                Ok(link)
            }
            Err(error) => {
                let error = Arc::new(error);
                state.backoff.failed(clock::now(), rand::random());
                state.failure = Some(error.clone());
                match state.links.first() {
                    // The additional connection failed, so use an existing one.
                    Some(link) => Ok(link.clone()),
                    None => Err(error),
                }
            }
        }
    }
}
