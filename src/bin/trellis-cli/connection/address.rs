//! Parses a server's address: `host:port`, the path of a Unix socket, or a Redis URL.

use percent_encoding::percent_decode_str;
use url::Url;

use trellis::base::user::DEFAULT_USER;
use trellis::config::secrets::Secret;

/// The port of a URL that names none, as in every Redis client.
const URL_PORT: u16 = 6379;
const EXPECTED: &str = "expected host:port, a redis:// URL or the path of a Unix socket";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Address {
    /// `host:port`, or a path that contains a slash.
    pub(crate) server: String,
    pub(crate) needs_tls: bool,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Secret>,
    pub(crate) database: Option<u64>,
}

impl Address {
    /// Errors never quote the text, which may hold a password.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let has_port = |(host, port): (&str, &str)| !host.is_empty() && matches!(port.parse::<u16>(), Ok(1..));
        if text.contains("://") {
            Self::parse_url(text)
        } else if text.contains(char::is_control) || text.contains('@') {
            Err(EXPECTED.into())
        } else if text.contains('/') || text.rsplit_once(':').is_some_and(has_port) {
            Ok(Self { server: text.to_owned(), ..Self::default() })
        } else {
            Err(EXPECTED.into())
        }
    }

    fn parse_url(text: &str) -> Result<Self, String> {
        const ENCODE: &str = "percent-encode any / ? or # in the password";
        let url = Url::parse(text).map_err(|error| format!("invalid URL ({error}); {ENCODE}"))?;
        // Otherwise, the start of the password could be taken for the host.
        if url.fragment().is_some() || url.path().contains('@') || url.query().is_some_and(|it| it.contains('@')) {
            return Err(format!("invalid URL; {ENCODE}"));
        }

        let decode = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
        let database = |text: &str| text.parse().map_err(|_| "the database in the URL is not a number");

        let mut address = Self { needs_tls: matches!(url.scheme(), "rediss" | "valkeys"), ..Self::default() };
        match (url.scheme(), url.host_str()) {
            ("unix" | "redis+unix", None) => address.server = decode(url.path()),
            ("redis" | "rediss" | "valkey" | "valkeys", Some(host)) => {
                address.server = format!("{host}:{}", url.port().unwrap_or(URL_PORT));
                let path = url.path().trim_matches('/');
                address.database = (!path.is_empty()).then(|| database(path)).transpose()?;
            }
            _ => return Err("expected redis://HOST, rediss://HOST or unix:///PATH".into()),
        }

        address.user = Some(decode(url.username())).filter(|name| !name.is_empty());
        address.password = url.password().map(|password| decode(password).into());
        for (name, value) in url.query_pairs() {
            match &*name {
                "db" => address.database = Some(database(&value)?),
                "username" => address.user = Some(value.into_owned()),
                "password" => address.password = Some(value.into_owned().into()),
                _ => return Err("a URL may have only the parameters db, username and password".into()),
            }
        }

        Ok(address)
    }

    /// The user name and password, if there is a password. `given` overrides the URL, which overrides `fallback`.
    pub(crate) fn login(
        &self,
        given: Credentials,
        fallback: Option<String>,
    ) -> Result<Option<(String, String)>, String> {
        let password = given.password.or(self.password.as_ref().map(|secret| secret.reveal().to_owned())).or(fallback);
        match (given.user, self.user.clone(), password) {
            (user, in_url, Some(password)) => Ok(Some((user.or(in_url).unwrap_or(DEFAULT_USER.into()), password))),
            // As in redis-cli, a single word before the host is the password.
            (user, Some(password), None) => Ok(Some((user.unwrap_or(DEFAULT_USER.into()), password))),
            (Some(_), None, None) => Err("a user needs a password".into()),
            (None, None, None) => Ok(None),
        }
    }
}

/// The credentials in command-line options.
#[derive(Default)]
pub(crate) struct Credentials {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_urls_are_parsed() {
        for (text, server, login, database) in [
            ("h:1", "h:1", None, None),
            ("./t.sock", "./t.sock", None, None),
            ("redis://h", "h:6379", None, None),
            ("REDIS://[::1]:7/", "[::1]:7", None, None),
            ("redis://ada:p%2Fw@d@h:1/3", "h:1", Some(("ada", "p/w@d")), Some(3)),
            ("valkey://:pw@h:1", "h:1", Some(("default", "pw")), None),
            ("redis://pw@h:1", "h:1", Some(("default", "pw")), None),
            ("unix:///run/t.sock?db=2&password=pw", "/run/t.sock", Some(("default", "pw")), Some(2)),
        ] {
            let address = Address::parse(text).unwrap();
            let login = login.map(|(user, password): (&str, &str)| (user.to_owned(), password.to_owned()));
            assert_eq!(
                (address.login(Credentials::default(), None).unwrap(), &*address.server, address.database),
                (login, server, database),
                "{text}"
            );
        }
        let with_fallback = Address::parse("redis://ada@h").unwrap().login(Credentials::default(), Some("pw".into()));
        assert_eq!(with_fallback, Ok(Some(("ada".into(), "pw".into()))));
        assert!(Address::parse("rediss://h").unwrap().needs_tls && !Address::parse("redis://h").unwrap().needs_tls);
    }

    #[test]
    fn errors_do_not_reveal_passwords() {
        for text in [
            "redis://u:hunter/2@h",
            "redis://u:1/hunter@h",
            "redis://u:1#hunter@h",
            "redis://u:1?hunter@h",
            "http://u:hunter@h",
            "redis://h/hunter",
            "redis://h?hunter=1",
            "u:hunter@h:1",
        ] {
            assert!(!Address::parse(text).unwrap_err().contains("hunter"), "{text}");
        }
    }
}
