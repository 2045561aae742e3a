//! Reads the password, users, cluster key and TLS files at startup and at each reload. Errors never include secrets.

use std::path::Path;

use super::{OptionsError, text, toml_file};
use crate::access::keys::{BadKeys, ClusterKeys};
use crate::access::users::Users;
use crate::base::user::DEFAULT_USER;
use crate::config::secrets::{BOM, Secret, Secrets, TlsTexts};
use crate::config::{Config, Services, Unparsed};

/// Earlier releases use a comment as a key, so skipping it would separate an upgraded node from its cluster.
const COMMENT_IN_KEY_FILE: &str = "a cluster key file cannot have comments or headers. For a new cluster, delete the \
    line. A running cluster uses this line as a key, so rotate the key first. Do each step on every running member, \
    followed by SIGHUP: (1) append a new key; (2) move it to the first line; (3) delete all other lines. Then start \
    this node with the new key only";

/// Reads the secret files of `config`. Users and keys are validated separately.
///
/// # Errors
/// A file is unreadable or malformed.
pub fn read(config: &Config) -> Result<Secrets, OptionsError> {
    let guard = &config.guard;
    Ok(Secrets {
        password: password(config)?,
        users: guard.users_file.as_deref().map(toml_file::read).transpose()?,
        cluster_keys: guard.cluster_key_file.as_deref().map(read_keys).transpose()?.unwrap_or_default(),
    })
}

/// Reads only the password file of `config`.
#[doc(hidden)]
pub fn password(config: &Config) -> Result<Option<Secret>, OptionsError> {
    Ok(config.guard.password_file.as_deref().map(read_password).transpose()?.map(Secret::from))
}

/// Reads the previous password. Its file is missing or empty unless a rotation is in progress.
#[doc(hidden)]
pub fn previous_password(services: &Services) -> Result<Option<Secret>, OptionsError> {
    match services.previous_password_file.as_deref().map(read_password).transpose() {
        Err(OptionsError::Unreadable { reason, .. }) if reason.kind() == std::io::ErrorKind::NotFound => Ok(None),
        read => Ok(read?.map(Secret::from).filter(|password| !password.without_bom().is_empty())),
    }
}

/// Makes the relative paths of secrets in a configuration file refer to its directory, unless all the files are in the
/// working directory, where earlier releases looked.
pub(super) fn locate(config_file: &Path, file: &mut Unparsed) {
    let mut relative = Vec::new();
    for name in ["password-file", "users-file", "cluster-key-file", "tls-cert", "tls-key", "tls-ca"] {
        if let Some(path) = file.text(name)
            && !path.is_empty()
            && !path.starts_with(['/', '~', '$'])
        {
            relative.push((name, path));
        }
    }
    if !relative.is_empty() && relative.iter().all(|(_, path)| Path::new(path).exists()) {
        return;
    }

    // This file usually does not exist, so it has no part in choosing the directory.
    if let Some(path) = file.text("previous-password-file")
        && !path.starts_with(['~', '$'])
    {
        relative.push(("previous-password-file", path));
    }

    let dir = config_file.parent().unwrap_or(config_file);
    for (name, path) in relative {
        file.set(name, vec![dir.join(path).to_string_lossy().into_owned()]);
    }
}

/// Reads a password, keeping its [`BOM`].
fn read_password(path: &Path) -> Result<String, OptionsError> {
    let (bom, content) = text::read_with_bom(path)?;
    let password = content.trim_end_matches(['\r', '\n']);
    if password.contains('\n') {
        let reason = "a password file must have one line. If a running cluster uses this file, all its lines are the \
                      password: see \"A new password\" in docs/reference/SECURITY.md";
        return Err(OptionsError::Malformed { path: path.to_owned(), line: 2, reason: reason.into() });
    }
    Ok(format!("{bom}{password}"))
}

/// Reads cluster keys, keeping the [`BOM`] of a key on the first line.
fn read_keys(path: &Path) -> Result<Vec<Secret>, OptionsError> {
    let (bom, content) = text::read_with_bom(path)?;
    if let Some(index) = content.lines().map(str::trim).position(is_comment) {
        let reason = COMMENT_IN_KEY_FILE.into();
        return Err(OptionsError::Malformed { path: path.to_owned(), line: index + 1, reason });
    }
    // An empty list would mean that no key file was given.
    if content.trim().is_empty() {
        return Err(OptionsError::Secret { name: "cluster-key-file", reason: BadKeys.to_string() });
    }
    let content = format!("{bom}{content}");
    let keys = content.lines().map(str::trim).filter(|line| !["", BOM].contains(line));
    Ok(keys.map(|key| key.to_owned().into()).collect())
}

fn is_comment(line: &str) -> bool {
    // A base64 key can start with `//` or `--`, but has no spaces.
    let has_marker = ["//", "/*", ";", "--"].iter().any(|marker| line.starts_with(marker));
    line.starts_with('#') || has_marker && line.contains(char::is_whitespace)
}

/// Describes secrets that are valid but probably unintended, without revealing them.
#[doc(hidden)]
pub fn warnings(secrets: &Secrets) -> Vec<String> {
    let mut warnings = Vec::new();
    let password = secrets.password.as_ref().map_or("", Secret::without_bom);
    if password.trim() != password {
        warnings.push("password-file: leading or trailing whitespace is part of the password".into());
    }
    if secrets.cluster_keys.iter().any(|key| key.reveal().contains(char::is_whitespace)) {
        warnings.push("cluster-key-file: a line contains spaces; every line is a key, even a title or note".into());
    }
    for (name, user) in secrets.users.iter().flatten() {
        warnings.extend(user.keys.as_deref().and_then(|keys| pattern_warning(name, keys)));
    }
    warnings
}

/// Warns about a key prefix that looks like a Redis ACL pattern. Treating it as one would widen existing rights.
#[doc(hidden)]
pub fn pattern_warning(user: &str, prefixes: &[String]) -> Option<String> {
    let prefix = prefixes.iter().find(|prefix| prefix.contains('*'))?;
    Some(format!("user `{user}`: `keys` are prefixes, not patterns, so the `*` in {prefix:?} matches only itself"))
}

/// Reads the TLS files of `config` without parsing them.
///
/// # Errors
/// A file is unreadable, or a required CA or cluster key is not configured.
pub fn read_tls(config: &Config) -> Result<Option<TlsTexts>, OptionsError> {
    let guard = &config.guard;
    let Some([cert, key]) = &guard.tls_files else { return Ok(None) };
    if guard.tls_ca.is_some() && !guard.secrets.requires_auth() {
        let reason = "members need cluster-key-file as well: their gossip is sealed with it, not by TLS".into();
        return Err(OptionsError::Secret { name: "tls-ca", reason });
    }
    if guard.tls_ca.is_none() && !config.seeds.is_empty() {
        let reason = "is needed to join others: members use mutual TLS".into();
        return Err(OptionsError::Secret { name: "tls-ca", reason });
    }
    let ca = guard.tls_ca.as_deref().map(text::read).transpose()?;
    Ok(Some(TlsTexts { cert: text::read(cert)?, key: text::read(key)?.into(), ca }))
}

/// Returns a client's user name (`default` if omitted) and password, or `None` without a password file.
///
/// # Errors
/// The file is unreadable or malformed.
pub fn login(user: Option<&str>, password_file: Option<&Path>) -> Result<Option<(String, String)>, OptionsError> {
    let Some(path) = password_file else { return Ok(None) };
    Ok(Some((user.unwrap_or(DEFAULT_USER).to_owned(), read_password(path)?.trim_start_matches(BOM).to_owned())))
}

/// Validates secrets before startup, so that errors can name the option.
pub(super) fn check(config: &Config, services: &Services) -> Result<(), OptionsError> {
    let secrets = &config.guard.secrets;
    let refuse = |name, reason: String| Err(OptionsError::Secret { name, reason });
    // This key is only used for validation. The node generates its own.
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, b"");
    if let Err(error) = Users::new(secrets, &key) {
        return refuse(if secrets.users.is_some() { "users-file" } else { "password-file" }, error.to_string());
    }
    if services.previous_password_file.is_some() && secrets.password.is_none() {
        return refuse("previous-password-file", "needs password-file".into());
    }
    if let Err(error) = Users::default().with_previous(services.previous_password.as_ref(), &key) {
        return refuse("previous-password-file", error.to_string());
    }
    if let Err(error) = ClusterKeys::given(secrets) {
        return refuse("cluster-key-file", error.to_string());
    }
    let has_key = secrets.password.is_some() || !secrets.cluster_keys.is_empty();
    if secrets.users.is_some() && !has_key && !config.seeds.is_empty() {
        return refuse("users-file", "to join a cluster, a node needs cluster-key-file as well".into());
    }
    Ok(())
}

/// Returns the secret files that are world-readable.
pub fn readable_by_all(config: &Config) -> Vec<&Path> {
    use std::os::unix::fs::PermissionsExt;
    let guard = &config.guard;
    let files = [&guard.password_file, &guard.users_file, &guard.cluster_key_file].into_iter().flatten();
    let files = files.chain(guard.tls_files.as_ref().map(|[_, key]| key));
    let is_open = |path: &&Path| std::fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o004 != 0);
    files.map(|path| path.as_path()).filter(is_open).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::users::hash;

    fn with(files: &[(&str, &str)], seeds: &[&str]) -> Result<Secrets, String> {
        let dir = tempfile::tempdir().unwrap();
        let mut args = vec!["trellis".to_owned(), "0".to_owned()];
        args.extend(seeds.iter().map(|seed| (*seed).to_owned()));
        for (name, text) in files {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            args.extend([format!("--{name}"), path.to_str().unwrap().to_owned()]);
        }
        let config = super::super::from_args(args.into_iter().map(Into::into), 1);
        config.map(|config| config.guard.secrets).map_err(|error| error.to_string())
    }

    #[test]
    fn strips_only_the_line_ending() {
        let secrets = with(
            &[("password-file", " two words \r\n"), ("cluster-key-file", &format!("{}\n\n", "k".repeat(32)))],
            &[],
        );
        let secrets = secrets.unwrap();
        assert_eq!(secrets.password.map(|password| password.reveal().to_owned()).as_deref(), Some(" two words "));
        assert_eq!(secrets.cluster_keys.len(), 1);
        assert_eq!(with(&[], &[]).unwrap(), Secrets::default());
    }

    #[test]
    fn users_are_read_with_their_rights() {
        let good = hash(b"one", [1; 16]);
        let text = format!(
            "[shop]\npassword = \"{good}\"\nright = \"write\"\nkeys = [\"shop:\"]\n[ada]\npassword = [\"{good}\"]\nright = \"admin\"\n"
        );
        let users = with(&[("users-file", &text)], &[]).unwrap().users.unwrap();
        assert_eq!(users["shop"].keys.as_deref(), Some(&["shop:".to_owned()][..]));
        assert_eq!(users["ada"].password.all().len(), 1);
        let alone = with(&[("users-file", &text)], &["localhost:1"]).unwrap_err();
        assert!(alone.contains("cluster-key-file"), "{alone}");
    }

    #[test]
    fn errors_omit_secrets() {
        for (name, text, reason) in [
            ("password-file", "\n", "password-file: the password must have"),
            ("cluster-key-file", "hunter2", "cluster-key-file: expected 1 to 8 cluster keys"),
            ("cluster-key-file", "", "cluster-key-file: expected 1 to 8 cluster keys"),
            (
                "users-file",
                "[a]\npassword = \"hunter2\"\nright = \"read\"",
                "users-file: user `a`: `password` must be an argon2id hash",
            ),
            ("users-file", "[a]\nright = \"read\"", "line 1: missing field `password`"),
            ("users-file", "[a]\npasword = \"hunter2\"", "line 2: unknown field `pasword`"),
        ] {
            let error = with(&[(name, text)], &[]).unwrap_err();
            assert!(error.contains(reason) && !error.contains("hunter2") && !error.contains('\n'), "{error}");
        }
        assert!(with(&[], &["--password-file=/does/not/exist"]).is_err());
    }
}
