//! `GET /v1/indexes`, which lists the search indexes that a user may read.

use std::sync::Arc;

use actix_web::http::header::CACHE_CONTROL;
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use serde_json::{Value as Json, json};

use super::error::ApiError;
use super::query::Query;
use crate::actors::connection::handles::Handles;
use crate::actors::router::DescribeIndex;
use crate::actors::runtime::task::join_all;
use crate::base::reply::STOPPING;
use crate::base::user::User;
use crate::commands::access::may_describe_index;
use crate::search::Definition;
use crate::types::collection::CollectionType;

/// Describing an index asks every member.
const LISTED_MAX: usize = 200;

pub(super) async fn list(handles: web::Data<Handles>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    Query::parse(request.query_string(), &[])?;
    let user = request.extensions().get::<Arc<User>>().cloned();
    let all = handles.catalog().indexes().load_full();
    let is_visible =
        |it: &&Arc<Definition>| user.as_ref().is_none_or(|user| may_describe_index(user, (&it.name, &it.prefixes)));
    let visible = Vec::from_iter(all.iter().filter(is_visible));
    let indexes = join_all(visible.iter().take(LISTED_MAX).map(|index| describe(&handles, index))).await;
    let page = json!({ "indexes": indexes, "total": visible.len() });
    Ok(HttpResponse::Ok().insert_header((CACHE_CONTROL, "no-store")).json(&page))
}

async fn describe(handles: &Handles, index: &Arc<Definition>) -> Json {
    let text = |bytes: &[u8]| Json::from(String::from_utf8_lossy(bytes));
    let mut json = json!({
        "name": index.name,
        "key_type": if index.key_type == CollectionType::Json { "json" } else { "hash" },
        "prefixes": Json::from_iter(index.prefixes.iter().map(|prefix| text(prefix))),
    });
    match handles.routers[0].send(DescribeIndex(index.clone())).await.unwrap_or_else(|_| Err(STOPPING.into())) {
        Err(error) => json["error"] = text(&error.0),
        Ok(status) => {
            json["status"] = json!({
                "documents": status.documents,
                "bytes": status.bytes,
                "progress": status.share_done().unwrap_or(1.0),
                "lacks_memory": status.lacks_memory,
                "failures": status.failures,
                "last_failure": status.last_failure.map(|it| json!({ "key": text(&it.key), "reason": it.reason })),
            });
        }
    }
    json
}
