//! Checks that the cluster has every key of the source, before a migration reports success.

use bytes::Bytes;

use trellis::base::database::{DATABASES, stored_key};
use trellis::client::Value;

use super::scope::Scope;
use super::source::Source;
use crate::commands::import::loader::Origin;
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::terminal::report;
use crate::scan::items;

/// A key that expires this soon may already be gone from the cluster, whose clock differs.
const EXPIRING_MS: i64 = 5_000;

/// Compares the numbers of keys. If they prove nothing, because keys expire or the cluster has others, compares names.
pub(super) async fn verify(cluster: &Cluster, sources: &mut [Source], scope: Scope) -> Result<(), Failure> {
    let mut total = 0;
    let mut databases = Vec::new();
    for source in sources.iter_mut() {
        let Some(mut counts) = source.databases().await? else {
            report("warning: the keys were not counted, because the source's user may run neither INFO nor DBSIZE");
            return Ok(());
        };
        counts.retain(|database, _| scope.includes(*database));
        total += counts.values().sum::<u64>();
        databases.push(counts.into_keys().collect());
    }

    let held = items::count(cluster).await;
    if !scope.is_merge && held == Some(total) {
        return Ok(());
    }

    let (count, example) = match find_missing(cluster, sources, databases).await {
        Ok((count, Some(example))) => (count, example),
        Err(Failure::Request(reason)) if held >= Some(total) => {
            report(format_args!("warning: the keys were counted, but not compared by name: {reason}"));
            return Ok(());
        }
        other => return other.map(drop),
    };

    let advice = if scope.is_one_shard {
        "with --merge and --follow, run one migration for each primary of a Redis Cluster"
    } else {
        "without --follow the source must take no writes, and nothing else may delete keys in the cluster"
    };
    Err(Failure::Request(format!(
        "the cluster lacks {count} of the source's {total} keys, such as {example}; {advice}"
    )))
}

/// Returns the number of the sources' keys that the cluster lacks, and one of them.
async fn find_missing(
    cluster: &Cluster,
    sources: &mut [Source],
    databases: Vec<Vec<u64>>,
) -> Result<(usize, Option<Origin>), Failure> {
    let mut count = 0;
    let mut example = None;

    for (source, databases) in sources.iter_mut().zip(databases) {
        for database in databases {
            let mut next = Some("0".to_owned());
            while let Some(cursor) = next {
                let names;
                (next, names) = source.scan_page(database, &cursor).await?;
                let missing = missing_among(cluster, source, database, names).await?;
                count += missing.len();
                example = example.or(missing.into_iter().next().map(|name| Origin::Key(database, name)));
            }
        }
    }
    Ok((count, example))
}

async fn missing_among(
    cluster: &Cluster,
    source: &mut Source,
    database: u64,
    mut names: Vec<Bytes>,
) -> Result<Vec<Bytes>, Failure> {
    if let Ok(database @ ..DATABASES) = u8::try_from(database) {
        let commands = names.iter().map(|name| vec![stored_key(database, b"EXISTS"), name.clone()]).collect();
        let replies = cluster.client.pipeline(commands, cluster.level).await;
        let replies: Vec<Value> =
            replies.into_iter().collect::<Result<_, _>>().map_err(|error| cluster.failure(&error))?;
        names =
            names.into_iter().zip(replies).filter(|(_, reply)| *reply == Value::Int(0)).map(|(name, _)| name).collect();
    }

    let ttls = source.times_to_live(database, &names).await?;
    let lasts = |ttl: &Value| matches!(*ttl, Value::Int(ms) if ms == -1 || ms > EXPIRING_MS);
    Ok(names.into_iter().zip(ttls).filter(|(_, ttl)| lasts(ttl)).map(|(name, _)| name).collect())
}
