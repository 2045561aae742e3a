//! Converts between gRPC messages and the requests, results and errors of the control API.

use serde::Serialize;
use tonic::{Code, Status};

use super::proto;
use super::proto::job_spec::Schedule;
use crate::actors::control::error::Error;
use crate::actors::control::input::{Input, Millis};
use crate::actors::control::jobs::create::{JobSpec, Stored};
use crate::actors::control::jobs::job::{AttemptView, JobView};
use crate::actors::control::jobs::route::RouteSpec;
use crate::admin::error::ApiError;
use crate::jobs::route::{Route, Target};

/// Longest error message. It travels in a header, and clients limit the size of headers.
const MESSAGE_BYTES_MAX: usize = 1024;

impl From<Error> for Status {
    fn from(Error { status, code, message, applied, field, .. }: Error) -> Self {
        let status = match status {
            400 | 405 | 413 | 414 | 422 => Code::InvalidArgument,
            401 => Code::Unauthenticated,
            403 => Code::PermissionDenied,
            404 => Code::NotFound,
            408 | 504 => Code::DeadlineExceeded,
            409 | 412 => Code::FailedPrecondition,
            429 | 507 => Code::ResourceExhausted,
            503 => Code::Unavailable,
            _ => Code::Internal,
        };
        let mut status = Self::new(status, &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]);
        let field = field.as_deref();
        for (name, text) in [("trellis-code", Some(code)), ("trellis-applied", Some(applied)), ("trellis-field", field)]
        {
            if let Some(value) = text.and_then(|text| text.parse().ok()) {
                status.metadata_mut().insert(name, value);
            }
        }
        status
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        Error::from(&error).into()
    }
}

/// A string without `optional` is absent if it is empty.
fn given(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

pub(super) fn decode_job(job: proto::JobSpec) -> Result<JobSpec, ApiError> {
    let meta = given(job.meta).map(|text| serde_json::from_str(&text)).transpose();
    let mut spec = JobSpec {
        id: given(job.id).into(),
        route: given(job.route).into(),
        meta: meta.map_err(|error| ApiError::Malformed(format!("`meta` must be JSON text: {error}")))?,
        timezone: given(job.timezone).into(),
        missed: Input::from(given(job.missed)).and_then(|name| serde_json::from_value(name.into()).ok()),
        ..JobSpec::default()
    };
    match job.schedule {
        Some(Schedule::TriggerMs(ms)) => spec.trigger_ms = Input::Given(ms),
        Some(Schedule::At(text)) => spec.at = Input::Given(text),
        Some(Schedule::Delay(text)) => spec.delay = Input::Given(text),
        Some(Schedule::Cron(text)) => spec.cron = Input::Given(text),
        None => {}
    }
    Ok(spec)
}

pub(super) fn encode_stored(id: String, trigger_ms: u64, stored: Option<Stored>) -> proto::PutJobResponse {
    let Stored { replaced, running, unchanged } = stored.unwrap_or_default();
    proto::PutJobResponse { id, trigger_ms, replaced, running, unchanged }
}

pub(super) fn encode_job(job: JobView) -> proto::Job {
    let attempt = |AttemptView { trigger_ms, started_ms, duration_ms, status, error }| proto::Attempt {
        trigger_ms,
        started_ms,
        duration_ms,
        status: status.map(i32::from),
        error,
    };
    proto::Job {
        collection: job.collection,
        id: job.id,
        route: job.route,
        meta: job.meta.map_or_else(|| "null".into(), |meta| Box::<str>::from(meta).into()),
        state: variant_name(job.state),
        trigger_ms: job.trigger_ms,
        next_attempt_ms: job.next_attempt_ms,
        cron: job.cron,
        timezone: job.timezone,
        missed: job.missed.map(variant_name),
        delivery_id: job.delivery_id,
        attempts: job.attempts.into_iter().map(attempt).collect(),
    }
}

/// The name that a variant has in every protocol.
fn variant_name(variant: impl Serialize) -> String {
    serde_json::json!(variant).as_str().unwrap_or_default().to_owned()
}

pub(super) fn decode_route(route: proto::Route) -> RouteSpec {
    let retry = route.retry.unwrap_or_default();
    let retention = route.retention.unwrap_or_default();
    RouteSpec {
        kind: given(route.r#type).into(),
        url: route.url.into(),
        secret: route.secret.into(),
        headers: Some(route.headers).filter(|headers| !headers.is_empty()).into(),
        channel: route.channel.into(),
        command: route.command.into(),
        timeout: route.timeout.into(),
        attempts: retry.attempts.map(u64::from).into(),
        backoff: retry.backoff.into(),
        concurrency: route.concurrency.map(u64::from).into(),
        done: retention.done.into(),
        dead: retention.dead.into(),
        is_copy: route.signed,
        unknown: None,
    }
}

pub(super) fn encode_route((id, Route { target, policy }): (String, Route)) -> proto::Route {
    let duration = |ms| Some(Millis(ms).to_string());
    let route = proto::Route {
        id,
        r#type: target.kind().into(),
        timeout: duration(policy.timeout_ms),
        retry: Some(proto::Retry { attempts: Some(policy.attempts), backoff: duration(policy.backoff_ms) }),
        concurrency: Some(policy.concurrency),
        retention: Some(proto::Retention { done: duration(policy.keep_done_ms), dead: duration(policy.keep_dead_ms) }),
        ..Default::default()
    };
    match target {
        Target::Http { url, secret, headers } => {
            proto::Route { url: Some(url), signed: secret.is_some(), headers, ..route }
        }
        Target::Publish { channel } => proto::Route { channel: Some(channel), ..route },
        Target::Exec { command } => proto::Route { command: Some(command), ..route },
    }
}
