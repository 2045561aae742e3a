//! `watch --prefix`: prints the resumable stream of key changes.

use serde_json::{Value as Json, json};

use trellis::client::scheduler::target;

use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::show;
use crate::output::terminal::{escape, line, report};

/// Prints events until a request fails or the user interrupts, and then the cursor that resumes the stream.
pub(crate) async fn run(cluster: &Cluster, prefix: &str, mut cursor: Option<String>) -> Result<(), Failure> {
    let result = tokio::select! {
        biased;
        interrupted = tokio::signal::ctrl_c() => interrupted.map_err(Failure::from),
        failed = follow(cluster, prefix, &mut cursor) => failed,
    };

    if let Some(cursor) = cursor {
        report(format_args!("continue with --cursor {cursor}"));
    }
    result
}

async fn follow(cluster: &Cluster, prefix: &str, cursor: &mut Option<String>) -> Result<(), Failure> {
    loop {
        let request = format!("GET {}", target(&["watch"], &json!({ "prefix": prefix, "cursor": cursor })));
        let batch = cluster.admin_ok(request.as_bytes()).await?;
        if cursor.is_none() {
            // A script that waits for this line misses no events.
            report(format_args!("watching {prefix:?} through {}", cluster.server));
        }

        let events = show::list(&batch["events"]);
        if !cluster.json {
            for event in events {
                line(&describe(event))?;
            }
        } else if !events.is_empty() {
            line(&batch.to_string())?;
        }

        *cursor = Some(show::text(&batch["cursor"]));
    }
}

fn describe(event: &Json) -> String {
    let key = match (event.get("key"), event["key_base64"].as_str()) {
        (Some(key), _) => key.to_string(),
        (_, Some(encoded)) => format!("base64:{encoded}"),
        _ => "events may have been missed".into(),
    };
    escape(format!("{:8} {key}", show::text(&event["event"])).as_bytes())
}
