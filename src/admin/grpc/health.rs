//! The standard health service, `grpc.health.v1.Health`. It follows `/health/ready` and needs no login.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use hyper::Response;
use prost::Message;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::{Code, Status};

use super::framing;
use crate::actors::connection::handles::Handles;

pub(super) const PATH: &str = "/grpc.health.v1.Health/";
pub(super) const REQUEST_BYTES_MAX: usize = 1024;
/// The empty name stands for the whole server.
const SERVICES: [&str; 2] = ["", "trellis.v1.Trellis"];
/// How often readiness is checked while a client watches it.
const WATCH_TICK: Duration = Duration::from_millis(200);

#[derive(Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServingStatus {
    Serving = 1,
    NotServing = 2,
    ServiceUnknown = 3,
}

impl ServingStatus {
    async fn of(handles: &Handles) -> Self {
        let (not_ready, _) = handles.check_readiness(&handles.report().await).await;
        if not_ready.is_none() { Self::Serving } else { Self::NotServing }
    }

    fn encode(self) -> Result<Bytes, Status> {
        framing::encode(&HealthCheckResponse { status: self as i32 })
    }
}

pub(super) struct Health {
    handles: Arc<Handles>,
    /// What all watches read. `None` once the node is stopping.
    status: watch::Sender<Option<ServingStatus>>,
}

impl Health {
    pub(super) fn new(handles: Arc<Handles>) -> Self {
        Self { handles, status: watch::Sender::new(Some(ServingStatus::NotServing)) }
    }

    /// Updates the watches until the node begins to stop, and then ends them.
    pub(super) async fn run(&self) {
        while !self.handles.services().drain.has_begun() {
            if self.status.receiver_count() > 0 {
                self.check().await;
            }
            tokio::time::sleep(WATCH_TICK).await;
        }
        self.status.send_replace(None);
    }

    async fn check(&self) -> ServingStatus {
        let current = ServingStatus::of(&self.handles).await;
        self.status
            .send_if_modified(|known| known.as_mut().is_some_and(|it| std::mem::replace(it, current) != current));
        current
    }

    /// Answers a call of `method`, whose request is `body`.
    pub(super) async fn call(&self, method: &str, body: &Bytes) -> Result<Response<Body>, Status> {
        let request: HealthCheckRequest = framing::decode(body, Code::InvalidArgument)?;
        let is_known = SERVICES.contains(&request.service.as_str());
        match method {
            "Check" if is_known => self.check().await.encode().map(framing::respond),
            "Check" => Err(Status::not_found("unknown service")),
            "Watch" => {
                self.check().await;
                let statuses = changes(self.status.subscribe(), is_known);
                Ok(framing::respond_with_stream(statuses.map(ServingStatus::encode).boxed()))
            }
            _ => Err(Status::unimplemented("the health service has the methods Check and Watch")),
        }
    }
}

/// The current status and each change of it, until the node stops.
fn changes(status: watch::Receiver<Option<ServingStatus>>, is_known: bool) -> BoxStream<'static, ServingStatus> {
    let next = move |(mut status, sent): (watch::Receiver<Option<ServingStatus>>, Option<ServingStatus>)| async move {
        loop {
            let latest = *status.borrow_and_update();
            let current =
                if is_known { latest.unwrap_or(ServingStatus::NotServing) } else { ServingStatus::ServiceUnknown };
            if sent != Some(current) {
                return Some((current, (status, Some(current))));
            }
            if latest.is_none() || status.changed().await.is_err() {
                return None;
            }
        }
    };
    stream::unfold((status, None), next).boxed()
}
