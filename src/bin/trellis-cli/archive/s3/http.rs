//! Sends requests to S3 or STS, and repeats them after transient errors. It uses no proxy and follows no redirects.
//!
//! URLs carry signatures and tokens, and the messages of a service may repeat them. So errors contain neither.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::body::Body;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_LENGTH, HOST, HeaderName};
use hyper::{HeaderMap, Request, StatusCode};
use hyper_util::rt::TokioIo;
use roxmltree::{Document, Node};
use rusty_s3::Method;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use url::{Position, Url};

use trellis::net::public_tls::HostTls;
use trellis::net::{Connector, Net};

const ATTEMPTS_MAX: u32 = 8;
/// The longest delay before the second attempt. It doubles, so that all delays add up to between 16 and 32 s.
const FIRST_DELAY: Duration = Duration::from_millis(250);
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// The deadline of an attempt, to which a large body adds the time that it takes at the lowest rate.
const ATTEMPT_MAX: Duration = Duration::from_secs(60);
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;
/// S3 may take several minutes to join the parts of an upload.
const POST_MAX: Duration = Duration::from_secs(300);
const REPLY_BYTES_MAX: usize = 16 << 20;
const CODE_BYTES_MAX: usize = 64;

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// Replies reuse this memory. The allocator is slow to release large buffers that another thread frees.
    buffer: BytesMut,
}

/// One attempt at a request.
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) url: Url,
    pub(super) header: Option<(HeaderName, String)>,
    pub(super) body: Bytes,
}

pub(super) struct Reply {
    status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Reply {
    pub(super) fn header(&self, name: &HeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(super) fn xml(&self) -> Option<Document<'_>> {
        // S3 sends spaces to keep a connection open.
        Document::parse(str::from_utf8(&self.body).ok()?.trim_start()).ok()
    }

    /// The text of the first element with this name.
    pub(super) fn text_of(&self, name: &str) -> Option<String> {
        self.xml()?.descendants().find_map(|node| field(node, name)).map(str::to_owned)
    }

    /// The reply to a `POST` may have status 200 and still hold an error, or end before its result.
    fn is_success(&self, method: Method) -> bool {
        let has_result = || self.xml().is_some_and(|xml| xml.root_element().tag_name().name() != "Error");
        self.status.is_success() && (method != Method::Post || has_result())
    }

    fn into_error(self, operation: &'static str) -> Error {
        let is_word = |it: &&str| it.len() <= CODE_BYTES_MAX && it.chars().all(|c| c.is_alphanumeric() || c == '-');
        let code = self.text_of("Code").as_deref().filter(is_word).unwrap_or_default().to_owned();

        let region = self.header(&HeaderName::from_static("x-amz-bucket-region")).filter(is_word);
        let region = region.filter(|_| matches!(self.status.as_u16(), 301 | 307 | 400));
        let advice = region.map(|region| format!("; the bucket needs AWS_REGION={region}")).unwrap_or_default();
        Error::Refused { operation, status: self.status, cause: Cause::of(&code), code, advice }
    }
}

/// The text of a child element.
pub(super) fn field<'a>(parent: Node<'a, '_>, name: &str) -> Option<&'a str> {
    parent.children().find(|child| child.tag_name().name() == name)?.text()
}

/// What the `Code` of an error reply means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    NoSuchKey,
    NoSuchUpload,
    /// Transient even if the status is 400 or 409.
    Transient,
    Other,
}

impl Cause {
    fn of(code: &str) -> Self {
        match code {
            "NoSuchKey" => Self::NoSuchKey,
            "NoSuchUpload" => Self::NoSuchUpload,
            "RequestTimeout"
            | "SlowDown"
            | "IncompleteBody"
            | "OperationAborted"
            | "Throttling"
            | "IDPCommunicationError" => Self::Transient,
            _ => Self::Other,
        }
    }
}

/// A failed request. Only after `Refused` with a permanent error is it certain that it had no effect.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{operation} failed: HTTP {} {code}{advice}", status.as_u16())]
    Refused { operation: &'static str, status: StatusCode, cause: Cause, code: String, advice: String },
    #[error("{operation} got no reply from {address}: {reason}")]
    NoReply { operation: &'static str, address: String, reason: io::Error },
    #[error(transparent)]
    Credentials(io::Error),
}

impl Error {
    pub(super) fn has_cause(&self, expected: Cause) -> bool {
        matches!(self, Self::Refused { cause, .. } if *cause == expected)
    }

    fn is_transient(&self) -> bool {
        match self {
            Self::Refused { status, cause, .. } => {
                matches!(status.as_u16(), 200 | 408 | 429 | 500 | 502..) || *cause == Cause::Transient
            }
            // This kind stands for a rejected certificate, or a reply that is too large.
            Self::NoReply { reason, .. } => reason.kind() != io::ErrorKind::InvalidData,
            Self::Credentials(_) => false,
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(if error.has_cause(Cause::NoSuchKey) { io::ErrorKind::NotFound } else { io::ErrorKind::Other }, error)
    }
}

/// A blocking client of one server. Its I/O has its own thread, so that it can be called with or without a runtime.
pub(super) struct Server {
    /// The host and port.
    address: String,
    tls: Option<HostTls>,
    idle: Mutex<Option<Connection>>,
    /// The last request used all its attempts. The next gets only one, so that cleaning up does not delay the error.
    is_down: AtomicBool,
    runtime: Handle,
    _stops_thread: oneshot::Sender<()>,
}

impl Server {
    /// Trusts the CAs in the PEM text `ca`, or else those of the system.
    pub(super) fn new(url: &Url, ca: Option<&str>) -> io::Result<Self> {
        let host = url.host_str().unwrap_or_default();
        let tls = (url.scheme() == "https").then(|| HostTls::new(host, ca, None)).transpose()?;
        let address = format!("{host}:{}", url.port_or_known_default().unwrap_or_default());

        let own = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let runtime = own.handle().clone();
        let (stop, stopped) = oneshot::channel();
        std::thread::Builder::new().name("s3".into()).spawn(move || own.block_on(stopped))?;

        Ok(Self { address, tls, idle: Mutex::new(None), is_down: AtomicBool::new(false), runtime, _stops_thread: stop })
    }

    /// Returns a successful reply. `prepare` is called for each attempt.
    pub(super) fn send(&self, operation: &'static str, prepare: &dyn Fn() -> io::Result<Call>) -> Result<Reply, Error> {
        let retries = if self.is_down.load(Ordering::Relaxed) { 0 } else { ATTEMPTS_MAX - 1 };
        let mut result = self.attempt(operation, prepare);
        for retry in 0..retries {
            if !result.as_ref().is_err_and(Error::is_transient) {
                break;
            }
            let delay = (FIRST_DELAY * (1 << retry)).mul_f64(rand::random_range(0.5..1.0));
            self.run(async move { tokio::time::sleep(delay).await });
            result = self.attempt(operation, prepare);
        }

        self.is_down.store(result.as_ref().is_err_and(Error::is_transient), Ordering::Relaxed);
        result
    }

    fn attempt(&self, operation: &'static str, prepare: &dyn Fn() -> io::Result<Call>) -> Result<Reply, Error> {
        let call = prepare().map_err(Error::Credentials)?;
        let method = call.method;
        let transfer = Duration::from_secs(call.body.len() as u64 / BYTES_PER_SECOND_MIN);
        let time_max = if method == Method::Post { POST_MAX } else { ATTEMPT_MAX + transfer };

        let idle = || self.idle.lock().expect("nothing panics under the lock");
        let exchange = exchange(idle().take(), self.address.clone(), self.tls.clone(), call);
        let result = self.run(async move { tokio::time::timeout(time_max, exchange).await? });
        let no_reply = |reason| Error::NoReply { operation, address: self.address.clone(), reason };
        let (connection, reply) = result.map_err(no_reply)?;

        if !reply.is_success(method) {
            return Err(reply.into_error(operation));
        }
        *idle() = Some(connection);
        Ok(reply)
    }

    fn run<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> T {
        let (sender, receiver) = mpsc::channel();
        self.runtime.spawn(async move { sender.send(task.await).is_ok() });
        receiver.recv().expect("the runtime lives as long as the server")
    }
}

async fn connect(address: &str, tls: Option<HostTls>) -> io::Result<SendRequest<Full<Bytes>>> {
    let mut stream = Connector::from(Net::Os).connect_by_name(address, CONNECT_MAX).await?;
    if let Some(tls) = tls {
        stream = tokio::time::timeout(CONNECT_MAX, tls.secure(stream)).await??;
    }
    let (sender, task) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    tokio::spawn(task);
    Ok(sender)
}

async fn exchange(
    idle: Option<Connection>,
    address: String,
    tls: Option<HostTls>,
    Call { method, url, header, body }: Call,
) -> io::Result<(Connection, Reply)> {
    let mut request = Request::builder().method(method.to_str()).uri(&url[Position::BeforePath..]);
    request = request.header(HOST, &url[Position::BeforeHost..Position::AfterPort]);
    if matches!(method, Method::Put | Method::Post) {
        // S3 requires this even for an empty body.
        request = request.header(CONTENT_LENGTH, body.len());
    }
    if let Some((name, value)) = header {
        request = request.header(name, value);
    }
    let request = request.body(Full::new(body)).map_err(io::Error::other)?;

    let Connection { mut sender, mut buffer } = match idle {
        Some(idle) if !idle.sender.is_closed() => idle,
        closed => {
            let buffer = closed.map(|closed| closed.buffer).unwrap_or_default();
            Connection { sender: connect(&address, tls).await?, buffer }
        }
    };

    sender.ready().await.map_err(io::Error::other)?;
    let (head, mut incoming) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();

    buffer.reserve(incoming.size_hint().lower().min(REPLY_BYTES_MAX as u64) as usize);
    while let Some(frame) = incoming.frame().await {
        buffer.extend_from_slice(&frame.map_err(io::Error::other)?.into_data().unwrap_or_default());
        if buffer.len() > REPLY_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the reply is too large"));
        }
    }

    let reply = Reply { status: head.status, headers: head.headers, body: buffer.split().freeze() };
    Ok((Connection { sender, buffer }, reply))
}
