//! Finds the keys that sign requests: fixed ones, or temporary ones that STS issues for a web identity token.
//!
//! The metadata services of instances and containers are never asked.

use std::io;
use std::path::PathBuf;
use std::sync::Mutex;

use hyper::header::CONTENT_TYPE;
use jiff::Timestamp;
use rusty_s3::Method;
use url::{Url, form_urlencoded};

use trellis::actors::runtime::clock::Clock;

use super::http::{Call, Server};
use super::settings::{Settings, variable};
use crate::archive::folder::path_error;

const ASSUME_ROLE: &str = "AssumeRoleWithWebIdentity";
const NOT_FOUND: &str = "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_ROLE_ARN and \
                         AWS_WEB_IDENTITY_TOKEN_FILE, or AWS_PROFILE to a profile that has either pair";

pub(super) fn now() -> Timestamp {
    Timestamp::from_millisecond(Clock::os().unix_ms().cast_signed()).unwrap_or(Timestamp::MAX)
}

#[derive(Clone)]
pub(super) struct Keys {
    pub(super) id: String,
    pub(super) secret: String,
    pub(super) token: Option<String>,
}

pub(super) enum Credentials {
    Fixed(Keys),
    WebIdentity(Box<WebIdentity>),
}

impl Credentials {
    /// Like the AWS SDKs, prefers the environment to the profile.
    pub(super) fn find(settings: &Settings) -> io::Result<Self> {
        let of_environment = |name: &str| variable(&format!("AWS_{}", name.to_uppercase()));
        let of_profile = |name: &str| {
            let prefixed = || settings.of_profile(&format!("aws_{name}"));
            settings.of_profile(name).or_else(prefixed).map(str::to_owned)
        };

        for get in [&of_environment as &dyn Fn(&str) -> Option<String>, &of_profile] {
            if let Some((id, secret)) = get("access_key_id").zip(get("secret_access_key")) {
                return Ok(Self::Fixed(Keys { id, secret, token: get("session_token") }));
            }

            if let Some((role, token_file)) = get("role_arn").zip(get("web_identity_token_file")) {
                let (url, _) = settings.endpoint("sts")?;
                return Ok(Self::WebIdentity(Box::new(WebIdentity {
                    role,
                    session_name: get("role_session_name").unwrap_or_else(|| "trellis-backup".into()),
                    token_file: token_file.into(),
                    sts: settings.server(&url)?,
                    url,
                    session: Mutex::new(None),
                })));
            }
        }
        Err(io::Error::other(NOT_FOUND))
    }

    pub(super) fn get(&self) -> io::Result<Keys> {
        match self {
            Self::Fixed(keys) => Ok(keys.clone()),
            Self::WebIdentity(identity) => identity.keys(),
        }
    }
}

pub(super) struct WebIdentity {
    role: String,
    session_name: String,
    token_file: PathBuf,
    url: Url,
    sts: Server,
    session: Mutex<Option<Session>>,
}

struct Session {
    keys: Keys,
    renews_at: Timestamp,
    expires_at: Timestamp,
}

impl WebIdentity {
    fn keys(&self) -> io::Result<Keys> {
        let mut session = self.session.lock().expect("nothing panics under the lock");
        if let Some(current) = session.as_ref().filter(|current| now() < current.renews_at) {
            return Ok(current.keys.clone());
        }

        match self.assume_role() {
            Ok(new) => Ok(session.insert(new).keys.clone()),
            Err(error) => {
                session.as_ref().filter(|old| now() < old.expires_at).map(|old| old.keys.clone()).ok_or(error)
            }
        }
    }

    fn assume_role(&self) -> io::Result<Session> {
        let reply = self.sts.send(ASSUME_ROLE, &|| {
            // Kubernetes replaces the token before it expires.
            let token =
                std::fs::read_to_string(&self.token_file).map_err(|error| path_error(&self.token_file, error))?;
            let mut form = form_urlencoded::Serializer::new(String::new());
            form.append_pair("Action", ASSUME_ROLE).append_pair("Version", "2011-06-15");
            form.append_pair("RoleArn", &self.role).append_pair("RoleSessionName", &self.session_name);
            let body = form.append_pair("WebIdentityToken", token.trim()).finish().into();
            let header = Some((CONTENT_TYPE, "application/x-www-form-urlencoded".into()));
            Ok(Call { method: Method::Post, url: self.url.clone(), header, body })
        })?;

        let invalid = || io::Error::other(format!("{ASSUME_ROLE}: the reply has no credentials"));
        let get = |name| reply.text_of(name).ok_or_else(invalid);
        let keys = Keys { id: get("AccessKeyId")?, secret: get("SecretAccessKey")?, token: Some(get("SessionToken")?) };
        let expires_at: Timestamp = get("Expiration")?.parse().map_err(|_| invalid())?;

        // Half of the lifetime leaves room for a slow request, an outage of STS and a wrong clock.
        let renews_at = Timestamp::from_millisecond(now().as_millisecond().midpoint(expires_at.as_millisecond()));
        Ok(Session { keys, renews_at: renews_at.map_err(|_| invalid())?, expires_at })
    }
}
