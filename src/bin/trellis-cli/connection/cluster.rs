//! Connects to the cluster, sends admin requests and converts client errors.

use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::timeout;

use trellis::base::id::ClusterName;
use trellis::base::level::Level;
use trellis::client::scheduler::Response;
use trellis::client::{Applied, Client, Error, ErrorKind, Options, Request, TIMEOUT_MAX};
use trellis::commands::access::NOAUTH;
use trellis::protocol::native::OTHER_CLUSTER;

use super::options::GlobalOptions;
use super::resp::{Endpoint, args, text};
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

        let password = endpoint.login.as_ref().map(|(_, password)| password.as_str());
        let mut connected = options.clone().connect([&server]).await;
        if let (None, Some(name)) = (global.cluster_name, connected.as_ref().err().and_then(actual_name)) {
            connected = options.cluster_name(name).connect([&server]).await;
        }

        if connected.is_err() && timeout(PROBE_MAX, is_sentinel(&endpoint)).await == Ok(true) {
            let advice = "this command needs a node's main port, which `sentinel masters` shows";
            return Err(Failure::Unreachable(format!("{server} is a Sentinel port: {advice}")));
        }
        let client = connected.map_err(|error| not_connected(&server, &error, password))?;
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
                let reason = error["message"].as_str().map_or_else(|| format!("status {status}"), str::to_owned);
                let applied_note = error["applied"] == "unknown" && !reason.contains("applied:");
                Err(Failure::Request(if applied_note { format!("{reason}, applied: unknown") } else { reason }))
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
        let applied_note = if error.applied() == Applied::Unknown && !error.to_string().contains("applied:") {
            ", applied: unknown"
        } else {
            ""
        };
        Failure::Unreachable(format!("{}: {error}{applied_note}", self.server))
    }
}

/// Does not log in, because a wrong password would count as a second failure.
async fn is_sentinel(endpoint: &Endpoint) -> bool {
    let Ok(mut connection) = Endpoint { login: None, ..endpoint.clone() }.connect().await else { return false };
    // Unknown commands are refused before the login is checked.
    let replies = connection.pipeline(vec![args!["GET"], args!["SENTINEL"]]).await.unwrap_or_default();
    replies.iter().map(|reply| text(reply).contains("unknown command")).eq([true, false])
}

/// Returns the name of the node's cluster, with which a refusal of another name ends.
fn actual_name(error: &Error) -> Option<ClusterName> {
    error.to_string().split_once(OTHER_CLUSTER)?.1.rsplit('`').nth(1)?.parse().ok()
}

fn not_connected(server: &str, error: &Error, password: Option<&str>) -> Failure {
    let text = error.to_string();
    let reason = text.strip_prefix(server).map_or(text.as_str(), |rest| rest.trim_start_matches([':', ' ']));
    match error.kind() {
        ErrorKind::Refused => match reason.strip_prefix("refused: ") {
            Some(reason) => {
                let hint = match reason {
                    NOAUTH => LOGIN_HINT,
                    _ if password == Some("") => " The password file is empty.",
                    _ if password.is_some_and(|text| text.trim() != text) => {
                        " The password has leading or trailing whitespace."
                    }
                    _ => "",
                };
                Failure::Request(format!("{server} refused: {reason}{hint}"))
            }
            None => Failure::Unreachable(format!("{server} does not answer as a Trellis node: {reason}")),
        },
        _ => Failure::Unreachable(format!("{server} cannot be reached: {reason}")),
    }
}

/// Defaults the consistency level to quorum.
pub(crate) fn at_quorum(cluster: &Cluster) -> (Cluster, Level) {
    let level = cluster.level.unwrap_or(Level::Quorum);
    (Cluster { level: Some(level), ..cluster.clone() }, level)
}
