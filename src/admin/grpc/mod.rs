//! The gRPC endpoint: accepts HTTP/2 connections, and applies authentication and limits before a call is decoded.

mod framing;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod health;
mod messages;
mod service;

/// The messages of `proto/trellis.proto`. `proto/generate` updates them.
#[allow(unreachable_pub, clippy::all)]
mod proto {
    include!("../../../proto/trellis.v1.rs");
}

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_web::body::MessageBody;
use actix_web::error::PayloadError;
use actix_web::http::header::HeaderValue;
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::health::Health;
use self::service::Service;
use super::body::BodyBudget;
use super::response_body::ResponseBody;
use super::{keys, login};
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::Error;
use crate::actors::control::jobs::BODY_BYTES_MAX;
use crate::actors::runtime::freeze_guard::FreezeGuard;
use crate::actors::runtime::task::spawn;
use crate::base::counters::Counter;
use crate::base::error::{Applied, FROZEN};
use crate::base::limits::{CLIENT_REQUEST_TIMEOUT, CLIENT_STALL_TIMEOUT, KEY_BYTES_MAX};
use crate::base::user::User;
use crate::net::probe::Probe;
use crate::net::{Listener, Stream};

/// Concurrent calls per connection. It exceeds `WATCHES_MAX`, so that watches cannot block other calls.
const CALLS_MAX: u32 = 256;

/// How often the accept loop checks whether the node is stopping, and its pause after an error.
const ACCEPT_TICK: Duration = Duration::from_millis(100);

/// Serves gRPC on a new thread, which runs until the process exits.
#[doc(hidden)]
pub fn serve_grpc(listener: Listener, handles: Handles) -> io::Result<()> {
    std::thread::Builder::new().name("grpc".into()).spawn(move || {
        let handles = Arc::new(handles);
        let health = Health::new(handles.clone());
        let server =
            Rc::new(Server { handles, health, budget: BodyBudget::default(), stopping: CancellationToken::new() });
        actix_web::rt::System::new().block_on(async {
            tokio::join!(server.clone().accept(listener), server.health.run());
            // Open connections finish their calls while the node stops.
            std::future::pending::<()>().await;
        });
    })?;
    Ok(())
}

#[derive(Clone)]
struct LocalExecutor;

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, future: F) {
        spawn(future);
    }
}

struct Server {
    handles: Arc<Handles>,
    health: Health,
    budget: BodyBudget,
    stopping: CancellationToken,
}

/// The remote end of a connection.
struct Client {
    address: Option<SocketAddr>,
    /// The user named by the client's certificate.
    certified: Option<Arc<User>>,
    has_authenticated: Cell<bool>,
    freeze: FreezeGuard,
    /// Cancelled when a freeze has ended a call.
    must_close: CancellationToken,
}

impl Server {
    async fn accept(self: Rc<Self>, listener: Listener) {
        while !self.handles.services().drain.has_begun() {
            match timeout(ACCEPT_TICK, listener.accept()).await {
                Ok(Ok(stream)) => drop(spawn(self.clone().serve(stream))),
                Ok(Err(error)) => {
                    tracing::debug!(%error, "cannot accept a gRPC connection");
                    sleep(ACCEPT_TICK).await;
                }
                Err(_) => {}
            }
        }
        self.stopping.cancel();
    }

    async fn serve(self: Rc<Self>, mut stream: Stream) {
        let Some(_permit) = self.handles.census.clone().admit_client() else {
            return self.handles.note(Counter::ConnectionsRefused);
        };

        let freeze = FreezeGuard::new(&self.handles.clock, Probe::of(&stream));
        if let Some(tls) = &self.handles.identity.tls {
            let Ok(secured) = tls.accept_http2(stream).await else { return self.handles.note(Counter::TlsRefused) };
            stream = secured;
        }

        let certified = self.handles.user_of_certificate(&stream).await;
        let client = Rc::new(Client {
            address: stream.peer_address(),
            certified,
            has_authenticated: Cell::new(false),
            freeze,
            must_close: CancellationToken::new(),
        });

        let service = service_fn(|request| {
            let server = self.clone();
            let client = client.clone();
            async move {
                let handles = &server.handles;
                let call = pin!(server.call(&client, request));
                let response = client.freeze.run(&handles.clock, &handles.view, call).await.unwrap_or_else(|| {
                    client.must_close.cancel();
                    Err(Error::from(FROZEN.with_outcome(Applied::Unknown)).into())
                });
                let response = response.unwrap_or_else(Status::into_http);
                Ok::<_, Infallible>(response.map(|body| counted(server.handles.clone(), body)))
            }
        });

        let mut builder = http2::Builder::new(LocalExecutor);
        builder.timer(TokioTimer::new()).keep_alive_interval(CLIENT_STALL_TIMEOUT).max_concurrent_streams(CALLS_MAX);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));

        let must_close = async {
            let _ = timeout(CLIENT_REQUEST_TIMEOUT, self.stopping.cancelled()).await;
            if client.has_authenticated.get() {
                self.stopping.cancelled().await;
            }
        };
        tokio::select! {
            biased;
            _ = &mut connection => return,
            () = client.must_close.cancelled() => connection.as_mut().graceful_shutdown(),
            () = must_close => connection.as_mut().graceful_shutdown(),
        }
        let _ = timeout(CLIENT_REQUEST_TIMEOUT, connection).await;
    }

    async fn call(&self, client: &Client, request: Request<Incoming>) -> Result<Response<tonic::body::Body>, Status> {
        let handles = &self.handles;
        let (head, body) = request.into_parts();
        let _in_flight = handles.services().drain.track_http_request();
        let chunks = body.into_data_stream().map_err(|error| PayloadError::Io(io::Error::other(error)));

        if let Some(method) = head.uri.path().strip_prefix(health::PATH) {
            // A client that needs a login and has none cannot keep its connection.
            if handles.identity.client_authenticator().is_none() || client.certified.is_some() {
                client.has_authenticated.set(true);
            }
            let read = self.budget.read(chunks, None, health::REQUEST_BYTES_MAX, handles.clock.monotonic()).await;
            let (body, _share) = read.inspect_err(|error| keys::count_rejection(handles, error))?;
            return self.health.call(method, &body.into()).await;
        }

        let header = head.headers.get("authorization").and_then(|value| HeaderValue::from_bytes(value.as_bytes()).ok());
        let user = match (handles.identity.client_authenticator(), &client.certified) {
            (None, _) => None,
            (_, Some(user)) if header.is_none() && !user.is_revoked() => Some(user.clone()),
            (Some(authenticator), _) => {
                Some(login::authenticate(handles, authenticator, client.address, header.as_ref()).await?)
            }
        };
        client.has_authenticated.set(true);

        // Every call has one request message, so the whole body can be read first.
        let bytes_max = BODY_BYTES_MAX.max(handles.settings.value_bytes_max + 2 * KEY_BYTES_MAX);
        let read = self.budget.read(chunks, None, bytes_max, handles.clock.monotonic()).await;
        let (body, _share) = read.inspect_err(|error| keys::count_rejection(handles, error))?;

        framing::check_encoding(&head.headers)?;
        Service { handles: handles.clone(), user, address: client.address }.call(head.uri.path(), &body.into()).await
    }
}

type CountedBody =
    http_body_util::Either<tonic::body::Body, StreamBody<LocalBoxStream<'static, io::Result<Frame<Bytes>>>>>;

/// Makes a response count towards the node's bound on unread replies.
fn counted(handles: Arc<Handles>, body: tonic::body::Body) -> CountedBody {
    if body.is_end_stream() {
        // The headers of an error must end the stream.
        return CountedBody::Left(body);
    }
    let pieces = move |frame: Frame<Bytes>| match frame.into_data() {
        Ok(data) => {
            let mut data = ResponseBody::new(&handles, data);
            stream::poll_fn(move |context| Pin::new(&mut data).poll_next(context)).map_ok(Frame::data).left_stream()
        }
        Err(trailers) => stream::iter([Ok(trailers)]).right_stream(),
    };
    let frames = BodyStream::new(body.map_err(io::Error::other)).map_ok(pieces).try_flatten();
    CountedBody::Right(StreamBody::new(frames.boxed_local()))
}
