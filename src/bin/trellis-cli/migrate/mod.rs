//! The `migrate` command: copies a running Redis or Valkey server by connecting to it as a replica. See ADR 0035.

mod apply;
mod classify;
mod follow;
mod replica;
mod source;
mod spool;
mod stale;
mod stream;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;

use trellis::base::database::DATABASES;
use trellis::net::Net;
use trellis::net::public_tls::HostTls;

use self::apply::Applier;
use self::replica::Replica;
use self::source::Source;
use self::spool::Spool;
use self::stale::{Filters, NameFilter};
use self::stream::Stream;
use super::address::{Address, Credentials};
use super::cluster::Cluster;
use super::connect_options::{client_certificate, read, read_password};
use super::import::evictions::Evictions;
use super::import::loader::Loader;
use super::import::rdb::Verified;
use super::progress::Progress;
use super::resp::{Endpoint, scan_page, scan_request, text};
use super::terminal::report;
use super::{Failure, items};

#[derive(Debug, clap::Args)]
pub(crate) struct Migrate {
    #[arg(
        value_parser = Address::parse,
        help = "The server to copy: redis://[USER:PASSWORD@]HOST[:PORT][/DB], rediss://..., HOST:PORT or a socket path"
    )]
    source: Address,
    /// After the copy, apply the source's writes and show the lag, until Ctrl-C or SIGTERM
    #[arg(long)]
    follow: bool,
    /// Allow a cluster that has keys; those with the same name are replaced
    #[arg(long)]
    merge: bool,
    /// User on the source [default: default]
    #[arg(long, value_name = "NAME")]
    source_user: Option<String>,
    /// File with the source's password
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// CA certificate of the source in PEM; enables TLS [default for rediss://: the system's]
    #[arg(long, value_name = "FILE")]
    source_tls_ca: Option<PathBuf>,
    /// Client certificate for the source, in PEM
    #[arg(long, value_name = "FILE", requires = "source_tls_key")]
    source_tls_cert: Option<PathBuf>,
    /// Private key for --source-tls-cert, in PEM
    #[arg(long, value_name = "FILE", requires = "source_tls_cert")]
    source_tls_key: Option<PathBuf>,
}

/// Which of the source's data is copied.
#[derive(Clone, Copy)]
struct Scope {
    /// The only database to copy.
    database: Option<u64>,
    /// The cluster may hold keys from elsewhere, which a flush on the source must not delete.
    is_shared: bool,
}

impl Scope {
    fn includes(self, database: u64) -> bool {
        self.database.is_none_or(|only| only == database)
    }
}

impl Migrate {
    fn endpoint(&self) -> Result<Endpoint, Failure> {
        let address = self.source.clone();
        let password = self.source_password_file.as_deref().map(read_password).transpose()?;
        let login = address.login(Credentials { user: self.source_user.clone(), password }, None);
        let login = login.map_err(|reason| Failure::Usage(format!("{reason}: give --source-password-file")))?;
        let ca = self.source_tls_ca.as_deref().map(read).transpose()?;
        let own = client_certificate(self.source_tls_cert.as_deref(), self.source_tls_key.as_deref())?;
        let host = address.server.rsplit_once(':').map_or("localhost", |(host, _)| host);
        let uses_tls = address.needs_tls || ca.is_some() || own.is_some();
        let host_tls = uses_tls.then(|| HostTls::new(host, ca.as_deref(), own.as_ref())).transpose();
        let host_tls = host_tls.map_err(|error| Failure::Usage(format!("TLS for the source: {error}")))?;
        Ok(Endpoint { login, server: address.server, connector: Net::Os.into(), host_tls })
    }

    pub(crate) async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let mut source = Source::connect(self.endpoint()?).await?;
        if !self.merge {
            require_empty(cluster).await?;
        }
        let is_shard = source.info("cluster").await?.get("cluster_enabled").is_some_and(|enabled| enabled == "1");
        if is_shard {
            report("the source is one shard of a Redis Cluster: migrate every primary, each with --merge");
        }
        let scope = Scope { database: self.source.database, is_shared: self.merge || is_shard };
        let (databases, others): (BTreeMap<_, _>, _) =
            source.databases().await?.into_iter().partition(|(database, _)| scope.includes(*database));
        for (database, keys) in others {
            report(format_args!("skipping database {database} with {keys} keys: the URL selects another"));
        }
        let evictions = Evictions::read(cluster).await;
        report(format_args!("requesting a snapshot from {}", source.endpoint.server));
        let (mut progress, result) = match Replica::start(source.endpoint.clone(), self.follow).await {
            Ok((replica, file)) if self.follow => {
                let spool = Spool::new(replica.offset);
                // The stream is received from the start, because the source disconnects a replica that does not read.
                tokio::select! {
                    outcome = load(cluster, file, scope, Some((source, &spool))) => outcome?,
                    never = replica.receive_into(&spool) => match never {},
                }
            }
            Ok((replica, file)) => {
                drop(replica);
                load(cluster, file, scope, None).await?
            }
            Err(Failure::Request(reason)) if self.follow => {
                return Err(Failure::Request(format!("{reason}; --follow needs the commands PSYNC and REPLCONF")));
            }
            Err(Failure::Request(reason)) => {
                report(format_args!("{reason}; copying key by key instead, which is not a point-in-time copy"));
                let mut loader = Loader::new(cluster, Progress::of("migrated", Some(databases.values().sum()), false));
                let result = source.scan(databases.into_keys(), &mut loader).await;
                (loader.progress, result)
            }
            Err(failure) => return Err(failure),
        };
        evictions.report(cluster, &mut progress).await;
        progress.conclude(cluster.json, result)
    }
}

/// Loads the snapshot, and then follows the stream if one is given. The outer error means that nothing was written.
async fn load(
    cluster: &Cluster,
    file: File,
    scope: Scope,
    stream: Option<(Source, &Spool)>,
) -> Result<(Progress, Result<(), Failure>), Failure> {
    let (snapshot, mut filters) = (Verified::check(file, "the source's snapshot").await?, Filters::default());
    if scope.is_shared && stream.is_some() {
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
    let (mut result, mut progress) = (loading.await, loader.progress);
    if let (Ok(()), Some((source, spool))) = (&result, stream) {
        let applier = Applier::connect(cluster, source, Stream::new(spool, database), scope, filters, &mut progress);
        result = async { applier.await?.run().await }.await;
    }
    Ok((progress, result))
}

async fn existing_keys(cluster: &Cluster) -> Result<NameFilter, Failure> {
    let (mut node, mut filter) = (cluster.endpoint.connect().await?, NameFilter::default());
    for database in 0..DATABASES {
        let mut next = Some("0".to_owned());
        while let Some(cursor) = next {
            let replies = node.pipeline(scan_request(database.into(), &cursor)).await?;
            let (cursor, names) = scan_page(&replies).map_err(|reply| Failure::Request(text(reply)))?;
            names.iter().for_each(|name| filter.insert(name));
            next = cursor;
        }
    }
    Ok(filter)
}

/// A second attempt on top of the first would keep the keys that the source has deleted in between.
async fn require_empty(cluster: &Cluster) -> Result<(), Failure> {
    let reason = match items::count(cluster).await {
        Some(0) => return Ok(()),
        Some(keys) => format!("the cluster already has {keys} keys"),
        None => "the cluster's keys cannot be counted".into(),
    };
    Err(Failure::Request(format!("nothing was migrated: {reason}; empty it with FLUSHALL, or keep them with --merge")))
}
