//! Sends a request of the HTTP API and prints its reply, for jobs, routes, hooks and keyspaces.

use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use serde_json::value::RawValue;

use trellis::client::scheduler::{Response, target};

use crate::connection::admin::parse;
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::records;
use crate::output::terminal::{line, report};

/// Formats any reply as `text`.
pub(crate) fn word(text: &'static str) -> impl FnOnce(Box<RawValue>) -> String {
    move |_| text.into()
}

pub(crate) async fn print_record(cluster: &Cluster, path: &[&str]) -> Result<(), Failure> {
    print_reply(cluster, "GET", path, "", |record: Box<RawValue>| records::record(&record)).await
}

/// Sends a request and prints its reply, as JSON or through `text`.
pub(crate) async fn print_reply<T: DeserializeOwned>(
    cluster: &Cluster,
    method: &str,
    path: &[&str],
    body: &str,
    text: impl FnOnce(T) -> String,
) -> Result<(), Failure> {
    print_response(cluster, method, &cluster.request(method, &target(path, &Json::Null), body).await?, text)
}

pub(crate) fn print_response<T: DeserializeOwned>(
    cluster: &Cluster,
    method: &str,
    response: &Response,
    text: impl FnOnce(T) -> String,
) -> Result<(), Failure> {
    let reply = parse(response)?;
    if let ("PUT", Ok(Json::String(warning))) = (method, parse::<Json>(response).map(|mut body| body["warning"].take()))
    {
        report(format_args!("warning: {warning}"));
    }
    line(&if cluster.json { records::json(&response.body) } else { text(reply) })
}
