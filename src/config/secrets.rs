//! What a node is told by files that others must not read: the password, users, keys of the cluster. Texts as they were written; `access` finds
//! out what they are worth. Never shows one. Tested in `options/secrets.rs`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::Deserialize;

use super::{ConfigError, Settings, or};

/// The byte order mark. A password or cluster key keeps the mark of its file, because earlier releases derive keys
/// from it. `access` accepts the secret with or without the mark.
#[doc(hidden)]
pub const BOM: &str = "\u{feff}";

/// A text that no log and no error shows.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// The text.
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

/// A user as the file has it, under its name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserSettings {
    /// Hash of its password, or of several while one takes over from another.
    pub password: Passwords,
    /// `read`, `write` or `admin`.
    pub right: String,
    /// What its keys begin with; without it, all keys.
    pub keys: Option<Vec<String>>,
}

/// One hash or more.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum Passwords {
    /// One.
    One(Secret),
    /// Any of these will do.
    Any(Vec<Secret>),
}

impl Passwords {
    /// All of them.
    pub fn all(&self) -> &[Secret] {
        match self {
            Self::One(one) => std::slice::from_ref(one),
            Self::Any(any) => any,
        }
    }
}

/// Everything that was read from such files. The default is an open house.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Secrets {
    /// Password of the default user, who may do everything.
    pub password: Option<Secret>,
    /// Users by name; `None` without a file of them.
    pub users: Option<BTreeMap<String, UserSettings>>,
    /// Keys of the cluster: the first is used, any is taken.
    pub cluster_keys: Vec<Secret>,
}

impl Secrets {
    /// Whether anybody is asked who he is, members or clients.
    pub fn are_any(&self) -> bool {
        self.ask_clients() || !self.cluster_keys.is_empty()
    }

    /// Whether clients must say who they are.
    pub fn ask_clients(&self) -> bool {
        self.password.is_some() || self.users.is_some()
    }
}

/// Certificates and their key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsTexts {
    /// What is shown, those that vouch for it behind it.
    pub cert: String,
    /// Its key.
    pub key: Secret,
    /// Authorities of members and clients.
    pub ca: Option<String>,
}

/// Who is let in: files with what nobody else may read, and what is in them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guarding {
    /// The password of the default user, alone.
    pub password_file: Option<PathBuf>,
    /// Users, in TOML.
    pub users_file: Option<PathBuf>,
    /// Keys of the cluster, one a line.
    pub cluster_key_file: Option<PathBuf>,
    /// What is in them, which `options` reads.
    pub secrets: Secrets,
    /// A certificate and its key.
    pub tls_files: Option<[PathBuf; 2]>,
    /// Authorities that vouch for members and clients.
    pub tls_ca: Option<PathBuf>,
    /// What is in these, read by `options` too.
    pub tls: Option<TlsTexts>,
    /// Take plain text from others than this machine, and where there is TLS as well.
    pub insecure: bool,
}

impl Guarding {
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
            insecure: or("insecure", &settings.insecure, false, "true or false", |text| {
                text.to_ascii_lowercase().parse().ok()
            })?,
        })
    }
}
