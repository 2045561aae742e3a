//! The S3 operations that backups use: <https://docs.aws.amazon.com/AmazonS3/latest/API/>.

use std::io;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{CONTENT_RANGE, ETAG, RANGE};
use roxmltree::Node;
use rusty_s3::{Method, UrlStyle};

use super::credentials::{Credentials, now};
use super::http::{Call, Cause, Error, Reply, Server, field};
use super::settings::Settings;

/// The most names that S3 lists at once.
pub(super) const PAGE_NAMES: usize = 1_000;
const PAGES_MAX: usize = 10_000;
const SIGNATURE_SECONDS: u64 = 900;

/// How far below a prefix a listing goes.
pub(super) enum Depth {
    /// Deeper objects appear as their first segment, with its slash.
    One,
    All,
}

pub(super) struct Bucket {
    address: rusty_s3::Bucket,
    server: Server,
    credentials: Credentials,
}

/// A request before it is signed.
struct Operation<'a> {
    name: &'static str,
    method: Method,
    key: &'a str,
    query: Vec<(&'a str, &'a str)>,
    range: Option<String>,
    body: Bytes,
}

impl<'a> Operation<'a> {
    fn new(name: &'static str, method: Method, key: &'a str, query: &[(&'a str, &'a str)]) -> Self {
        Self { name, method, key, query: query.to_vec(), range: None, body: Bytes::new() }
    }
}

impl Bucket {
    pub(super) fn from_environment(name: &str) -> io::Result<Self> {
        let settings = Settings::load()?;
        let (endpoint, is_aws) = settings.endpoint("s3")?;

        // Other stores rarely have a host name for each bucket, and AWS's certificate covers only one label.
        let is_label = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
        let style = match settings.of_profile("s3.addressing_style") {
            Some("virtual") => UrlStyle::VirtualHost,
            None | Some("auto") if is_aws && is_label => UrlStyle::VirtualHost,
            _ => UrlStyle::Path,
        };

        let address = rusty_s3::Bucket::new(endpoint, style, name.to_owned(), settings.region()?);
        let address = address.map_err(|_| io::Error::other("the bucket and the endpoint do not form a host name"))?;
        let credentials = Credentials::find(&settings)?;
        Ok(Self { server: settings.server(address.base_url())?, address, credentials })
    }

    fn send(&self, mut operation: Operation<'_>) -> Result<Reply, Error> {
        operation.query.sort_unstable();
        // Each attempt is signed anew, because the signature or the credentials may have expired.
        self.server.send(operation.name, &|| {
            let keys = self.credentials.get()?;
            let url = rusty_s3::signing::sign(
                &now(),
                operation.method,
                self.address.object_url(operation.key),
                &keys.id,
                &keys.secret,
                keys.token.as_deref(),
                self.address.region(),
                SIGNATURE_SECONDS,
                operation.query.iter().copied(),
                std::iter::empty(),
            );
            let header = operation.range.clone().map(|range| (RANGE, range));
            Ok(Call { method: operation.method, url, header, body: operation.body.clone() })
        })
    }

    pub(super) fn put(&self, key: &str, body: Bytes) -> io::Result<()> {
        self.send(Operation { body, ..Operation::new("PutObject", Method::Put, key, &[]) })?;
        Ok(())
    }

    /// Returns up to `length` bytes from `start`, and the object's size. A missing object is `NotFound`.
    pub(super) fn get(&self, key: &str, start: u64, length: usize) -> io::Result<(Bytes, u64)> {
        let range = Some(format!("bytes={start}-{}", start + length as u64 - 1));
        let reply = match self.send(Operation { range, ..Operation::new("GetObject", Method::Get, key, &[]) }) {
            // An empty object has no ranges.
            Err(Error::Refused { status: StatusCode::RANGE_NOT_SATISFIABLE, .. }) if start == 0 => {
                return Ok((Bytes::new(), 0));
            }
            reply => reply?,
        };

        let size = match reply.header(&CONTENT_RANGE) {
            Some(range) => range.rsplit_once('/').and_then(|(_, size)| size.parse().ok()),
            None => (start == 0).then_some(reply.body.len() as u64),
        };
        Ok((reply.body, size.ok_or_else(|| missing("GetObject", "Content-Range"))?))
    }

    pub(super) fn exists(&self, key: &str) -> io::Result<bool> {
        match self.get(key, 0, 1) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Succeeds if the object does not exist.
    pub(super) fn delete(&self, key: &str) -> io::Result<()> {
        match self.send(Operation::new("DeleteObject", Method::Delete, key, &[])) {
            Err(error) if !error.has_cause(Cause::NoSuchKey) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// The names that follow `prefix`. Reads no further page once it has `enough`.
    pub(super) fn list(&self, prefix: &str, depth: Depth, enough: usize) -> io::Result<Vec<String>> {
        let mut query = vec![("list-type", "2"), ("prefix", prefix)];
        if matches!(depth, Depth::One) {
            query.push(("delimiter", "/"));
        }

        let mut names = Vec::new();
        self.pages("ListObjectsV2", &query, &[("continuation-token", "NextContinuationToken")], &mut |page| {
            let keys = page.children().filter_map(|item| field(item, "Key").or_else(|| field(item, "Prefix")));
            names.extend(keys.filter_map(|key| key.strip_prefix(prefix)).map(str::to_owned));
            names.len() < enough
        })?;
        Ok(names)
    }

    /// The name after `prefix` and the ID of each unfinished upload.
    pub(super) fn list_uploads(&self, prefix: &str) -> io::Result<Vec<(String, String)>> {
        let mut uploads = Vec::new();
        let markers = [("key-marker", "NextKeyMarker"), ("upload-id-marker", "NextUploadIdMarker")];
        self.pages("ListMultipartUploads", &[("uploads", ""), ("prefix", prefix)], &markers, &mut |page| {
            uploads.extend(page.children().filter_map(|item| {
                Some((field(item, "Key")?.strip_prefix(prefix)?.to_owned(), field(item, "UploadId")?.to_owned()))
            }));
            true
        })?;
        Ok(uploads)
    }

    /// Reads a listing for as long as `visit` returns true. `markers` pairs each parameter that selects the next page
    /// with the element that has its value.
    fn pages(
        &self,
        name: &'static str,
        query: &[(&str, &str)],
        markers: &[(&str, &str)],
        visit: &mut dyn FnMut(Node<'_, '_>) -> bool,
    ) -> io::Result<()> {
        let mut next: Vec<(&str, String)> = Vec::new();

        for _ in 0..PAGES_MAX {
            let mut operation = Operation::new(name, Method::Get, "", query);
            operation.query.extend(next.iter().map(|(parameter, value)| (*parameter, value.as_str())));
            let reply = self.send(operation)?;
            let document = reply.xml().ok_or_else(|| missing(name, "XML"))?;
            let page = document.root_element();

            if !visit(page) || field(page, "IsTruncated") != Some("true") {
                return Ok(());
            }
            next = markers.iter().filter_map(|&(to, from)| Some((to, field(page, from)?.to_owned()))).collect();
            if next.is_empty() {
                break;
            }
        }
        Err(io::Error::other(format!("{name}: the listing does not end")))
    }

    /// Returns the upload's ID.
    pub(super) fn create_upload(&self, key: &str) -> io::Result<String> {
        let reply = self.send(Operation::new("CreateMultipartUpload", Method::Post, key, &[("uploads", "")]))?;
        reply.text_of("UploadId").ok_or_else(|| missing("CreateMultipartUpload", "UploadId"))
    }

    /// Returns the part's ETag. Numbers start at 1.
    pub(super) fn upload_part(&self, key: &str, id: &str, number: usize, body: Bytes) -> io::Result<String> {
        let number = number.to_string();
        let operation = Operation::new("UploadPart", Method::Put, key, &[("partNumber", &number), ("uploadId", id)]);
        let reply = self.send(Operation { body, ..operation })?;
        reply.header(&ETAG).map(str::to_owned).ok_or_else(|| missing("UploadPart", "ETag"))
    }

    pub(super) fn complete_upload(&self, key: &str, id: &str, etags: &[String]) -> io::Result<()> {
        let mut xml = String::from(r#"<CompleteMultipartUpload xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#);
        for (etag, number) in etags.iter().zip(1..) {
            let etag = etag.replace('&', "&amp;").replace('<', "&lt;");
            xml += &format!("<Part><ETag>{etag}</ETag><PartNumber>{number}</PartNumber></Part>");
        }
        let body = (xml + "</CompleteMultipartUpload>").into();

        let operation = Operation::new("CompleteMultipartUpload", Method::Post, key, &[("uploadId", id)]);
        match self.send(Operation { body, ..operation }) {
            // An attempt whose reply was lost may have succeeded. The object is verified later in any case.
            Err(error) if error.has_cause(Cause::NoSuchUpload) && self.exists(key)? => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// Succeeds if the upload does not exist.
    pub(super) fn abort_upload(&self, key: &str, id: &str) -> io::Result<()> {
        match self.send(Operation::new("AbortMultipartUpload", Method::Delete, key, &[("uploadId", id)])) {
            Err(error) if !error.has_cause(Cause::NoSuchUpload) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

fn missing(operation: &str, what: &str) -> io::Error {
    io::Error::other(format!("{operation}: the reply has no {what}; is the endpoint an S3 server?"))
}
