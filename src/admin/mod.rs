//! The HTTP endpoint (layer 5): the admin API that `trellis-cli` also uses, Prometheus metrics, the key API and
//! the dashboard.
//!
//! Handlers reach actors only through `Handles`. `openapi.json` documents the routes, and a test keeps the two in step.

mod admission;
mod blobs;
mod body;
mod causal;
mod condition;
mod dashboard;
mod drain;
mod error;
mod freeze;
mod grpc;
mod history;
mod indexes;
mod inspect;
mod jobs;
mod key_details;
mod keys;
mod list;
mod login;
mod metrics;
mod overview;
mod query;
mod response_body;
mod slow_log;
#[cfg(test)]
mod tests;
mod watch;

#[cfg(feature = "fuzzing")]
pub(crate) use self::grpc::fuzzing::fuzz_grpc;

use std::io;
use std::sync::Arc;

use actix_web::dev::ServerHandle;
use actix_web::http::header::{ALLOW, ContentType, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::from_fn;
use actix_web::{App, HttpMessage, HttpRequest, HttpResponse, HttpServer, Route, web};
use percent_encoding::percent_decode_str;

use self::error::ApiError;
use self::query::Query;
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::Error;
use crate::actors::control::pages;
use crate::base::database::stored_key;
use crate::base::limits::CLIENT_STALL_TIMEOUT;
use crate::base::user::User;
use crate::net::{PlainListener, end_stalled, limit_unsent, set_keepalive};

pub use grpc::serve_grpc;

/// One worker is enough for operators and scrapers, and can saturate several data arbiters with key requests.
const WORKERS: usize = 1;
/// The OpenAPI description of the routes.
const OPENAPI: &str = include_str!("openapi.json");

/// Serves the admin endpoint on `listener` until the handle stops it.
///
/// # Errors
/// Returns an error if the listener cannot be configured or registered.
pub fn serve(listener: PlainListener, handles: Handles) -> io::Result<ServerHandle> {
    end_stalled(&listener, CLIENT_STALL_TIMEOUT)?;
    limit_unsent(&listener)?;
    set_keepalive(&listener)?;

    let admit = admission::admit(&handles);
    let data = web::Data::new(handles);
    let tls = data.identity.tls.clone();
    let clock = data.clock;
    let app = move || {
        App::new()
            .app_data(data.clone())
            .wrap(from_fn(login::require_auth))
            .wrap(from_fn(freeze::refuse_abandoned))
            .wrap(from_fn(drain::close_when_draining))
            .wrap(from_fn(admission::refuse_over_limit))
            .configure(routes)
    };

    let server = HttpServer::new(app)
        .workers(WORKERS)
        .max_connections(admission::CONNECTIONS_MAX)
        .on_connect(move |stream, data| {
            admit(stream, data);
            freeze::add_guard(&clock, stream, data);
        })
        .disable_signals();
    let server = match tls {
        Some(tls) => server.listen_rustls_0_23(listener, tls.for_http())?,
        None => server.listen(listener)?,
    };

    let server = server.run();
    let handle = server.handle();
    actix_web::rt::spawn(server);
    Ok(handle)
}

/// A path and its handlers.
struct Page {
    path: &'static str,
    routes: Vec<(Method, Route)>,
}

fn get(path: &'static str, route: Route) -> Page {
    Page { path, routes: vec![(Method::GET, route)] }
}

fn post(path: &'static str, route: Route) -> Page {
    Page { path, routes: vec![(Method::POST, route)] }
}

fn jobs_page(path: &'static str, methods: &[Method]) -> Page {
    Page { path, routes: methods.iter().map(|method| (method.clone(), web::to(jobs::serve))).collect() }
}

/// Returns every path of the endpoint.
fn pages() -> Vec<Page> {
    let json_of =
        |path: &'static str| web::to(async move |handles: web::Data<Handles>| page(&handles, path.as_bytes()).await);
    let health =
        |path, page| Page { path, routes: [Method::GET, Method::HEAD].map(|method| (method, json_of(page))).into() };
    let action = |subject: &'static str, action: &'static str| {
        web::to(move |handles: web::Data<Handles>, id: web::Path<String>| async move {
            page(&handles, format!("POST v1/{subject}/{id}/{action}").as_bytes()).await
        })
    };
    let openapi = async || json(200, OPENAPI.to_owned());

    let key = vec![
        (Method::GET, keys::counted(web::to(keys::read))),
        (Method::HEAD, keys::counted(web::to(keys::read))),
        (Method::PUT, keys::counted(web::to(keys::store))),
        (Method::DELETE, keys::counted(web::to(keys::delete))),
    ];

    vec![
        get("/openapi.json", web::to(openapi)),
        health("/health/live", "health/live"),
        health("/health/ready", "health"),
        Page { path: "/", routes: [Method::GET, Method::HEAD].map(|method| (method, web::to(dashboard::file))).into() },
        get("/dashboard/{name}", web::to(dashboard::file)),
        get(inspect::PATH, keys::counted(web::to(inspect::inspect))),
        get(slow_log::PATH, web::to(slow_log::list)),
        jobs_page("/v1/jobs", &[Method::GET]),
        get(overview::JOB_COUNTS_PATH, web::to(overview::job_counts)),
        get("/v1/cluster", web::to(overview::cluster)),
        post("/v1/cluster/form", json_of("POST v1/cluster/form")),
        get(overview::CLIENTS_PATH, web::to(overview::clients)),
        get(overview::SLOW_LOG_PATH, web::to(overview::slow_log)),
        get("/metrics", web::to(metrics_page)),
        get("/v1/status", json_of("v1/status")),
        get("/v1/members", json_of("v1/members")),
        get("/v1/settings", json_of("v1/settings")),
        post("/v1/settings/{name}/reset", action("settings", "reset")),
        get("/v1/plan", json_of("v1/plan")),
        get("/v1/plan/join", web::to(forward_raw)),
        get("/v1/plan/leave/{id}", web::to(forward_raw)),
        get("/v1/plan/forget/{id}", web::to(forward_raw)),
        get("/v1/plan/share/{id}", web::to(forward_raw)),
        post("/v1/members/{id}/share", web::to(share)),
        get("/v1/ring", json_of("v1/ring")),
        get("/v1/ring/{key:.*}", web::to(ring_of)),
        post("/v1/members/{id}/forget", action("members", "forget")),
        post("/v1/members/{id}/leave", action("members", "leave")),
        post("/v1/members/{id}/stay", action("members", "stay")),
        jobs_page("/v1/jobs/{collection}", &[Method::GET, Method::POST]),
        jobs_page("/v1/jobs/{collection}/{id}", &[Method::GET, Method::PUT, Method::DELETE]),
        jobs_page("/v1/jobs/{collection}/{id}/retry", &[Method::POST]),
        jobs_page("/v1/routes", &[Method::GET]),
        jobs_page("/v1/routes/{id}", &[Method::GET, Method::PUT, Method::DELETE]),
        jobs_page("/v1/hooks", &[Method::GET]),
        jobs_page("/v1/hooks/{id}", &[Method::GET, Method::PUT, Method::DELETE]),
        jobs_page("/v1/keyspaces", &[Method::GET]),
        jobs_page("/v1/keyspaces/{name}", &[Method::GET, Method::PUT, Method::DELETE]),
        jobs_page("/v1/keyspaces/{name}/recover", &[Method::POST]),
        get("/v1/history/{key:.*}", keys::counted(web::to(history::list))),
        blobs::collection(),
        blobs::blob(),
        blobs::uploads(),
        blobs::upload(),
        get("/v1/indexes", web::to(indexes::list)),
        get("/v1/watch", web::to(watch::watch)),
        get(keys::LIST, keys::counted(web::to(list::list))),
        Page { path: "/v1/kv/{key:.*}", routes: key },
    ]
}

/// Registers the routes.
fn routes(app: &mut web::ServiceConfig) {
    // Each worker has its own budget, and there is one worker.
    app.app_data(web::Data::new(body::BodyBudget::default()));
    for Page { path, routes } in pages() {
        let allowed: Vec<&str> = routes.iter().map(|(method, _)| method.as_str()).collect();
        let allowed = allowed.join(", ");
        let refused = move || std::future::ready(not_allowed(&allowed));
        let mut resource = web::resource(path).default_service(web::to(refused));
        for (method, route) in routes {
            if path.starts_with(keys::PREFIX) {
                resource = resource.route(history::key_route().method(method.clone()));
                resource = resource.route(causal::key_route().method(method.clone()));
            }
            resource = resource.route(route.method(method));
        }
        app.service(resource);
    }
    app.default_service(web::to(async || refuse(Error::new(404, "not_found", "no such page"))));
}

/// Builds a 405 response that lists the allowed methods.
fn not_allowed(allowed: &str) -> HttpResponse {
    let message = format!("allowed methods: {allowed}");
    let mut refusal = refuse(Error::new(405, "method_not_allowed", &message));
    let allowed = HeaderValue::from_str(allowed).expect("method names are ASCII");
    refusal.headers_mut().insert(ALLOW, allowed);
    refusal
}

fn json(status: u16, body: String) -> HttpResponse {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    HttpResponse::build(status).content_type(ContentType::json()).body(body)
}

/// Builds an error response with the common JSON body.
fn refuse(error: Error) -> HttpResponse {
    let (status, body) = error.into_response();
    json(status, body)
}

async fn page(handles: &Handles, path: &[u8]) -> HttpResponse {
    let (status, body) = handles.admin(path).await;
    json(status, body)
}

/// Reads the key from the raw path, because actix-web's decoding would corrupt a key that is not UTF-8.
async fn ring_of(handles: web::Data<Handles>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let key: Vec<u8> = percent_decode_str(request.uri().path().splitn(4, '/').last().unwrap_or_default()).collect();
    // This route has always ignored unknown parameters.
    let database = request.query_string().split('&').find(|part| part.starts_with("db="));
    let database = Query::parse(database.unwrap_or_default(), &["db"])?.database()?;
    let user = request.extensions().get::<Arc<User>>().cloned();
    let path = [b"v1/ring/", &stored_key(database, &key)[..]].concat();
    let (status, body) = handles.admin_as(user.as_deref(), &path).await;
    Ok(json(status, body))
}

async fn share(handles: web::Data<Handles>, id: web::Path<String>, request: HttpRequest) -> HttpResponse {
    page(&handles, format!("POST v1/members/{id}/share?{}", request.query_string()).as_bytes()).await
}

/// Passes the raw path and query to the admin handler.
async fn forward_raw(handles: web::Data<Handles>, request: HttpRequest) -> HttpResponse {
    let target = request.uri().path_and_query().map_or("", |target| target.as_str());
    page(&handles, target.trim_start_matches('/').as_bytes()).await
}

async fn metrics_page(handles: web::Data<Handles>) -> HttpResponse {
    let report = handles.report().await;
    match report.not_live() {
        None => {
            let jobs = tokio::time::timeout(metrics::JOB_STATS_WAIT, handles.local.job_stats()).await;
            let health_report = handles.check_health(&report).await;
            let page = metrics::render(&report, &handles, &health_report, jobs.ok().and_then(Result::ok));
            HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(page)
        }
        // Totals that omit an unresponsive actor would look like counter resets.
        Some(reason) => json(503, pages::error("unavailable", &reason).to_string()),
    }
}
