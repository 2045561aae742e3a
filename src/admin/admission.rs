//! Limits the connections of the HTTP endpoint, and keeps some for health probes and monitoring.

use std::any::Any;
use std::sync::Arc;

use actix_web::body::{EitherBody, MessageBody};
use actix_web::dev::{Extensions, ServiceRequest, ServiceResponse};
use actix_web::http::ConnectionType;
use actix_web::middleware::Next;

use super::refuse;
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::Error;

/// Connections that are always admitted. Further ones count towards `--max-connections`, which protects the file
/// descriptors that members need.
const OWN_MAX: usize = 192;
const ADMITTED_MAX: usize = 4_096;
/// Connections beyond those serve one request each, and only for these paths.
pub(super) const PROBES: [&str; 4] = ["/health/live", "/health/ready", "/metrics", "/v1/status"];
pub(super) const CONNECTIONS_MAX: usize = ADMITTED_MAX + 256;

/// Marks a connection that was not admitted.
struct OverLimit;

/// Returns the function to call for each new connection. An admitted one holds its permits until it closes.
pub(super) fn admit(handles: &Handles) -> impl Fn(&dyn Any, &mut Extensions) + Send + Sync + use<> {
    let tracker = handles.census.clone();
    let admitted = Arc::new(());
    move |_, data| {
        let count = Arc::strong_count(&admitted);
        let client = (OWN_MAX < count && count <= ADMITTED_MAX).then(|| tracker.clone().admit_client()).flatten();
        if count <= OWN_MAX || client.is_some() {
            data.insert((admitted.clone(), client));
        } else {
            data.insert(OverLimit);
        }
    }
}

pub(super) async fn refuse_over_limit<B: MessageBody>(
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<EitherBody<B>>, actix_web::Error> {
    let is_over_limit = request.conn_data::<OverLimit>().is_some();
    let mut response = if is_over_limit && !PROBES.contains(&request.path()) {
        let refusal = refuse(Error::new(503, "busy", "too many connections"));
        request.into_response(refusal).map_into_right_body()
    } else {
        next.call(request).await?.map_into_left_body()
    };
    if is_over_limit {
        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
    }
    Ok(response)
}
