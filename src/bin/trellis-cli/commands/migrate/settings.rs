//! Warns about settings of the source that the cluster does not share, and that change an application's results.

use trellis::base::notify::Classes;
use trellis::client::Value;

use super::source::Source;
use crate::connection::cluster::Cluster;
use crate::connection::resp::{args, strings, text};
use crate::output::terminal::report;

/// Says nothing about a setting that either side does not reveal.
pub(super) async fn compare(cluster: &Cluster, source: &mut Source) {
    let Ok(mut target) = cluster.endpoint.connect().await else { return };
    let value = |reply: Value| strings(reply).pop().map(|value| text(&Value::Bulk(value)));
    for (name, setting) in [("maxmemory-policy", "eviction"), ("notify-keyspace-events", "notify-keyspace-events")] {
        let request = args!["CONFIG", "GET", name];
        let values = [source.ask(request.clone()).await, target.call(request).await].map(|it| it.ok().and_then(value));
        let [Some(theirs), Some(ours)] = values else { continue };

        let classes = |text: &str| Classes::parse(text.as_bytes());
        if theirs != ours && (classes(&ours).is_none() || classes(&ours) != classes(&theirs)) {
            report(format_args!(
                "warning: {name} is \"{theirs}\" on the source, but \"{ours}\" here; set `{setting}` on every node"
            ));
        }
    }
}
