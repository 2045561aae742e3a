//! `GET /v1/kv`: lists keys in pages, in `SCAN` order. A scan can resume at any key, so a page can end exactly at its
//! limit.

use std::time::Duration;

use actix_web::http::header::ContentType;
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde_json::{Value as Json, json};

use super::body::BodyBudget;
use super::error::{ApiError, unexpected};
use super::key_details::{self, KeyDetails};
use super::keys::{PREFIX, ask_resp, level};
use super::query::Query;
use super::response_body::ResponseBody;
use crate::actors::connection::handles::Handles;
use crate::actors::connection::{HttpKeyRequest, HttpOperation};
use crate::actors::router::cursor_at;
use crate::base::database::stored_key;
use crate::base::level::Level;
use crate::base::limits::KEY_BYTES_MAX;
use crate::base::reply::Wire;
use crate::base::user::{Denied, User};
use crate::commands::equivalents;
use crate::commands::request::ClusterOp;
use crate::protocol::key_query::KeyQuery;
use crate::protocol::resp::value::Value;

const PARAMETERS: &[&str] = &["prefix", "match", "details", "cursor", "limit", "consistency", "db"];
/// Default number of keys per page.
const LIMIT_DEFAULT: usize = 1_000;
/// Maximum number of keys per page.
const LIMIT_MAX: usize = 10_000;
/// Maximum total size of the keys in a page, unless the first key alone is larger.
const PAGE_BYTES_MAX: usize = 1024 * 1024;
/// Approximate number of keys examined per step of a prefix search.
const SEARCH_STEP_KEYS: usize = 4_096;
/// A search returns a partial page after this time, so that the client sees progress.
const SEARCH_MAX: Duration = Duration::from_secs(1);

/// The bytes that are percent-encoded in key paths.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The parameters of a list request.
struct ListParams {
    database: u8,
    /// The requested glob pattern, or the prefix as one.
    pattern: Option<Bytes>,
    has_details: bool,
    cursor: u64,
    limit: usize,
    level: Level,
}

impl ListParams {
    fn read(request: &HttpRequest, handles: &Handles) -> Result<Self, ApiError> {
        let query = Query::parse(request.query_string(), PARAMETERS)?;
        let database = query.database()?;
        let prefix = query.value("prefix");
        let pattern = query.value("match");
        if prefix.is_some() && pattern.is_some() {
            return Err(ApiError::malformed("`prefix` cannot be combined with `match`"));
        }
        if prefix.or(pattern).is_some_and(|text| text.len() > KEY_BYTES_MAX) {
            return Err(ApiError::LongKey);
        }

        let wanted = format!("a number from 1 to {LIMIT_MAX}");
        let limit = query.read("limit", &wanted, |text| match text {
            "" => Some(LIMIT_DEFAULT),
            text => number(text, 10).and_then(|n| usize::try_from(n).ok()).filter(|n| (1..=LIMIT_MAX).contains(n)),
        })?;
        let cursor = query.read("cursor", "the cursor of the previous page, or empty", |text| match text {
            "" => Some(0),
            text => number(text, 16),
        })?;

        Ok(Self {
            database,
            pattern: pattern.map(Bytes::copy_from_slice).or(prefix.or((database != 0).then_some(&[][..])).map(glob)),
            has_details: query.read("details", "true or false", |text| text.parse().ok())?.unwrap_or(false),
            cursor: cursor.unwrap_or(0),
            limit: limit.unwrap_or(LIMIT_DEFAULT),
            level: level(&query)?
                .or_else(|| handles.view.load().keyspaces.level_of(&stored_key(database, &listed_prefix(&query))))
                .unwrap_or(handles.settings.consistency),
        })
    }
}

/// The text that every listed key starts with.
fn listed_prefix(query: &Query) -> Vec<u8> {
    match query.value("match") {
        Some(pattern) => KeyQuery::matching(pattern).literal_prefix(),
        None => query.value("prefix").unwrap_or_default().to_vec(),
    }
}

/// Checks that the user may see every key that the query could list.
pub(super) fn authorize(user: &User, query: &str) -> Result<(), Denied> {
    let Ok(query) = Query::parse(query, PARAMETERS) else { return equivalents::listing(user, b"") };
    let has_details = query.value("details") == Some(b"true");
    let check = if has_details { equivalents::detailed_listing } else { equivalents::listing };
    check(user, &listed_prefix(&query))
}

#[derive(Serialize)]
struct ListPage {
    cursor: Option<String>,
    keys: Vec<ListedKey>,
}

#[derive(Serialize)]
struct ListedKey {
    #[serde(flatten)]
    name: Json,
    #[serde(flatten)]
    details: Option<KeyDetails>,
}

/// Parses a number that has only lowercase digits and no sign.
fn number(text: &str, radix: u32) -> Option<u64> {
    let is_plain = text.chars().all(|digit| digit.is_digit(radix) && !digit.is_ascii_uppercase());
    if is_plain { u64::from_str_radix(text, radix).ok() } else { None }
}

/// Returns a glob pattern that matches keys starting with `prefix`.
fn glob(prefix: &[u8]) -> Bytes {
    let mut glob = Vec::with_capacity(prefix.len() + 1);
    for byte in prefix {
        if b"*?[\\".contains(byte) {
            glob.push(b'\\');
        }
        glob.push(*byte);
    }
    glob.push(b'*');
    glob.into()
}

/// `GET`.
pub(super) async fn list(
    handles: web::Data<Handles>,
    budget: web::Data<BodyBudget>,
    request: HttpRequest,
) -> Result<HttpResponse, ApiError> {
    let params = ListParams::read(&request, &handles)?;
    budget.check()?;

    let mut keys = Vec::new();
    let mut cursor = params.cursor;
    let began = handles.clock.monotonic();
    loop {
        let (next, found) = step(&handles, &params, cursor, params.limit - keys.len()).await?;
        keys.extend(found);
        cursor = next;
        let bytes: usize = keys.iter().map(Bytes::len).sum();
        let is_full = keys.len() >= params.limit || bytes >= PAGE_BYTES_MAX;
        if cursor == 0 || is_full || began.elapsed() >= SEARCH_MAX {
            break;
        }
    }

    // A scan's replies omit the database prefix, but its order depends on it.
    let at = |key: &[u8]| cursor_at(&stored_key(params.database, key));
    let mut next = cut(&mut keys, params.limit, PAGE_BYTES_MAX, at).unwrap_or(cursor);
    let mut details = Vec::new().into_iter();
    if params.has_details {
        details = key_details::read(&handles, params.database, &keys).await?.into_iter();
        next = cut(&mut keys, details.len(), usize::MAX, at).unwrap_or(next);
    }
    let cursor = if next == 0 { None } else { Some(format!("{next:x}")) };

    let describe = |key: &Bytes| match params.database {
        0 => key_json(key),
        database => {
            // `/v1/kv/{key}` addresses only database 0.
            let path = format!("{}?db={database}&key={}", super::inspect::PATH, percent_encode(key, ESCAPED));
            json!({ "key": str::from_utf8(key).ok(), "path": path })
        }
    };
    let listed = |key| ListedKey {
        name: describe(key),
        details: if params.has_details { Some(details.next().unwrap_or_default()) } else { None },
    };

    let page = ListPage { cursor, keys: keys.iter().map(listed).collect() };
    let body = serde_json::to_vec(&page).expect("a page has only string keys");
    Ok(HttpResponse::Ok().content_type(ContentType::json()).body(ResponseBody::new(&handles, body.into())))
}

/// Scans about `wanted` keys and returns them with the next cursor, which is 0 at the end.
async fn step(
    handles: &Handles,
    params: &ListParams,
    cursor: u64,
    wanted: usize,
) -> Result<(u64, Vec<Bytes>), ApiError> {
    let count = if params.pattern.is_some() { SEARCH_STEP_KEYS.max(wanted) } else { wanted };
    let scan = ClusterOp::Scan {
        cursor,
        pattern: params
            .pattern
            .as_deref()
            .map(|glob| KeyQuery { database: params.database, ..KeyQuery::matching(glob) }.encode()),
        count: count as u64,
        nothing: false,
        replicas: false,
    };
    let request =
        HttpKeyRequest { wanted: HttpOperation::Scan(scan), name: "http_list", wire: Wire::Resp3, level: params.level };
    decode_scan(ask_resp(handles, b"", request).await?).ok_or_else(unexpected)
}

/// Decodes a `SCAN` reply into its cursor and keys.
fn decode_scan(reply: Value) -> Option<(u64, Vec<Bytes>)> {
    let bulk = |value| if let Value::Bulk(bytes) = value { Some(bytes) } else { None };
    let Value::Array(parts) = reply else { return None };
    let [cursor, Value::Array(keys)] = <[Value; 2]>::try_from(parts).ok()? else { return None };
    let cursor = std::str::from_utf8(&bulk(cursor)?).ok()?.parse().ok()?;
    Some((cursor, keys.into_iter().map(bulk).collect::<Option<_>>()?))
}

/// Truncates a page to `limit` keys and `bytes_max` bytes, and returns the cursor of the first key removed. Keys with
/// the same cursor stay together, so deliberately colliding keys can exceed the limit.
fn cut(keys: &mut Vec<Bytes>, limit: usize, bytes_max: usize, at: impl Fn(&[u8]) -> u64) -> Option<u64> {
    let mut bytes = 0;
    let fit = keys.iter().take(limit).take_while(|key| {
        bytes += key.len();
        bytes <= bytes_max
    });
    let fit = fit.count().max(1);
    let next = at(keys.get(fit)?);
    let before = keys.partition_point(|key| at(key) < next);
    let end = if before > 0 { before } else { keys.partition_point(|key| at(key) <= next) };
    let next = keys.get(end).map(|key| at(key));
    keys.truncate(end);
    next
}

/// Describes a key in JSON: its text if it is UTF-8, and its unambiguous percent-encoded path.
fn key_json(key: &[u8]) -> Json {
    let path = if key.is_empty() { None } else { Some(format!("{PREFIX}{}", percent_encode(key, ESCAPED))) };
    json!({ "key": std::str::from_utf8(key).ok(), "path": path })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::glob::matches;
    use proptest::prelude::*;

    #[test]
    fn pages_end_at_a_cursor_boundary() {
        let at = |key: &[u8]| u64::from(key[0]);
        let cut = |keys: &str, limit, bytes| {
            let mut keys: Vec<Bytes> = keys.split(' ').map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
            let next = super::cut(&mut keys, limit, bytes, at);
            (keys.len(), next.map(|next| next as u8 as char))
        };
        assert_eq!(cut("a b c", 3, 9), (3, None));
        assert_eq!(cut("a b c", 2, 9), (2, Some('c')));
        assert_eq!(cut("a b1 b2 c", 2, 99), (1, Some('b')), "keys with one cursor stay together");
        assert_eq!(cut("a1 a2 a3 b", 2, 99), (3, Some('b')), "even if they exceed the limit");
        assert_eq!(cut("a1 a2 a3", 2, 99), (3, None));
        assert_eq!(cut("aaa bbb ccc", 3, 7), (2, Some('c')));
        assert_eq!(cut("aaa bbb ccc", 3, 1), (1, Some('b')), "one key is always given");
    }

    #[test]
    fn a_key_has_text_if_it_is_text_and_always_a_path() {
        assert_eq!(key_json(b"a/b c"), json!({ "key": "a/b c", "path": "/v1/kv/a%2Fb%20c" }));
        assert_eq!(key_json(b"\xff."), json!({ "key": null, "path": "/v1/kv/%FF." }));
        assert_eq!(key_json(b""), json!({ "key": "", "path": null }));
    }

    #[test]
    fn numbers_are_digits_alone() {
        assert_eq!((number("10", 10), number("ff", 16), number("0", 16)), (Some(10), Some(255), Some(0)));
        for bad in ["+1", "-1", "1 ", "٣", "FF", "ffffffffffffffff0"] {
            assert_eq!(number(bad, 16), None, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn a_prefix_glob_matches_only_that_prefix(
            prefix in "[ab*?\\[\\]\\\\^-]{0,6}", text in "[ab*?\\[\\]\\\\^-]{0,8}", rest in ".{0,3}",
        ) {
            let glob = glob(prefix.as_bytes());
            let begins = format!("{prefix}{rest}");
            prop_assert!(matches(&glob, begins.as_bytes()));
            prop_assert_eq!(matches(&glob, text.as_bytes()), text.starts_with(&prefix));
        }

        #[test]
        fn key_paths_round_trip(key in prop::collection::vec(any::<u8>(), 1..40)) {
            let key_json = key_json(&key);
            let path = key_json["path"].as_str().and_then(|path| path.strip_prefix(PREFIX)).expect("a path");
            prop_assert_eq!(super::super::query::key(path).expect("a key"), key);
        }
    }
}
