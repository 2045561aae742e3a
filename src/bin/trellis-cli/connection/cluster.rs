//! Connects to the cluster, sends admin requests and converts client errors.

use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::timeout;

use trellis::base::level::Level;
use trellis::client::scheduler::Response;
use trellis::client::{Applied, Client, Error, ErrorKind, Options, Request, TIMEOUT_MAX};

use super::errors::{ConnectCause, ConnectError, Reason, has_reason, note_unknown_outcome};
use super::options::GlobalOptions;
use super::resp::{Endpoint, args};
use crate::failure::Failure;

/// Follows the error for a missing login.
pub(crate) const LOGIN_HINT: &str = " Try --password-file, and --user; or set TRELLIS_PASSWORD";

const PROBE_MAX: Duration = Duration::from_secs(1);

/// A connected client and the global options.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) client: Client,
    pub(crate) server: String,
    pub(crate) level: Option<Level>,
    pub(crate) json: bool,
    /// The database that the command line selects.
    pub(crate) database: u8,
    /// For additional connections.
    pub(crate) endpoint: Endpoint,
}

impl Cluster {
    pub(crate) async fn connect(global: GlobalOptions<'_>) -> Result<Self, Failure> {
        let (endpoint, database) = global.connect.resolve()?;
        Self::connect_to(global, endpoint, database).await
    }

    pub(crate) async fn connect_to(
        global: GlobalOptions<'_>,
        endpoint: Endpoint,
        database: u8,
    ) -> Result<Self, Failure> {
        let server = endpoint.server.clone();
        let mut options = Options::default().timeout(TIMEOUT_MAX);
        if let Some(name) = global.cluster_name {
            options = options.cluster_name(name.clone());
        }
        if let Some(level) = global.consistency {
            options = options.consistency(level);
        }
        if let Some((user, password)) = &endpoint.login {
            options = options.user(user, password);
        }
        if let Some(tls) = &endpoint.connector.tls {
            options = options.tls(tls.clone());
        }

        let parse_error = |error| ConnectError::parse(&server, &error);
        let mut connected = options.clone().connect([&server]).await.map_err(parse_error);
        if global.cluster_name.is_none()
            && let Err(ConnectError { actual_cluster: Some(name), .. }) = &connected
        {
            connected = options.cluster_name(name.clone()).connect([&server]).await.map_err(parse_error);
        }

        if connected.is_err() && timeout(PROBE_MAX, is_sentinel(&endpoint)).await == Ok(true) {
            let advice = "this command needs a node's main port, which `sentinel masters` shows";
            return Err(Failure::Unreachable(format!("{server} is a Sentinel port: {advice}")));
        }

        let password = endpoint.login.as_ref().map(|(_, password)| password.as_str());
        let client = connected.map_err(|error| not_connected(&server, error, password))?;
        Ok(Self { client, server, level: global.consistency, json: global.json, database, endpoint })
    }

    /// Applies the selected consistency level, which can differ for each line at the prompt.
    pub(crate) fn at_level<T>(&self, request: Request<T>) -> Request<T> {
        match self.level {
            Some(level) => request.consistency(level),
            None => request,
        }
    }

    /// Sends a request at the selected consistency level.
    pub(crate) async fn send<T: 'static>(&self, request: Request<T>) -> Result<T, Failure> {
        self.at_level(request).await.map_err(|error| self.failure(&error))
    }

    pub(crate) async fn admin_ok(&self, path: &[u8]) -> Result<Json, Failure> {
        match self.page(path).await? {
            (200..300, page) => Ok(page),
            (status, page) => {
                let error = &page["error"];
                let mut reason = error["message"].as_str().map_or_else(|| format!("status {status}"), str::to_owned);
                if error["applied"] == "unknown" {
                    note_unknown_outcome(&mut reason);
                }
                Err(Failure::Request(reason))
            }
        }
    }

    /// Sends an admin request to the node given on the command line.
    pub(crate) async fn page(&self, path: &[u8]) -> Result<(u16, Json), Failure> {
        self.admin_at(&self.server, path).await
    }

    /// Sends an admin request to the given address.
    pub(crate) async fn admin_at(&self, node: &str, path: &[u8]) -> Result<(u16, Json), Failure> {
        self.client.admin(Some(node), path).await.map_err(|error| self.failure(&error))
    }

    /// Sends a request of the HTTP API to the node given on the command line.
    pub(crate) async fn request(&self, method: &str, target: &str, body: &str) -> Result<Response, Failure> {
        self.client.json_request(Some(&self.server), method, target, body).await.map_err(|error| self.failure(&error))
    }

    /// Classifies a client error as an error reply from the node or a failure to get a reply.
    pub(crate) fn failure(&self, error: &Error) -> Failure {
        let text = error.to_string();
        match error.kind() {
            ErrorKind::Unreachable | ErrorKind::Refused | ErrorKind::Protocol => self.connection_lost(error),
            ErrorKind::Timeout if error.is_client_timeout() => self.connection_lost(error),
            _ => Failure::Request(text),
        }
    }

    fn connection_lost(&self, error: &Error) -> Failure {
        let mut message = error.to_string();
        if error.applied() == Applied::Unknown {
            note_unknown_outcome(&mut message);
        }
        Failure::Unreachable(format!("{}: {message}", self.server))
    }
}

/// Does not log in, because a wrong password would count as a second failure.
async fn is_sentinel(endpoint: &Endpoint) -> bool {
    let Ok(mut connection) = Endpoint { login: None, ..endpoint.clone() }.connect().await else { return false };
    // Unknown commands are refused before the login is checked.
    let replies = connection.pipeline(vec![args!["GET"], args!["SENTINEL"]]).await.unwrap_or_default();
    replies.iter().map(|reply| has_reason(reply, Reason::UnknownCommand)).eq([true, false])
}

/// Defaults the consistency level to quorum.
pub(crate) fn at_quorum(cluster: &Cluster) -> (Cluster, Level) {
    let level = cluster.level.unwrap_or(Level::Quorum);
    (Cluster { level: Some(level), ..cluster.clone() }, level)
}

fn not_connected(server: &str, error: ConnectError, password: Option<&str>) -> Failure {
    let ConnectError { cause, message, .. } = error;
    match cause {
        ConnectCause::Unreachable => Failure::Unreachable(format!("{server} cannot be reached: {message}")),
        ConnectCause::NotTrellis => {
            Failure::Unreachable(format!("{server} does not answer as a Trellis node: {message}"))
        }
        ConnectCause::LoginRequired => Failure::Request(format!("{server} refused: {message}{LOGIN_HINT}")),
        ConnectCause::Refused => Failure::Request(format!("{server} refused: {message}{}", password_hint(password))),
    }
}

fn password_hint(password: Option<&str>) -> &'static str {
    match password {
        Some("") => " The password file is empty.",
        Some(text) if text.trim() != text => " The password has leading or trailing whitespace.",
        _ => "",
    }
}
