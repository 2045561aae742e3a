//! Downloads, with byte ranges and conditional requests.

use actix_web::body::SizedStream;
use actix_web::http::header::{
    ACCEPT_RANGES, ByteRangeSpec, CACHE_CONTROL, CONTENT_RANGE, ContentType, ETag, EntityTag, IF_RANGE, IfNoneMatch,
    Range, X_CONTENT_TYPE_OPTIONS,
};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::actors::blobs::BlobError;
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::Error;
use crate::admin::error::ApiError;
use crate::admin::refuse;

pub(super) async fn serve(handles: web::Data<Handles>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let blobs = handles.blobs();
    let hash = super::hash_in_path(&request)?;
    let size = blobs.stat(hash).await?.ok_or(BlobError::NotFound)?;

    let etag = EntityTag::new_strong(hash.to_string());
    let mut response = HttpResponse::Ok();
    response.insert_header(ETag(etag.clone())).insert_header((CACHE_CONTROL, "no-cache"));
    if is_cached(&request, &etag) {
        return Ok(response.status(StatusCode::NOT_MODIFIED).finish());
    }

    let range = match requested_range(&request, &etag).map(|range| range.to_satisfiable_range(size)) {
        None => 0..size,
        Some(None) => return Ok(unsatisfiable(size)),
        Some(Some((first, last))) => {
            response.status(StatusCode::PARTIAL_CONTENT);
            response.insert_header((CONTENT_RANGE, format!("bytes {first}-{last}/{size}")));
            first..last + 1
        }
    };

    let length = range.end - range.start;
    let mut parts =
        if request.method() == Method::HEAD { stream::empty().boxed_local() } else { blobs.read(hash, range).await? }
            .fuse();
    // A failure in the first chunk gets an error status. A later one can only close the connection.
    let first = parts.try_next().await?;

    Ok(response
        .content_type(ContentType::octet_stream())
        .insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .insert_header((ACCEPT_RANGES, "bytes"))
        .body(SizedStream::new(length, stream::iter(first.map(Ok)).chain(parts))))
}

fn is_cached(request: &HttpRequest, etag: &EntityTag) -> bool {
    request.get_header().is_some_and(|header| match header {
        IfNoneMatch::Any => true,
        IfNoneMatch::Items(tags) => tags.iter().any(|tag| tag.weak_eq(etag)),
    })
}

/// Returns the range to send. As RFC 9110 allows, a malformed header or one with several ranges is ignored.
fn requested_range(request: &HttpRequest, etag: &EntityTag) -> Option<ByteRangeSpec> {
    let is_current = request.headers().get(IF_RANGE).is_none_or(|tag| tag.as_bytes() == etag.to_string().as_bytes());
    match request.get_header()? {
        Range::Bytes(mut ranges) if ranges.len() == 1 && is_current && request.method() == Method::GET => ranges.pop(),
        _ => None,
    }
}

fn unsatisfiable(size: u64) -> HttpResponse {
    let message = format!("the range is outside the blob, which has {size} bytes");
    let mut response = refuse(Error::new(416, "bad_range", &message));
    response.headers_mut().insert(CONTENT_RANGE, format!("bytes */{size}").parse().expect("the text is ASCII"));
    response
}
