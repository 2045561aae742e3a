//! Copies one server: loads its snapshot or scans its keys, and then follows its writes.

use std::fs::File;

use tokio::sync::Barrier;

use trellis::base::database::DATABASES;

use super::apply::Applier;
use super::replica::Replica;
use super::scope::Scope;
use super::source::Source;
use super::spool::Spool;
use super::stale::{Filters, NameFilter};
use super::stream::Stream;
use crate::commands::import::loader::Loader;
use crate::commands::import::rdb::Verified;
use crate::connection::cluster::Cluster;
use crate::connection::resp::{scan_page, scan_request, text};
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::terminal::report;

/// What the copies of all shards share.
pub(super) struct Job<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) scope: Scope,
    pub(super) follow: bool,
    /// No shard is followed before all are copied, so that one Ctrl-C cuts all of them over.
    pub(super) copied: Barrier,
}

impl Job<'_> {
    /// Copies one server.
    pub(super) async fn copy(&self, mut source: Source) -> Result<Progress, Stopped> {
        let before_writing = |failure| (None, failure);
        let mut databases = source.databases().await.map_err(before_writing)?;
        if let Some(counts) = &mut databases {
            for (database, keys) in counts.extract_if(.., |database, _| !self.scope.includes(*database)) {
                report(format_args!("skipping database {database} with {keys} keys: the URL selects another"));
            }
        }

        if self.follow {
            source.offset().await.map_err(before_writing)?;
        }

        report(format_args!("requesting a snapshot from {}", source.endpoint.server));
        let (progress, result) = match Replica::start(source.endpoint.clone(), self.follow).await {
            Ok((replica, file)) if self.follow => {
                let spool = Spool::new(replica.offset);
                // The stream is received from the start, because the source disconnects a replica that does not read.
                tokio::select! {
                    outcome = self.load(file, Some((source, &spool))) => outcome.map_err(before_writing)?,
                    never = replica.receive_into(&spool) => match never {},
                }
            }
            Ok((replica, file)) => {
                drop(replica);
                self.load(file, None).await.map_err(before_writing)?
            }
            Err(Failure::Request(reason)) if self.follow => {
                return Err((
                    None,
                    Failure::Request(format!("{reason}; --follow needs the commands PSYNC and REPLCONF")),
                ));
            }
            Err(Failure::Request(reason)) => {
                let refused = || (None, Failure::Request(format!("{reason}; copying key by key needs INFO or DBSIZE")));
                let databases = databases.ok_or_else(refused)?;
                report(format_args!("{reason}; copying key by key instead, which is not a point-in-time copy"));
                let mut loader =
                    Loader::new(self.cluster, Progress::of("migrated", Some(databases.values().sum()), false));
                let result = source.scan(databases.into_keys(), &mut loader).await;
                (loader.progress, result)
            }
            Err(failure) => return Err((None, failure)),
        };

        match result {
            Ok(()) => Ok(progress),
            Err(failure) => Err((Some(progress), failure)),
        }
    }

    /// Loads the snapshot, and then follows the stream if one is given. The outer error means that nothing was written.
    async fn load(
        &self,
        file: File,
        stream: Option<(Source, &Spool)>,
    ) -> Result<(Progress, Result<(), Failure>), Failure> {
        let Self { cluster, scope, .. } = *self;
        let snapshot = Verified::check(file, "the source's snapshot").await?;
        let mut filters = Filters::default();
        if scope.is_merge && stream.is_some() {
            filters.existing = existing_keys(cluster).await?;
        }

        let mut loader = Loader::new(cluster, Progress::of("migrated", Some(snapshot.size), true));
        let database = snapshot.stream_database;
        let loading = snapshot.load(&mut loader, |key| {
            if key.expires_at.is_some() {
                filters.expiring.insert(&key.name);
            }
            scope.includes(key.database)
        });
        let mut result = loading.await;
        let mut progress = loader.progress;

        if let (Ok(()), Some((source, spool))) = (&result, stream) {
            self.copied.wait().await;
            let applier =
                Applier::connect(cluster, source, Stream::new(spool, database), scope, filters, &mut progress);
            result = async { applier.await?.run().await }.await;
        }
        Ok((progress, result))
    }
}

/// A copy that has stopped. It has no progress if nothing was written.
type Stopped = (Option<Progress>, Failure);

async fn existing_keys(cluster: &Cluster) -> Result<NameFilter, Failure> {
    let mut node = cluster.endpoint.connect().await?;
    let mut filter = NameFilter::default();
    for database in 0..DATABASES {
        let mut next = Some("0".to_owned());
        while let Some(cursor) = next {
            let replies = node.pipeline(scan_request(database.into(), &cursor)).await?;
            let (cursor, names) = scan_page(&replies).map_err(|reply| Failure::Request(text(reply)))?;
            for name in &names {
                filter.insert(name);
            }
            next = cursor;
        }
    }
    Ok(filter)
}
