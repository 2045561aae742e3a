//! The gRPC calls. They share their validation and execution with the HTTP API.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tonic::{Code, Request, Response, Status};

use super::proto::trellis_server::Trellis;
use super::{json, proto};
use crate::actors::connection::handles::Handles;
use crate::actors::control::pages;
use crate::actors::control::watch::Watcher;
use crate::admin::error::ApiError;
use crate::admin::keys::{KeyRequest, item};
use crate::admin::query;
use crate::base::counters::Counter;
use crate::base::encoding::CollectionType;
use crate::base::item::{ItemOpKind, ItemOptions, ItemOutcome};
use crate::base::op::{Expiry, ExpiryTime, Op, OpKind};
use crate::base::user::User;
use crate::commands::access;
use crate::protocol::hook::EventKind;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::watch::Event;

type Reply<T> = Result<Response<T>, Status>;

/// Serves one call.
pub(super) struct Service {
    pub(super) handles: Arc<Handles>,
    /// `None` if authentication is disabled.
    pub(super) user: Option<Arc<User>>,
    pub(super) address: Option<SocketAddr>,
}

impl Service {
    /// Writes a refusal or an administrative change to the audit log.
    fn audit(&self, is_refused: bool, action: &str) {
        let (Some(authenticator), Some(user)) = (self.handles.identity.client_authenticator(), &self.user) else {
            return;
        };
        let from = self.address.map_or_else(String::new, |address| address.to_string());
        if is_refused {
            authenticator.audit_refusal(&self.handles.clock, &from, user.name().as_bytes(), action);
        } else {
            authenticator.audit_action(&from, user.name(), action);
        }
    }

    async fn execute(&self, name: &'static str, op: Op, consistency: &str) -> Result<ReplyBuf, Status> {
        query::check_key(&op.key)?;
        if self.user.as_ref().is_some_and(|user| access::key(user, &op.key, op.act.writes()).is_err()) {
            self.handles.note(Counter::Denied);
            self.audit(true, name);
            return Err(json::status(403, pages::error("forbidden", "permission denied").to_string().as_bytes()));
        }
        let level = match consistency {
            "" => None,
            text => Some(text.parse().map_err(|_| ApiError::malformed("`consistency` must be one, quorum or all"))?),
        };
        Ok(KeyRequest { name, op, level }.send(&self.handles).await?)
    }

    /// Calls the JSON service for jobs and routes.
    async fn call<T: DeserializeOwned>(&self, method: &'static str, target: String, body: Vec<u8>) -> Reply<T> {
        let (handles, user, action) = (self.handles.clone(), self.user.clone(), format!("{method} {target}"));
        let changes_route = method != "GET" && target.starts_with("v1/routes");
        // A separate task finishes the change even if the client cancels the call.
        let task = async move { handles.jobs_api(user.as_deref(), method, &target, &body).await };
        let (status, body) = tokio::task::spawn_local(task).await.map_err(|_| ApiError::Gone)?;
        if status == 403 || changes_route {
            self.audit(status == 403, &action);
        }
        if status >= 300 {
            return Err(json::status(status, body.as_bytes()));
        }
        serde_json::from_str(&body).map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }
}

#[tonic::async_trait]
impl Trellis for Service {
    type WatchStream = BoxStream<'static, Result<proto::WatchEvent, Status>>;

    async fn get(&self, request: Request<proto::KeyRequest>) -> Reply<proto::GetResponse> {
        let proto::KeyRequest { key, consistency } = request.into_inner();
        let reply = self.execute("grpc_get", Op::new(key, OpKind::Item(ItemOpKind::Read)), &consistency).await?;
        let found = item(&reply)?.ok_or(ApiError::NoKey)?;
        let value = found.value.map(|value| value.into_bytes()).unwrap_or_default();
        Ok(Response::new(proto::GetResponse { value, version: found.version.to_text(), ttl_ms: found.ttl_ms }))
    }

    async fn put(&self, request: Request<proto::PutRequest>) -> Reply<proto::PutResponse> {
        let proto::PutRequest { key, value, ttl_ms, consistency } = request.into_inner();
        if value.len() > self.handles.settings.value_bytes_max {
            return Err(ApiError::LargeValue(self.handles.settings.value_bytes_max).into());
        }
        if i64::try_from(ttl_ms.saturating_add(self.handles.clock.unix_ms())).is_err() {
            return Err(ApiError::malformed("`ttl_ms` is too large").into());
        }
        let expiry = if ttl_ms == 0 { Expiry::Clear } else { Expiry::Until(ExpiryTime::In(ttl_ms.cast_signed())) };
        let op = write_op(ItemOpKind::Store, key, value.into(), ItemOptions { expiry, ..ItemOptions::default() });
        let reply = self.execute("grpc_put", op, &consistency).await?;
        let stored = item(&reply)?.ok_or(ApiError::NoKey)?;
        let created = stored.outcome == ItemOutcome::Created;
        Ok(Response::new(proto::PutResponse { version: stored.version.to_text(), created }))
    }

    async fn delete(&self, request: Request<proto::KeyRequest>) -> Reply<proto::DeleteResponse> {
        let proto::KeyRequest { key, consistency } = request.into_inner();
        let op = write_op(ItemOpKind::Remove, key, Vec::new(), ItemOptions::default());
        let reply = self.execute("grpc_delete", op, &consistency).await?;
        let deleted = item(&reply)?.is_some_and(|item| item.outcome == ItemOutcome::Done);
        Ok(Response::new(proto::DeleteResponse { deleted }))
    }

    async fn watch(&self, request: Request<proto::WatchRequest>) -> Reply<Self::WatchStream> {
        let proto::WatchRequest { prefix, cursor } = request.into_inner();
        let watcher = Watcher::open(self.handles.clone(), self.user.clone(), &prefix, cursor.as_bytes()).await;
        let watcher = watcher.map_err(|(status, body)| json::status(status, body.as_bytes()))?;
        let end = Status::unavailable("the node is stopping or the user has changed; resume from the last cursor");
        Ok(Response::new(watcher.into_stream().map(watch_event).map(Ok).chain(stream::iter([Err(end)])).boxed()))
    }

    async fn put_job(&self, request: Request<proto::PutJobRequest>) -> Reply<proto::PutJobResponse> {
        let proto::PutJobRequest { collection, job } = request.into_inner();
        self.call("POST", collection_path(&collection)?, body(&job.unwrap_or_default())?).await
    }

    async fn put_jobs(&self, request: Request<proto::PutJobsRequest>) -> Reply<proto::PutJobsResponse> {
        let proto::PutJobsRequest { collection, jobs } = request.into_inner();
        self.call("POST", collection_path(&collection)?, body(&jobs)?).await
    }

    async fn get_job(&self, request: Request<proto::JobRequest>) -> Reply<proto::Job> {
        self.call("GET", job_path(request.get_ref())?, Vec::new()).await
    }

    async fn cancel_job(&self, request: Request<proto::JobRequest>) -> Reply<proto::CancelJobResponse> {
        self.call("DELETE", job_path(request.get_ref())?, Vec::new()).await
    }

    async fn retry_job(&self, request: Request<proto::JobRequest>) -> Reply<proto::Job> {
        self.call("POST", job_path(request.get_ref())? + "/retry", Vec::new()).await
    }

    async fn list_jobs(&self, request: Request<proto::ListJobsRequest>) -> Reply<proto::ListJobsResponse> {
        let proto::ListJobsRequest { collection, state, from_ms, to_ms, cursor, limit } = request.into_inner();
        let query = query_string(&[
            ("state", state),
            ("from", text(from_ms)),
            ("to", text(to_ms)),
            ("cursor", cursor),
            ("limit", text(limit)),
        ]);
        self.call("GET", collection_path(&collection)? + &query, Vec::new()).await
    }

    async fn put_route(&self, request: Request<proto::Route>) -> Reply<proto::Route> {
        self.call("PUT", route_path(&request.get_ref().id)?, body(request.get_ref())?).await
    }

    async fn get_route(&self, request: Request<proto::RouteRequest>) -> Reply<proto::Route> {
        self.call("GET", route_path(&request.get_ref().id)?, Vec::new()).await
    }

    async fn delete_route(&self, request: Request<proto::RouteRequest>) -> Reply<proto::DeleteResponse> {
        match self.call::<IgnoredAny>("DELETE", route_path(&request.get_ref().id)?, Vec::new()).await {
            Err(status) if status.code() != Code::NotFound => Err(status),
            result => Ok(Response::new(proto::DeleteResponse { deleted: result.is_ok() })),
        }
    }

    async fn list_routes(&self, request: Request<proto::ListRoutesRequest>) -> Reply<proto::ListRoutesResponse> {
        let proto::ListRoutesRequest { cursor, limit } = request.into_inner();
        let query = query_string(&[("cursor", cursor), ("limit", text(limit))]);
        self.call("GET", format!("v1/routes{query}"), Vec::new()).await
    }
}

fn write_op(kind: ItemOpKind, key: Bytes, mut value: Vec<u8>, options: ItemOptions) -> Op {
    options.append_to(&mut value);
    value.shrink_to_fit();
    Op { key, act: OpKind::Item(kind), value: value.into() }
}

fn watch_event((event, cursor): (Event, String)) -> proto::WatchEvent {
    let empty = proto::WatchEvent { cursor, ..Default::default() };
    match event {
        Event::Change(change) => proto::WatchEvent {
            event: change.kind.name().into(),
            key: change.key,
            version: change.version.to_text(),
            time_ms: change.time_ms,
            value: change.value,
            r#type: match change.kind {
                EventKind::Set => change.collection.map_or("string", CollectionType::name).into(),
                _ => String::new(),
            },
            expires_ms: change.expires_ms,
            ..empty
        },
        Event::Gap(gap) => proto::WatchEvent { event: "gap".into(), reason: gap.name().into(), ..empty },
        Event::Progress => proto::WatchEvent { event: "progress".into(), ..empty },
    }
}

fn body(message: &impl Serialize) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(message).map_err(|error| ApiError::Malformed(error.to_string()))
}

/// Appends the value of a required field to a path.
fn child_path(parent: &str, field: &str, value: &str) -> Result<String, ApiError> {
    if value.is_empty() {
        return Err(ApiError::Malformed(format!("`{field}` is required")));
    }
    Ok(format!("{parent}/{}", utf8_percent_encode(value, NON_ALPHANUMERIC)))
}

fn collection_path(collection: &str) -> Result<String, ApiError> {
    child_path("v1/jobs", "collection", collection)
}

fn job_path(job: &proto::JobRequest) -> Result<String, ApiError> {
    child_path(&collection_path(&job.collection)?, "id", &job.id)
}

fn route_path(id: &str) -> Result<String, ApiError> {
    child_path("v1/routes", "id", id)
}

fn text(number: Option<impl ToString>) -> String {
    number.map_or_else(String::new, |number| number.to_string())
}

/// Encodes the parameters that are not empty.
fn query_string(parameters: &[(&str, String)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    let encoded = given.map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    format!("?{}", encoded.collect::<Vec<_>>().join("&"))
}
