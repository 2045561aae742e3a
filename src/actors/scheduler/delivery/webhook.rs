//! HTTP routes: builds Standard Webhooks requests and interprets the responses. Errors never quote a URL, secret or
//! header value.

use std::collections::BTreeMap;
use std::error::Error;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{HeaderMap, Method, Request, Uri};
use jiff::fmt::rfc2822::DateTimeParser;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use ring::hmac;

use super::{Delivery, Response};
use crate::base::hlc::UnixMs;
use crate::net::http_client::{HttpClient, HttpError};
use crate::protocol::base64;

const URL_BYTES_MAX: usize = 8 * 1024;
const SECRET_BYTES_MAX: usize = 1024;
const HEADERS_MAX: usize = 64;
const HEADER_BYTES_MAX: usize = 16 * 1024;
const ERROR_CHARS_MAX: usize = 200;
/// Headers that control framing or the connection.
const RESERVED: &[&str] =
    &["connection", "content-length", "expect", "host", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];
const RESERVED_PREFIXES: &[&str] = &["proxy-", "trellis-", "webhook-"];
/// Escaped in `trellis-*` headers, as is all non-ASCII text.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'+').add(b',').add(b'"');

/// Returns the HMAC key for a secret: the base64 after `whsec_`, or else the text itself.
pub(crate) fn parse_secret(text: &str) -> Result<Vec<u8>, String> {
    if text.is_empty() || text.len() > SECRET_BYTES_MAX {
        return Err(format!("must have 1 to {SECRET_BYTES_MAX} bytes"));
    }
    let Some(encoded) = text.trim().strip_prefix("whsec_") else { return Ok(text.into()) };
    let padded = format!("{encoded:=<width$}", width = encoded.len().next_multiple_of(4));
    base64::decode(padded.as_bytes()).ok_or_else(|| "the text after whsec_ must be base64".into())
}

/// Returns the URL without its userinfo, and the userinfo as an `Authorization` value.
pub(super) fn parse_url(url: &str) -> Result<(Uri, Option<String>), String> {
    if url.len() > URL_BYTES_MAX {
        return Err(format!("longer than {URL_BYTES_MAX} bytes"));
    }
    if url.contains(|c: char| c.is_control() || c.is_whitespace()) {
        return Err("spaces and control characters must be percent-encoded".into());
    }
    let is_http = |scheme: &str| scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    let (scheme, rest) =
        url.split_once("://").filter(|(scheme, _)| is_http(scheme)).ok_or("must start with http:// or https://")?;
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (userinfo, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let path = utf8_percent_encode(path.strip_prefix('/').unwrap_or(path), CONTROLS);
    let uri = Uri::try_from(format!("{scheme}://{address}/{path}")).map_err(|error| format!("not a URL: {error}"))?;
    // `Uri` treats an invalid port as absent.
    if uri.host() != Some(address) && uri.port_u16().is_none_or(|port| port == 0) {
        return Err("the port must be a number from 1 to 65535".into());
    }
    let authorization = (!userinfo.is_empty()).then(|| {
        let separator = (!userinfo.contains(':')).then_some(b':');
        format!("Basic {}", base64::encode(&percent_decode_str(userinfo).chain(separator).collect::<Vec<_>>()))
    });
    Ok((uri, authorization))
}

pub(super) fn parse_headers(headers: &BTreeMap<String, String>) -> Result<HeaderMap, String> {
    let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if headers.len() > HEADERS_MAX || bytes > HEADER_BYTES_MAX {
        return Err(format!("the limit is {HEADERS_MAX} headers and {HEADER_BYTES_MAX} bytes"));
    }
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        let name = HeaderName::try_from(name).map_err(|_| "a header name is empty or has an invalid character")?;
        let text = name.as_str();
        if RESERVED.contains(&text) || RESERVED_PREFIXES.iter().any(|prefix| text.starts_with(prefix)) {
            return Err(format!("{name} is a reserved header"));
        }
        let value = HeaderValue::try_from(value).map_err(|_| format!("the value of {name} has a control character"))?;
        if map.insert(&name, value).is_some() {
            return Err(format!("{name} is given twice"));
        }
    }
    Ok(map)
}

pub(super) fn request(
    url: &str,
    secret: Option<&[u8]>,
    headers: &BTreeMap<String, String>,
    delivery: Delivery<'_>,
) -> Result<Request<Full<Bytes>>, HttpError> {
    let (uri, authorization) = parse_url(url)?;
    let mut headers = parse_headers(headers)?;
    let escape = |text| HeaderValue::try_from(utf8_percent_encode(text, ESCAPED).to_string());
    let timestamp = delivery.now / 1000;

    headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));
    headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(concat!("trellis/", env!("CARGO_PKG_VERSION"))));
    if let Some(authorization) = authorization {
        headers.entry(AUTHORIZATION).or_insert(authorization.try_into()?);
    }

    headers.insert("webhook-id", delivery.id.try_into()?);
    headers.insert("webhook-timestamp", timestamp.into());
    if let Some(secret) = secret {
        headers.insert("webhook-signature", sign(secret, delivery.id, timestamp, delivery.payload).try_into()?);
    }

    headers.insert("trellis-collection", escape(delivery.collection)?);
    headers.insert("trellis-job", escape(delivery.job_id)?);
    headers.insert("trellis-trigger-ms", delivery.trigger_ms.into());
    headers.insert("trellis-attempt", delivery.attempt.into());

    let mut request = Request::builder().method(Method::POST).uri(uri).body(Full::new(delivery.payload.clone()))?;
    *request.headers_mut() = headers;
    Ok(request)
}

fn sign(secret: &[u8], id: &str, timestamp: u64, payload: &[u8]) -> String {
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
    mac.update(format!("{id}.{timestamp}.").as_bytes());
    mac.update(payload);
    format!("v1,{}", base64::encode(mac.sign().as_ref()))
}

pub(super) async fn send(client: &HttpClient, request: Request<Full<Bytes>>, now: impl Fn() -> UnixMs) -> Response {
    let head = match client.send(request).await {
        Ok(head) => head,
        Err(error) => return Response::failed(root_cause(&*error)),
    };
    let retry_after_ms = head.headers.get(RETRY_AFTER).and_then(|value| retry_after_ms(value.to_str().ok()?, now()));
    Response { retry_after_ms, ..Response::http(head.status.as_u16()) }
}

fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string().chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect()
}

/// Parses `Retry-After`, which is a number of seconds or a date.
fn retry_after_ms(text: &str, now: UnixMs) -> Option<u64> {
    if let Ok(seconds) = text.parse::<u64>() {
        return Some(seconds.saturating_mul(1000));
    }
    let date = DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text).ok()?;
    Some(u64::try_from(date.as_millisecond()).ok()?.saturating_sub(now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_the_standard_webhooks_example() {
        let key = parse_secret("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
        let signature = sign(&key, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, br#"{"test": 2432232314}"#);
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn secrets_are_base64_or_text() {
        for text in ["whsec_YWI=", "whsec_YWI", "whsec_YWI=\n", "ab"] {
            assert_eq!(parse_secret(text).unwrap(), b"ab");
        }
        assert!(["", "whsec_", "whsec_!"].iter().all(|text| parse_secret(text).is_err()));
    }

    #[test]
    fn urls_are_normalised_or_refused() {
        for (url, expected) in [
            ("HTTPS://a.example?x=@#f", "https://a.example/?x=@"),
            ("http://u:p@ss@[2001:db8::1]:81/é", "http://[2001:db8::1]:81/%C3%A9"),
            ("http://[2001:db8::1]", "http://[2001:db8::1]/"),
        ] {
            assert_eq!(parse_url(url).unwrap().0.to_string(), expected);
        }
        for url in ["", "a", "ftp://a", "http://", "http://a:65536", "http://a:0", "http://a:x", "http://a/\r\nb"] {
            assert!(parse_url(url).is_err(), "{url}");
        }
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let date = "Thu, 01 Jan 1970 00:01:00 GMT";
        assert_eq!(retry_after_ms("7", 500), Some(7_000));
        assert_eq!(retry_after_ms(date, 500), Some(59_500));
        assert_eq!(retry_after_ms(date, 70_000), Some(0));
        assert_eq!(retry_after_ms("-1", 0), None);
    }
}
