//! The paths of the jobs API, the names in them and the permissions that they require.

use percent_encoding::percent_decode_str;

use super::hook;
use crate::base::user::{Denied, Right, User};
use crate::commands::equivalents;

/// Longest collection name or ID.
const NAME_BYTES_MAX: usize = 200;

/// A path with its decoded names. A job has a collection and an ID.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// The jobs of every collection.
    AllJobs,
    Jobs(String),
    Job(String, String),
    Retry(String, String),
    Routes,
    Route(String),
    Hooks,
    Hook(String),
    /// One keyspace, or all.
    Keyspaces(Option<String>),
    /// The recovery of a keyspace.
    Recovery(String),
}

/// The name of an invalid field, and the reason.
pub(crate) type FieldError = (&'static str, String);

impl Endpoint {
    /// Parses a target such as `v1/jobs/mail?state=dead`. Returns `None` if the path is not part of the API.
    pub(crate) fn parse(target: &str) -> Result<Option<Self>, FieldError> {
        let path = target.split_once('?').map_or(target, |(path, _)| path);
        let collection = |text| decode_name("collection", text);
        let endpoint = match path.trim_start_matches('/').splitn(5, '/').collect::<Vec<_>>()[..] {
            ["v1", "jobs"] => Self::AllJobs,
            ["v1", "jobs", name] => Self::Jobs(collection(name)?),
            ["v1", "jobs", name, id] => Self::Job(collection(name)?, decode_name("id", id)?),
            ["v1", "jobs", name, id, "retry"] => Self::Retry(collection(name)?, decode_name("id", id)?),
            ["v1", "routes"] => Self::Routes,
            ["v1", "routes", id] => Self::Route(decode_name("id", id)?),
            ["v1", "hooks"] => Self::Hooks,
            ["v1", "hooks", id] => Self::Hook(decode_name("id", id)?),
            ["v1", "keyspaces", name, "recover"] => Self::Recovery(decode_name("name", name)?),
            ["v1", "keyspaces"] => Self::Keyspaces(None),
            ["v1", "keyspaces", name] => Self::Keyspaces(Some(decode_name("name", name)?)),
            _ => return Ok(None),
        };
        endpoint.check_names().map(|()| Some(endpoint))
    }

    pub(crate) fn check_names(&self) -> Result<(), FieldError> {
        let check = |field, name| check_name(name).map_err(|reason| (field, reason));
        if let Self::Jobs(name) | Self::Job(name, _) | Self::Retry(name, _) = self {
            check("collection", name)?;
            if name.contains('/') {
                return Err(("collection", "must not contain a slash".to_owned()));
            }
        }
        match self {
            Self::Job(_, id) | Self::Retry(_, id) | Self::Route(id) | Self::Hook(id) => check("id", id),
            Self::Keyspaces(Some(name)) | Self::Recovery(name) => check("name", name),
            Self::AllJobs | Self::Jobs(_) | Self::Routes | Self::Hooks | Self::Keyspaces(None) => Ok(()),
        }
    }

    /// The collection, unless the endpoint is for admins only.
    fn user_collection(&self) -> Option<&str> {
        match self {
            Self::Jobs(name) | Self::Job(name, _) | Self::Retry(name, _) => (name != hook::COLLECTION).then_some(name),
            Self::AllJobs
            | Self::Routes
            | Self::Route(_)
            | Self::Hooks
            | Self::Hook(_)
            | Self::Keyspaces(_)
            | Self::Recovery(_) => None,
        }
    }

    /// Checks the user's permissions. A collection is treated like a key of the same name.
    pub(crate) fn authorize(&self, user: &User, method: &str) -> Result<(), Denied> {
        match self.user_collection() {
            Some(name) => equivalents::resource(user, name.as_bytes(), method),
            None if method == "GET" && matches!(self, Self::Keyspaces(_)) => equivalents::status(user),
            None => user.needs(Right::Admin),
        }
    }

    /// Returns true for administrative changes. Like writes of keys, changes of jobs are not in the audit log.
    pub(crate) fn is_audited(&self, method: &str) -> bool {
        method != "GET" && self.user_collection().is_none()
    }
}

/// Splits a native admin request, `METHOD target\nbody`, if it is for this API. The method defaults to `GET`.
pub(crate) fn split_request(request: &[u8]) -> Option<(&str, &str, &[u8])> {
    let mut parts = request.splitn(2, |byte| *byte == b'\n');
    let line = std::str::from_utf8(parts.next()?).ok()?;
    let (method, target) = if line.starts_with("v1/") { ("GET", line) } else { line.split_once(' ')? };
    (Endpoint::parse(target) != Ok(None)).then(|| (method, target, parts.next().unwrap_or_default()))
}

/// Checks a collection name, or the ID of a job, route or hook.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        Err(format!("must have 1 to {NAME_BYTES_MAX} bytes"))
    } else if name.contains(char::is_control) {
        Err("must not contain control characters".into())
    } else if matches!(name, "." | "..") {
        Err("must not be `.` or `..`, which HTTP clients remove from paths".into())
    } else {
        Ok(())
    }
}

fn decode_name(field: &'static str, text: &str) -> Result<String, FieldError> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let name = percent_decode_str(text).decode_utf8().ok().filter(|_| text.split('%').skip(1).all(is_escape));
    name.map(String::from).ok_or_else(|| (field, "must be percent-encoded UTF-8".to_owned()))
}
