//! Security settings and the raw contents of secret files. `access` validates and interprets the secrets.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::Deserialize;

use super::{ConfigError, Settings, parse_or};

/// The byte order mark. A password or cluster key keeps the mark of its file, because earlier releases derive keys
/// from it. `access` accepts the secret with or without the mark.
#[doc(hidden)]
pub const BOM: &str = "\u{feff}";

/// A string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Returns the unredacted text.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The text without a leading byte order mark.
    pub(crate) fn without_bom(&self) -> &str {
        self.0.trim_start_matches(BOM)
    }

    /// The same text with its byte order mark removed, or with one added if it has none.
    pub(crate) fn toggle_bom(&self) -> Self {
        Self(self.0.strip_prefix(BOM).map_or_else(|| format!("{BOM}{}", self.0), str::to_owned))
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// An entry of the users file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserSettings {
    /// The password hash, or several during a rotation.
    pub password: Passwords,
    /// `read`, `write` or `admin`.
    pub right: String,
    /// Allowed key prefixes. `None` allows all keys.
    pub keys: Option<Vec<String>>,
}

/// One or more password hashes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum Passwords {
    /// A single hash.
    One(Secret),
    /// Several hashes, any of which is accepted.
    Any(Vec<Secret>),
}

impl Passwords {
    /// Returns all hashes.
    pub fn all(&self) -> &[Secret] {
        match self {
            Self::One(one) => std::slice::from_ref(one),
            Self::Any(any) => any,
        }
    }
}

/// The contents of all secret files. The default disables authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Secrets {
    /// Password of the default user, which has all permissions.
    pub password: Option<Secret>,
    /// Users by name, or `None` without a users file.
    pub users: Option<BTreeMap<String, UserSettings>>,
    /// Cluster keys. The first is used for sending and all are accepted.
    pub cluster_keys: Vec<Secret>,
}

impl Secrets {
    /// Returns true if members or clients must authenticate.
    pub fn requires_auth(&self) -> bool {
        self.requires_client_auth() || !self.cluster_keys.is_empty()
    }

    /// Returns true if clients must authenticate.
    pub fn requires_client_auth(&self) -> bool {
        self.password.is_some() || self.users.is_some()
    }
}

/// Certificates and their key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsTexts {
    /// The certificate chain, leaf first.
    pub cert: String,
    /// The private key.
    pub key: Secret,
    /// CA certificates for verifying members and clients.
    pub ca: Option<String>,
}

/// Authentication and TLS settings: file paths and their contents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecurityConfig {
    /// File with the default user's password.
    pub password_file: Option<PathBuf>,
    /// The users file, in TOML.
    pub users_file: Option<PathBuf>,
    /// File with one cluster key per line.
    pub cluster_key_file: Option<PathBuf>,
    /// The contents of those three files, loaded by `options`.
    pub secrets: Secrets,
    /// Paths of the certificate and its private key.
    pub tls_files: Option<[PathBuf; 2]>,
    /// Path of the CA certificates for verifying members and clients.
    pub tls_ca: Option<PathBuf>,
    /// The contents of the TLS files, loaded by `options`.
    pub tls: Option<TlsTexts>,
    /// Accept unencrypted connections from other machines, even if TLS is configured.
    pub insecure: bool,
}

impl SecurityConfig {
    pub(super) fn new(settings: &Settings) -> Result<Self, ConfigError> {
        let path = |text: &Option<String>| text.as_ref().map(PathBuf::from);
        let tls_files = match (path(&settings.tls_cert), path(&settings.tls_key)) {
            (Some(cert), Some(key)) => Some([cert, key]),
            (None, None) if settings.tls_ca.is_none() => None,
            (None, _) => return Err(ConfigError::TlsIncomplete { name: "tls-cert" }),
            (_, None) => return Err(ConfigError::TlsIncomplete { name: "tls-key" }),
        };
        Ok(Self {
            password_file: path(&settings.password_file),
            users_file: path(&settings.users_file),
            cluster_key_file: path(&settings.cluster_key_file),
            secrets: Secrets::default(),
            tls_files,
            tls_ca: path(&settings.tls_ca),
            tls: None,
            insecure: parse_or("insecure", &settings.insecure, false, "true or false", |text| {
                text.to_ascii_lowercase().parse().ok()
            })?,
        })
    }
}

#[doc(hidden)]
pub use super::deprecated::secrets::*;
