//! The gRPC calls. They share their validation and execution with the HTTP API.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use hyper::Response;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message;
use tonic::body::Body;
use tonic::{Code, Status};

use super::framing::{self, encode};
use super::messages::{decode_job, decode_route, encode_job, encode_route, encode_stored};
use super::proto;
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::Error;
use crate::actors::control::jobs::create::{self, Collection, JOBS_MAX};
use crate::actors::control::jobs::query::Query;
use crate::actors::control::jobs::{admit, job, route};
use crate::actors::control::watch::Watcher;
use crate::actors::runtime::task::spawn_with_result;
use crate::actors::scheduler::records::Records;
use crate::admin::error::ApiError;
use crate::admin::keys::{KeyRequest, item};
use crate::admin::query;
use crate::base::counters::Counter;
use crate::base::encoding::CollectionType;
use crate::base::item::{ItemOpKind, ItemOptions, ItemOutcome};
use crate::base::op::{Expiry, ExpiryTime, Op, OpKind};
use crate::base::user::User;
use crate::commands::equivalents;
use crate::jobs::endpoint::Endpoint;
use crate::protocol::hook::EventKind;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::watch::Event;

type Reply<T> = Result<T, Status>;

/// Serves one call.
pub(super) struct Service {
    pub(super) handles: Arc<Handles>,
    /// `None` if authentication is disabled.
    pub(super) user: Option<Arc<User>>,
    pub(super) address: Option<SocketAddr>,
}

impl Service {
    /// Answers a call of the method at `path`, whose request is `body`.
    pub(super) async fn call(&self, path: &str, body: &Bytes) -> Reply<Response<Body>> {
        let response = match path.strip_prefix("/trellis.v1.Trellis/").unwrap_or_default() {
            "Get" => encode(&self.get(decode(body)?).await?),
            "Put" => encode(&self.put(decode(body)?).await?),
            "Delete" => encode(&self.delete(decode(body)?).await?),
            "Watch" => return self.watch(decode(body)?).await,
            "PutJob" => encode(&self.put_job(decode(body)?).await?),
            "PutJobs" => encode(&self.put_jobs(decode(body)?).await?),
            "GetJob" => encode(&self.get_job(decode(body)?).await?),
            "CancelJob" => encode(&self.cancel_job(decode(body)?).await?),
            "RetryJob" => encode(&self.retry_job(decode(body)?).await?),
            "ListJobs" => encode(&self.list_jobs(decode(body)?).await?),
            "PutRoute" => encode(&self.put_route(decode(body)?).await?),
            "GetRoute" => encode(&self.get_route(decode(body)?).await?),
            "DeleteRoute" => encode(&self.delete_route(decode(body)?).await?),
            "ListRoutes" => encode(&self.list_routes(decode(body)?).await?),
            _ => Err(Status::unimplemented("no such method")),
        };
        response.map(framing::respond)
    }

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
        if self.user.as_ref().is_some_and(|user| equivalents::operation(user, &op).is_err()) {
            self.handles.note(Counter::Denied);
            self.audit(true, name);
            return Err(Error::forbidden().into());
        }
        let level = match consistency {
            "" => None,
            text => Some(text.parse().map_err(|_| ApiError::malformed("`consistency` must be one, quorum or all"))?),
        };
        Ok(KeyRequest { name, op, level }.send(&self.handles).await?)
    }

    /// Admits a call for jobs or routes, runs `work` and writes the audit log.
    async fn run<T: 'static>(
        &self,
        Call { method, endpoint, body_bytes, action }: Call,
        work: impl AsyncFnOnce(Records<'_>) -> Result<T, Error> + 'static,
    ) -> Reply<T> {
        let handles = self.handles.clone();
        let user = self.user.clone();
        let changes_route = method != "GET" && matches!(endpoint, Endpoint::Route(_));
        // A separate task finishes the change even if the client cancels the call.
        let task = spawn_with_result(async move {
            let _permit = admit(&handles, user.as_deref(), method, &endpoint, body_bytes).await?;
            work(Records(&handles)).await
        });
        let result = task.await.map_err(|_| ApiError::Gone)?;
        let is_refused = result.as_ref().is_err_and(|error| error.status == 403);
        if is_refused || changes_route {
            self.audit(is_refused, &action);
        }
        Ok(result?)
    }
}

/// What admission needs to know about a call for jobs or routes.
struct Call {
    method: &'static str,
    endpoint: Endpoint,
    body_bytes: usize,
    /// The equivalent HTTP request, which names the call in the audit log.
    action: String,
}

impl Call {
    fn new(method: &'static str, endpoint: Endpoint, body_bytes: usize) -> Result<Self, ApiError> {
        let name = |field, text: &str| match text {
            "" => Err(ApiError::Malformed(format!("`{field}` is required"))),
            _ => Ok(utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()),
        };
        let path = match &endpoint {
            Endpoint::Jobs(jobs) => format!("jobs/{}", name("collection", jobs)?),
            Endpoint::Job(jobs, id) => format!("jobs/{}/{}", name("collection", jobs)?, name("id", id)?),
            Endpoint::Retry(jobs, id) => format!("jobs/{}/{}/retry", name("collection", jobs)?, name("id", id)?),
            Endpoint::Route(id) => format!("routes/{}", name("id", id)?),
            _ => "routes".to_owned(),
        };
        Ok(Self { method, endpoint, body_bytes, action: format!("{method} v1/{path}") })
    }

    fn list(endpoint: Endpoint, parameters: &[(&str, &str)]) -> Result<Self, ApiError> {
        let given = parameters.iter().filter(|(_, value)| !value.is_empty());
        let parts = given.map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
        let call = Self::new("GET", endpoint, 0)?;
        Ok(Self { action: format!("{}?{}", call.action, parts.collect::<Vec<_>>().join("&")), ..call })
    }
}

impl Service {
    async fn get(&self, request: proto::KeyRequest) -> Reply<proto::GetResponse> {
        let proto::KeyRequest { key, consistency } = request;
        let reply = self.execute("grpc_get", Op::new(key, OpKind::Item(ItemOpKind::Read)), &consistency).await?;
        let found = item(&reply)?.ok_or(ApiError::NoKey)?;
        let value = found.value.map(|value| value.into_bytes()).unwrap_or_default();
        Ok(proto::GetResponse { value, version: found.version.to_text(), ttl_ms: found.ttl_ms })
    }

    async fn put(&self, request: proto::PutRequest) -> Reply<proto::PutResponse> {
        let proto::PutRequest { key, value, ttl_ms, consistency } = request;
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
        Ok(proto::PutResponse { version: stored.version.to_text(), created })
    }

    async fn delete(&self, request: proto::KeyRequest) -> Reply<proto::DeleteResponse> {
        let proto::KeyRequest { key, consistency } = request;
        let op = write_op(ItemOpKind::Remove, key, Vec::new(), ItemOptions::default());
        let reply = self.execute("grpc_delete", op, &consistency).await?;
        let deleted = item(&reply)?.is_some_and(|item| item.outcome == ItemOutcome::Done);
        Ok(proto::DeleteResponse { deleted })
    }

    async fn watch(&self, request: proto::WatchRequest) -> Reply<Response<Body>> {
        let proto::WatchRequest { prefix, cursor } = request;
        let watcher = Watcher::open(self.handles.clone(), self.user.clone(), &prefix, cursor.as_bytes()).await?;
        let end = Status::unavailable("the node is stopping or the user has changed; resume from the last cursor");
        let events = watcher.into_stream().map(|event| encode(&watch_event(event)));
        Ok(framing::respond_with_stream(events.chain(stream::iter([Err(end)])).boxed()))
    }

    async fn put_job(&self, request: proto::PutJobRequest) -> Reply<proto::PutJobResponse> {
        let bytes = request.encoded_len();
        let proto::PutJobRequest { collection, job } = request;
        let call = Call::new("POST", Endpoint::Jobs(collection.clone()), bytes)?;
        let spec = decode_job(job.unwrap_or_default())?;
        let put = self.run(call, async move |records| create::put(records, Collection::new(&collection)?, spec).await);
        put.await.map(|outcome| encode_stored(outcome.job.id, outcome.job.trigger_ms, outcome.stored))
    }

    async fn put_jobs(&self, request: proto::PutJobsRequest) -> Reply<proto::PutJobsResponse> {
        let bytes = request.encoded_len();
        let proto::PutJobsRequest { collection, jobs } = request;
        let call = Call::new("POST", Endpoint::Jobs(collection.clone()), bytes)?;
        // One job too many is enough for the request to be refused.
        let specs = jobs.into_iter().take(JOBS_MAX + 1).map(decode_job).collect::<Result<Vec<_>, _>>()?;
        let put = async move |records: Records<'_>| {
            let all = create::put_all(records, Collection::new(&collection)?, &mut specs.into_iter().map(Ok)).await?;
            let jobs = all.jobs.into_iter().map(|it| encode_stored(it.job.id, it.job.trigger_ms, it.stored)).collect();
            all.error.map_or(Ok(proto::PutJobsResponse { jobs }), Err)
        };
        self.run(call, put).await
    }

    async fn get_job(&self, request: proto::JobRequest) -> Reply<proto::Job> {
        let proto::JobRequest { collection, id } = request;
        let call = Call::new("GET", Endpoint::Job(collection.clone(), id.clone()), 0)?;
        self.run(call, async move |records| job::get(records, &collection, &id).await.map(encode_job)).await
    }

    async fn cancel_job(&self, request: proto::JobRequest) -> Reply<proto::CancelJobResponse> {
        let proto::JobRequest { collection, id } = request;
        let call = Call::new("DELETE", Endpoint::Job(collection.clone(), id.clone()), 0)?;
        let running = self.run(call, async move |records| job::cancel(records, &collection, &id).await).await?;
        Ok(proto::CancelJobResponse { running })
    }

    async fn retry_job(&self, request: proto::JobRequest) -> Reply<proto::Job> {
        let proto::JobRequest { collection, id } = request;
        let call = Call::new("POST", Endpoint::Retry(collection.clone(), id.clone()), 0)?;
        self.run(call, async move |records| job::retry(records, &collection, &id).await.map(encode_job)).await
    }

    async fn list_jobs(&self, request: proto::ListJobsRequest) -> Reply<proto::ListJobsResponse> {
        let proto::ListJobsRequest { collection, state, from_ms, to_ms, cursor, limit } = request;
        let from = text(from_ms);
        let to = text(to_ms);
        let count = text(limit);
        let parameters = [("state", &*state), ("from", &from), ("to", &to), ("cursor", &cursor), ("limit", &count)];
        let call = Call::list(Endpoint::Jobs(collection.clone()), &parameters)?;
        let query = parameters.into_iter().try_fold(Query::first_page(), Query::with);
        let (jobs, cursor) =
            self.run(call, async move |records| job::list(records, Some(collection), query?).await).await?;
        Ok(proto::ListJobsResponse { jobs: jobs.into_iter().map(encode_job).collect(), cursor })
    }

    async fn put_route(&self, request: proto::Route) -> Reply<proto::Route> {
        let id = request.id.clone();
        let call = Call::new("PUT", Endpoint::Route(id.clone()), request.encoded_len())?;
        let spec = decode_route(request);
        self.run(call, async move |records| Ok(encode_route((id.clone(), route::put(records, &id, spec).await?.0))))
            .await
    }

    async fn get_route(&self, request: proto::RouteRequest) -> Reply<proto::Route> {
        let id = request.id;
        let call = Call::new("GET", Endpoint::Route(id.clone()), 0)?;
        self.run(call, async move |records| route::get(records, &id).await.map(|it| encode_route((id, it)))).await
    }

    async fn delete_route(&self, request: proto::RouteRequest) -> Reply<proto::DeleteResponse> {
        let id = request.id;
        let call = Call::new("DELETE", Endpoint::Route(id.clone()), 0)?;
        match self.run(call, async move |records| route::delete(records, &id).await).await {
            Err(status) if status.code() != Code::NotFound => Err(status),
            result => Ok(proto::DeleteResponse { deleted: result.is_ok() }),
        }
    }

    async fn list_routes(&self, request: proto::ListRoutesRequest) -> Reply<proto::ListRoutesResponse> {
        let proto::ListRoutesRequest { cursor, limit } = request;
        let parameters = [("cursor", &*cursor), ("limit", &text(limit))];
        let call = Call::list(Endpoint::Routes, &parameters)?;
        let query = parameters.into_iter().try_fold(Query::first_page(), Query::with);
        let (routes, cursor) = self.run(call, async move |records| route::list(records, query?).await).await?;
        Ok(proto::ListRoutesResponse { routes: routes.into_iter().map(encode_route).collect(), cursor })
    }
}

/// The gRPC specification gives an invalid message the status `INTERNAL`.
fn decode<M: Message + Default>(body: &Bytes) -> Reply<M> {
    framing::decode(body, Code::Internal)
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

fn text(number: Option<impl ToString>) -> String {
    number.map_or_else(String::new, |number| number.to_string())
}
