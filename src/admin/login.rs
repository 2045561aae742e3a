//! HTTP authentication and authorization with `Basic` or `Bearer` credentials, checked before a request is handled.
//! Cross-origin browser requests are rejected first. Health checks are public, because probes have no password.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use actix_web::body::{EitherBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{AUTHORIZATION, HOST, HeaderValue, ORIGIN, WWW_AUTHENTICATE};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::{HttpMessage, HttpResponse, web};

use super::keys::{LIST, PREFIX};
use super::query::{self, Query};
use super::{dashboard, inspect, list, overview, refuse, slow_log};
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::Error;
use crate::actors::runtime::auth::{Authenticator, LoginError};
use crate::base::counters::Counter;
use crate::base::error::RequestError;
use crate::base::user::{DEFAULT_USER, Denied, Right, User};
use crate::commands::{access, equivalents};
use crate::jobs::endpoint::Endpoint;
use crate::protocol::base64;

/// Paths that need no authentication.
const PUBLIC_PATHS: [&str; 3] = ["/health/live", "/health/ready", "/openapi.json"];
/// The `WWW-Authenticate` challenge.
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"trellis\", charset=\"UTF-8\"");

/// Passes a request on if authentication is disabled or the user has the required permission.
pub(super) async fn require_auth<B: MessageBody + 'static>(
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<EitherBody<B>>, actix_web::Error> {
    let handles = request.app_data::<web::Data<Handles>>().expect("registered at startup").clone();
    if is_cross_origin(&request, handles.identity.client_authenticator().is_some()) {
        let why = "cross-origin request rejected; use this node's IP address or localhost";
        let refusal = refuse(Error::new(403, "foreign_origin", why));
        return Ok(request.into_response(refusal).map_into_right_body());
    }
    let Some(authenticator) = handles.identity.client_authenticator().filter(|_| !is_public(request.path())) else {
        return next.call(request).await.map(ServiceResponse::map_into_left_body);
    };
    match admit(&handles, authenticator, &request).await {
        Ok(()) => next.call(request).await.map(ServiceResponse::map_into_left_body),
        Err(error) => Ok(request.into_response(challenge(error)).map_into_right_body()),
    }
}

/// The dashboard's files hold no data. Its script logs in to the API.
fn is_public(path: &str) -> bool {
    PUBLIC_PATHS.contains(&path) || dashboard::has_file(path)
}

/// Returns true for a cross-origin request or possible DNS rebinding. Rebinding matters only when the endpoint listens
/// on loopback without a password.
fn is_cross_origin(request: &ServiceRequest, has_users: bool) -> bool {
    let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    let host = header(HOST).unwrap_or_default();
    let is_other = |origin: &str| origin.split_once("://").map_or(origin, |(_, authority)| authority) != host;
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_local = request.app_config().local_addr().ip().is_loopback();
    // A host name without a dot belongs to this machine or its local network.
    let is_rebinding = !has_users && is_local && name.contains('.') && !is_address;
    header(ORIGIN).is_some_and(is_other) || is_rebinding
}

/// Verifies the `Authorization` header of an HTTP or gRPC request.
pub(super) async fn authenticate(
    handles: &Handles,
    authenticator: &Arc<Authenticator>,
    peer: Option<SocketAddr>,
    header: Option<&HeaderValue>,
) -> Result<Arc<User>, Error> {
    let from = peer.map_or_else(String::new, |address| address.to_string());
    let note = |user: &[u8], reason: &str| authenticator.audit_refusal(&handles.clock, &from, user, reason);

    let Some((name, password)) = header.and_then(credentials) else {
        handles.note(Counter::Unauthenticated);
        note(b"", "HTTP request without credentials");
        return Err(Error::new(
            401,
            "unauthorized",
            "authentication required: send a user name and password, or a token",
        ));
    };

    let found = handles.log_in(authenticator, peer.map(|peer| peer.ip()), (&name, &password)).await;
    found.map_err(|refused| {
        handles.note(refused.counter());
        let reason = refused.to_string();
        note(&name, &reason);
        match refused {
            LoginError::Wrong => Error::new(401, "unauthorized", reason),
            LoginError::TooMany => {
                Error::new(429, "too_many_attempts", RequestError::parse(access::TOO_MANY.as_bytes()).message)
            }
        }
    })
}

/// Authenticates and authorizes a request, and stores its user in the request's extensions.
async fn admit(handles: &Handles, authenticator: &Arc<Authenticator>, request: &ServiceRequest) -> Result<(), Error> {
    let user = authenticate(handles, authenticator, request.peer_addr(), request.headers().get(AUTHORIZATION)).await?;
    request.extensions_mut().insert(user.clone());
    let from = request.peer_addr().map_or_else(String::new, |address| address.to_string());
    let action = || format!("{} {}", request.method(), request.path());
    authorize(&user, request).map_err(|_| {
        handles.note(Counter::Denied);
        authenticator.audit_refusal(&handles.clock, &from, user.name().as_bytes(), &action());
        Error::forbidden()
    })?;
    if is_audited(request) {
        authenticator.audit_action(&from, user.name(), &action());
    }
    Ok(())
}

/// Returns true for an administrative change.
fn is_audited(request: &ServiceRequest) -> bool {
    let is_blob = super::blobs::action(request.method(), request.path()).is_some();
    if is_blob || request.method().is_safe() || request.path().starts_with(PREFIX) {
        return false;
    }
    let endpoint = Endpoint::parse(request.uri().path());
    endpoint.is_ok_and(|endpoint| endpoint.is_none_or(|endpoint| endpoint.is_audited(request.method().as_str())))
}

/// The response to a refused request, which asks for credentials if they were missing or wrong.
fn challenge(error: Error) -> HttpResponse {
    let mut refusal = refuse(error);
    if refusal.status() == StatusCode::UNAUTHORIZED {
        refusal.headers_mut().insert(WWW_AUTHENTICATE, CHALLENGE);
    }
    refusal
}

/// Checks the user's permissions. Keys are decoded as in the `keys` module. A write to anything but a key or a
/// job needs admin rights.
fn authorize(user: &User, request: &ServiceRequest) -> Result<(), Denied> {
    let path = request.uri().path();
    let reads = [Method::GET, Method::HEAD].contains(request.method());
    if let Some(text) = path.strip_prefix(PREFIX).or_else(|| path.strip_prefix(super::history::PREFIX)) {
        // The handler rejects a malformed key with a more specific error.
        return query::key(text).map_or(Ok(()), |key| equivalents::resource(user, &key, request.method().as_str()));
    }
    if let Some(action) = super::blobs::action(request.method(), path) {
        return equivalents::blob(user, action);
    }
    if let Some(endpoint) = Endpoint::parse(path).transpose() {
        // The handler also rejects an invalid name.
        return endpoint.map_or(Ok(()), |endpoint| endpoint.authorize(user, request.method().as_str()));
    }

    // Compare the decoded path, so that percent-encoding cannot bypass a check.
    let is_path = |other: &str| query::decoded(path).is_ok_and(|path| path == other.as_bytes());
    let parameter = |parameters, name| {
        let query = Query::parse(request.query_string(), parameters);
        query.ok().and_then(|query| query.value(name).map(<[u8]>::to_vec)).unwrap_or_default()
    };

    if !reads || is_path(slow_log::PATH) {
        user.needs(Right::Admin)
    } else if is_path(overview::CLIENTS_PATH) {
        equivalents::admin_command(user, "client|list")
    } else if is_path("/v1/settings") {
        equivalents::admin_command(user, "config|get")
    } else if is_path(overview::SLOW_LOG_PATH) {
        equivalents::admin_command(user, "slowlog|get")
    } else if is_path(LIST) {
        list::authorize(user, request.query_string())
    } else if is_path(overview::JOB_COUNTS_PATH) {
        // The handler rejects an invalid query.
        overview::counted_listing(request.query_string()).map_or(Ok(()), |listing| listing.authorize(user, "GET"))
    } else if is_path(inspect::PATH) {
        equivalents::inspection(user, &parameter(inspect::PARAMETERS, "key"))
    } else if is_path("/v1/watch") {
        // The watcher checks its prefix for as long as it runs.
        Ok(())
    } else {
        equivalents::status(user)
    }
}

/// Extracts the user name and password from a header. A bearer token is `name:password`, or just the default user's
/// password.
fn credentials(header: &HeaderValue) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, text) =
        header.as_bytes().split_at_checked(header.as_bytes().iter().position(|byte| *byte == b' ')?)?;
    let text = text.trim_ascii();
    let both = |text: &[u8]| {
        let colon = text.iter().position(|byte| *byte == b':')?;
        Some((text[..colon].to_vec(), text[colon + 1..].to_vec()))
    };
    if scheme.eq_ignore_ascii_case(b"basic") {
        both(&base64::decode(text)?)
    } else if scheme.eq_ignore_ascii_case(b"bearer") {
        both(text).or_else(|| Some((DEFAULT_USER.into(), text.to_vec())))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_has_a_name_and_a_password() {
        let read = |text: &str| {
            let found = credentials(&HeaderValue::from_str(text).expect("a header"));
            found.map(|(name, password)| {
                (String::from_utf8(name).expect("text"), String::from_utf8(password).expect("text"))
            })
        };
        let both = |name: &str, password: &str| Some((name.to_owned(), password.to_owned()));
        assert_eq!(read("Basic YWRhOnB3OjE="), both("ada", "pw:1"));
        assert_eq!(read("basic  YWRhOnB3OjE="), both("ada", "pw:1"));
        assert_eq!(read("Bearer ada:pw:1"), both("ada", "pw:1"));
        assert_eq!(read("Bearer pw"), both("default", "pw"));
        for bad in ["Basic", "Basic %%", "Basic YWRh", "Digest YWRhOnB3", "YWRhOnB3OjE="] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
