//! Serves the dashboard, whose files are embedded in the binary. Its scripts use only the public API.

use actix_web::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use actix_web::{HttpRequest, HttpResponse};

use crate::actors::control::error::Error;

/// Allows only this node's own files and API. Trusted Types makes browsers refuse any string that is used as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, media type and content of each file.
const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("index.html")),
    ("/dashboard/style.css", "text/css; charset=utf-8", include_str!("style.css")),
    ("/dashboard/icon.svg", "image/svg+xml", include_str!("icon.svg")),
    ("/dashboard/api.js", SCRIPT, include_str!("api.js")),
    ("/dashboard/blobs.js", SCRIPT, include_str!("blobs.js")),
    ("/dashboard/charts.js", SCRIPT, include_str!("charts.js")),
    ("/dashboard/clients.js", SCRIPT, include_str!("clients.js")),
    ("/dashboard/deadjobs.js", SCRIPT, include_str!("deadjobs.js")),
    ("/dashboard/dom.js", SCRIPT, include_str!("dom.js")),
    ("/dashboard/format.js", SCRIPT, include_str!("format.js")),
    ("/dashboard/indexes.js", SCRIPT, include_str!("indexes.js")),
    ("/dashboard/job.js", SCRIPT, include_str!("job.js")),
    ("/dashboard/jobs.js", SCRIPT, include_str!("jobs.js")),
    ("/dashboard/json.js", SCRIPT, include_str!("json.js")),
    ("/dashboard/key.js", SCRIPT, include_str!("key.js")),
    ("/dashboard/keys.js", SCRIPT, include_str!("keys.js")),
    ("/dashboard/keyspaces.js", SCRIPT, include_str!("keyspaces.js")),
    ("/dashboard/main.js", SCRIPT, include_str!("main.js")),
    ("/dashboard/members.js", SCRIPT, include_str!("members.js")),
    ("/dashboard/overview.js", SCRIPT, include_str!("overview.js")),
    ("/dashboard/problems.js", SCRIPT, include_str!("problems.js")),
    ("/dashboard/rights.js", SCRIPT, include_str!("rights.js")),
    ("/dashboard/ring.js", SCRIPT, include_str!("ring.js")),
    ("/dashboard/routes.js", SCRIPT, include_str!("routes.js")),
    ("/dashboard/slowlog.js", SCRIPT, include_str!("slowlog.js")),
];

pub(super) fn has_file(path: &str) -> bool {
    FILES.iter().any(|file| file.0 == path)
}

pub(super) async fn file(request: HttpRequest) -> HttpResponse {
    let Some((_, media_type, content)) = FILES.iter().find(|file| file.0 == request.path()) else {
        return super::refuse(Error::new(404, "not_found", "no such file"));
    };
    HttpResponse::Ok()
        .content_type(*media_type)
        .insert_header((CONTENT_SECURITY_POLICY, POLICY))
        .insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .insert_header((X_FRAME_OPTIONS, "DENY"))
        .insert_header((REFERRER_POLICY, "same-origin"))
        .insert_header((CACHE_CONTROL, "no-cache"))
        .body(*content)
}
