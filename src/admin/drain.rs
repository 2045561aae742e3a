//! Closes HTTP connections between requests while the node drains.

use std::sync::atomic::Ordering;

use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::{ConnectionType, StatusCode};
use actix_web::middleware::Next;
use actix_web::{Error, web};

use super::admission::PROBES;
use crate::actors::connection::handles::Handles;

/// Makes a draining node wait for the request, and adds `Connection: close` to the response.
pub(super) async fn close_when_draining<B: MessageBody>(
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<B>, Error> {
    let handles = request.app_data::<web::Data<Handles>>().expect("registered at startup").clone();
    let in_flight = handles.services().drain.track_http_request();
    let mut response = next.call(request).await?;
    drop(in_flight);
    if handles.services().drain.has_begun() {
        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
    }
    let is_refused =
        response.status() == StatusCode::SERVICE_UNAVAILABLE && handles.census.stopping.load(Ordering::Relaxed);
    if is_refused && !PROBES.contains(&response.request().path()) {
        // The port stays open for health probes. Any other request that comes too late gets no response, as on the
        // other protocols: its connection closes when the endpoint stops.
        std::future::pending::<()>().await;
    }
    Ok(response)
}
