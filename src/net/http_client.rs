//! A pooled HTTP/1.1 client that connects only to permitted addresses. It uses no proxy and follows no redirects.

use std::cell::RefCell;
use std::error::Error;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::body::{Body, Incoming};
use hyper::http::{Extensions, response};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::{HttpConnector, HttpInfo};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::TokioTimer;
use lru::LruCache;
use rustls::RootCertStore;
use tokio::sync::{OnceCell, Semaphore};

use super::public_tls::system_roots;
use crate::config::address_policy::AddressPolicy;

/// Divided among a host's addresses, so that an unreachable one leaves time for the others.
const CONNECT_MAX: Duration = Duration::from_secs(10);
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Limits on reading response bodies. Past any of them, the connection is closed instead of reused.
const DRAIN_BYTES_MAX: usize = 64 * 1024;
const DRAIN_TIME_MAX: Duration = Duration::from_secs(1);
const DRAINS_MAX: usize = 256;
/// Connections that are remembered as having carried a response.
const USED_MAX: NonZeroUsize = NonZeroUsize::new(8_192).expect("not zero");

pub(crate) type HttpError = Box<dyn Error + Send + Sync>;

pub(crate) struct HttpClient {
    policy: Arc<AddressPolicy>,
    http: OnceCell<Clients>,
    https: OnceCell<Clients>,
    /// Identifies reused connections, which hyper does not report.
    used: RefCell<LruCache<[SocketAddr; 2], ()>>,
    drains: Arc<Semaphore>,
    tasks: Tasks,
    /// While more connections than this are open, new ones are closed after one request. hyper's own limit is per host.
    pooled_max: usize,
}

/// Runs and counts hyper's background tasks, of which each open connection has at least one.
#[derive(Clone, Default)]
struct Tasks(Arc<AtomicUsize>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, task: F) {
        let count = self.0.clone();
        count.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(async move {
            task.await;
            count.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

struct Clients {
    pooled: Client<HttpsConnector<HttpConnector<Resolver>>, Full<Bytes>>,
    unpooled: Client<HttpsConnector<HttpConnector<Resolver>>, Full<Bytes>>,
}

impl HttpClient {
    pub(crate) fn new(policy: AddressPolicy, pooled_max: usize) -> Self {
        // `LruCache::new` would allocate the whole table, even on a node without routes.
        let mut used = LruCache::unbounded();
        used.resize(USED_MAX);
        let policy = Arc::new(policy);
        let drains = Arc::new(Semaphore::new(DRAINS_MAX.min(pooled_max)));
        Self {
            policy,
            http: OnceCell::new(),
            https: OnceCell::new(),
            used: RefCell::new(used),
            drains,
            tasks: Tasks::default(),
            pooled_max,
        }
    }

    /// Returns as soon as the head of the response arrives. The caller sets the deadline.
    ///
    /// A server may close an idle connection at any time, so a request that fails on a reused connection is sent once
    /// more on a new one.
    pub(crate) async fn send(&self, request: Request<Full<Bytes>>) -> Result<response::Parts, HttpError> {
        // IP addresses do not pass through the resolver.
        self.policy.check_host(request.uri().host().unwrap_or_default())?;
        let clients = if request.uri().scheme_str() == Some("https") {
            self.https.get_or_try_init(async || self.clients(tokio::task::spawn_blocking(system_roots).await??)).await?
        } else {
            self.http.get_or_try_init(async || self.clients(RootCertStore::empty())).await?
        };
        let is_pool_full = self.tasks.0.load(Ordering::Relaxed) > self.pooled_max;
        let client = if is_pool_full { &clients.unpooled } else { &clients.pooled };
        let response = match client.request(request.clone()).await {
            Err(error) if self.was_reused(&error) => clients.unpooled.request(request).await?,
            result => result?,
        };
        let (head, body) = response.into_parts();
        if let Some(connection) = endpoints(&head.extensions) {
            self.used.borrow_mut().put(connection, ());
        }
        self.drain(body);
        Ok(head)
    }

    fn clients(&self, roots: RootCertStore) -> Result<Clients, HttpError> {
        let tls = super::public_tls::builder(roots)?.with_no_client_auth();
        let mut tcp = HttpConnector::new_with_resolver(Resolver(self.policy.clone()));
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_MAX));
        let connector = HttpsConnector::from((tcp, tls));
        let mut builder = Client::builder(self.tasks.clone());
        let pooled = builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_MAX).build(connector.clone());
        Ok(Clients { pooled, unpooled: builder.pool_max_idle_per_host(0).build(connector) })
    }

    fn was_reused(&self, error: &legacy::Error) -> bool {
        let Some(connected) = error.connect_info() else { return false };
        let mut extensions = Extensions::new();
        connected.get_extras(&mut extensions);
        endpoints(&extensions).is_some_and(|connection| self.used.borrow_mut().pop(&connection).is_some())
    }

    /// Discards a body in the background, so that its connection returns to the pool.
    fn drain(&self, body: Incoming) {
        if !body.is_end_stream()
            && let Ok(permit) = self.drains.clone().try_acquire_owned()
        {
            tokio::spawn(tokio::time::timeout(DRAIN_TIME_MAX, async move {
                let mut body = Limited::new(body, DRAIN_BYTES_MAX);
                while let Some(Ok(_)) = body.frame().await {}
                drop(permit);
            }));
        }
    }
}

fn endpoints(extensions: &Extensions) -> Option<[SocketAddr; 2]> {
    extensions.get::<HttpInfo>().map(|info| [info.local_addr(), info.remote_addr()])
}

/// Resolves a name to its permitted addresses. The connector uses exactly these, so DNS rebinding has no effect.
#[derive(Clone)]
struct Resolver(Arc<AddressPolicy>);

impl tower_service::Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = HttpError;
    type Future = BoxFuture<'static, Result<Self::Response, HttpError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), HttpError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let policy = self.0.clone();
        Box::pin(async move {
            let mut permitted = Vec::new();
            let mut refusal = None;
            for address in tokio::net::lookup_host((name.as_str(), 0)).await? {
                match policy.check(name.as_str(), address.ip()) {
                    Ok(()) => permitted.push(address),
                    Err(refused) => refusal = Some(refused),
                }
            }
            match refusal {
                Some(refused) if permitted.is_empty() => Err(refused.into()),
                _ => Ok(permitted.into_iter()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::address_policy::Refused;
    use tower_service::Service;

    #[tokio::test]
    async fn the_resolver_returns_only_permitted_addresses() {
        let resolve = |listens_on_loopback| {
            let policy = AddressPolicy { allowed: Vec::new(), listens_on_loopback };
            Resolver(Arc::new(policy)).call("localhost".parse().unwrap())
        };
        assert!(resolve(true).await.unwrap().next().unwrap().ip().is_loopback());
        assert_eq!(resolve(false).await.unwrap_err().downcast_ref(), Some(&Refused::Loopback));
    }
}
