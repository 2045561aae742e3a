//! `/v1/kv/{key}` in a causal keyspace: contexts and siblings.

use actix_web::http::header::{CACHE_CONTROL, HeaderName, IF_MATCH, IF_NONE_MATCH, X_CONTENT_TYPE_OPTIONS};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, ResponseError, Route, guard, web};
use serde_json::{Value, json};

use super::body::BodyBudget;
use super::error::{ApiError, unexpected};
use super::keys::{self, KeyRequest, TTL_HEADER};
use super::query::{self, Query};
use super::response_body::ResponseBody;
use crate::actors::connection::handles::Handles;
use crate::protocol::base64;
use crate::protocol::causal::{Reply, Request, SET_BYTES_MAX, Sibling};
use crate::protocol::keyspace::Mode;

const CONTEXT: &str = "trellis-context";

/// The route for requests that name a causal key or carry a context.
pub(super) fn key_route() -> Route {
    keys::counted(web::to(serve)).guard(guard::fn_guard(|request| {
        request.head().headers.contains_key(CONTEXT)
            || request
                .app_data::<web::Data<Handles>>()
                .is_some_and(|handles| is_causal(handles, request.head().uri.path()))
    }))
}

fn is_causal(handles: &Handles, path: &str) -> bool {
    let keyspaces = &handles.view.load().keyspaces;
    let key = path.strip_prefix(keys::PREFIX).filter(|_| !keyspaces.is_empty()).and_then(|text| query::key(text).ok());
    key.and_then(|key| keyspaces.of(&key)).is_some_and(|rule| rule.mode == Mode::Causal)
}

async fn serve(
    handles: web::Data<Handles>,
    budget: web::Data<BodyBudget>,
    http: HttpRequest,
    body: web::Payload,
) -> Result<HttpResponse, ApiError> {
    let key = keys::key(&http)?;
    let context = context(&http)?;
    let is_put = http.method() == Method::PUT;
    if !is_causal(&handles, http.uri().path()) {
        return Err(ApiError::malformed("`trellis-context` is valid only in a causal keyspace"));
    } else if [IF_MATCH, IF_NONE_MATCH].iter().any(|name| http.headers().contains_key(name)) {
        return Err(ApiError::malformed("a causal key takes `trellis-context`, not `if-match` or `if-none-match`"));
    }

    let names = ["ttl", "consistency"];
    let query = Query::parse(http.query_string(), if is_put { &names[..] } else { &names[1..] })?;
    let level = keys::level(&query)?;

    let (name, request, _share) = if is_put {
        let ttl_ms = keys::ttl(&query, &handles)?.map(i64::unsigned_abs);
        let announced = keys::content_length(http.headers())?;
        let (value, share) = budget
            .read(body, announced, handles.settings.value_bytes_max.min(SET_BYTES_MAX), handles.clock.monotonic())
            .await?;
        ("http_put", Request::Put { context, value: value.into(), ttl_ms, flags: 0 }, Some(share))
    } else if http.method() == Method::DELETE {
        ("http_delete", Request::Delete { context }, None)
    } else {
        budget.check()?;
        ("http_get", Request::Get { context }, None)
    };

    let reply = KeyRequest { name, op: request.op(0, &key), level }.send_for_bulk(&handles).await?;
    let reply = Reply::decode(&reply).ok_or_else(unexpected)?;

    let mut response = match (request, reply.count + reply.replaced) {
        (Request::Put { .. }, 1) => HttpResponse::Created().finish(),
        (Request::Get { .. } | Request::Delete { .. }, 0) => ApiError::NoKey.error_response(),
        (Request::Get { .. }, _) => values(&handles, &reply.siblings),
        _ => HttpResponse::NoContent().finish(),
    };
    response.headers_mut().insert(HeaderName::from_static(CONTEXT), reply.context.parse().map_err(|_| unexpected())?);
    Ok(response)
}

/// An empty header counts as no context.
fn context(request: &HttpRequest) -> Result<Option<String>, ApiError> {
    let mut headers = request.headers().get_all(CONTEXT);
    let first = headers.next().filter(|header| !header.is_empty());
    if headers.next().is_some() {
        return Err(ApiError::malformed("a request can have only one `trellis-context`"));
    }
    Ok(first.map(|header| String::from_utf8_lossy(header.as_bytes()).into_owned()))
}

fn values(handles: &Handles, siblings: &[Sibling]) -> HttpResponse {
    let ttl_ms = |sibling: &Sibling| sibling.expires_ms.map(|at| at.saturating_sub(handles.clock.wall_ms()));
    let mut response = HttpResponse::Ok();
    response.insert_header((CACHE_CONTROL, "no-cache")).insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"));
    if let [only] = siblings {
        if let Some(ttl_ms) = ttl_ms(only) {
            response.insert_header((TTL_HEADER, ttl_ms));
        }
        return response.content_type("application/octet-stream").body(ResponseBody::new(handles, only.value.clone()));
    }
    let describe = |sibling: &Sibling| {
        let value = base64::encode(&sibling.value);
        let version = sibling.version.to_text();
        json!({ "value_base64": value, "version": version, "ttl_ms": ttl_ms(sibling) })
    };
    let body = json!({ "siblings": siblings.iter().map(describe).collect::<Value>() }).to_string();
    response
        .status(StatusCode::MULTIPLE_CHOICES)
        .content_type("application/json")
        .body(ResponseBody::new(handles, body.into()))
}
