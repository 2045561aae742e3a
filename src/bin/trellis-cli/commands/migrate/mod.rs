//! The `migrate` command: copies a running Redis or Valkey server by connecting to it as a replica. See ADR 0035.

mod apply;
mod classify;
mod follow;
mod indexes;
mod job;
mod replica;
mod scope;
mod settings;
mod source;
mod spool;
mod stale;
mod stream;
mod topology;
mod verify;

use std::path::PathBuf;

use futures_util::future::try_join_all;
use tokio::sync::Barrier;

use trellis::net::Net;
use trellis::net::public_tls::HostTls;

use self::indexes::Indexes;
use self::job::Job;
use self::scope::Scope;
use self::source::Source;
use self::topology::Shards;
use self::verify::verify;
use crate::commands::import::evictions::Evictions;
use crate::commands::users;
use crate::connection::address::{Address, Credentials};
use crate::connection::cluster::Cluster;
use crate::connection::options::{client_certificate, read, read_password};
use crate::connection::resp::{Endpoint, args};
use crate::failure::Failure;
use crate::formats::acl::Refused;
use crate::output::progress::Progress;
use crate::output::terminal::report;
use crate::scan::items;

#[derive(Debug, clap::Args)]
pub(crate) struct Migrate {
    #[arg(
        value_parser = Address::parse,
        help = "A server, Sentinel or member of a Redis Cluster: redis://[USER:PASSWORD@]HOST[:PORT][/DB], rediss://..., HOST:PORT or a socket path"
    )]
    source: Address,
    /// After the copy, apply the source's writes and show the lag, until Ctrl-C or SIGTERM
    #[arg(long)]
    follow: bool,
    /// Allow a cluster that has keys; those with the same name are replaced
    #[arg(long)]
    merge: bool,
    /// Do not copy the source's users
    #[arg(long)]
    no_users: bool,
    /// The master to copy, if the source is a Sentinel that monitors several
    #[arg(long, value_name = "NAME")]
    source_master: Option<String>,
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

impl Migrate {
    /// How to reach `server`, which is the source or a server that the source names.
    fn endpoint(&self, server: &str) -> Result<Endpoint, Failure> {
        let password = self.source_password_file.as_deref().map(read_password).transpose()?;
        let login = self.source.login(Credentials { user: self.source_user.clone(), password }, None);
        let login = login.map_err(|reason| Failure::Usage(format!("{reason}: give --source-password-file")))?;

        let ca = self.source_tls_ca.as_deref().map(read).transpose()?;
        let own = client_certificate(self.source_tls_cert.as_deref(), self.source_tls_key.as_deref())?;
        let host = server.rsplit_once(':').map_or("localhost", |(host, _)| host);
        let uses_tls = self.source.needs_tls || ca.is_some() || own.is_some();
        let host_tls = uses_tls.then(|| HostTls::new(host, ca.as_deref(), own.as_ref())).transpose();
        let host_tls = host_tls.map_err(|error| Failure::Usage(format!("TLS for the source: {error}")))?;

        Ok(Endpoint { login, server: server.to_owned(), connector: Net::Os.into(), host_tls })
    }

    /// Connects to the source, or to its master if it is a Sentinel.
    async fn connect(&self) -> Result<Source, Failure> {
        let mut source = Source::connect(self.endpoint(&self.source.server)?).await?;
        let Some(master) = source.sentinel_master(self.source_master.as_deref()).await? else { return Ok(source) };
        report(format_args!("the source is a Sentinel; copying its master {master}"));
        Source::connect(self.endpoint(&master)?).await
    }

    /// Connects to every server that has a part of the data, and checks that it can be copied.
    async fn connect_all(&self, servers: &[String], shards: &Option<Shards>) -> Result<Vec<Source>, Failure> {
        let connect = async |server: &String| {
            let mut source = Source::connect(self.endpoint(server)?).await?;
            source.check_link().await?;
            source.check_slots(shards).await?;
            Ok(source)
        };
        try_join_all(servers.iter().map(connect)).await
    }

    /// Copies the source's users, or only checks them. Returns those that are left behind.
    async fn users(&self, cluster: &Cluster, source: &mut Source, only_check: bool) -> Result<Vec<Refused>, Failure> {
        if self.no_users {
            return Ok(Vec::new());
        }
        users::copy(cluster, source.ask(args!["ACL", "LIST"]).await?, only_check).await
    }

    pub(crate) async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let mut source = self.connect().await?;
        if !self.merge {
            require_empty(cluster).await?;
        }
        settings::compare(cluster, &mut source).await;

        let shards = source.shards().await?;
        let addressed = vec![source.endpoint.server.clone()];
        let servers = shards.as_ref().map_or_else(|| addressed.clone(), |shards| shards.keys().cloned().collect());
        // With these flags, earlier releases ran once for each primary. Each run would apply every write.
        let is_one_shard = shards.is_some() && self.merge && self.follow;
        if is_one_shard {
            report("following one shard of a Redis Cluster: do so for every primary, or omit --merge to follow all");
        } else if shards.is_some() {
            report(format_args!("the source is a Redis Cluster; copying its {} primaries", servers.len()));
        }

        if self.follow {
            report("while it follows, this command counts as a replica towards WAIT on the source");
            // Users are copied at the cut-over, when it is too late to correct them.
            for Refused { name, reason, .. } in self.users(cluster, &mut source, true).await? {
                report(format_args!("warning: user {name} will not be copied: {reason}"));
            }
        }

        let scope =
            Scope { database: self.source.database, is_merge: self.merge, is_cluster: shards.is_some(), is_one_shard };
        let sources = self.connect_all(if is_one_shard { &addressed } else { &servers }, &shards).await?;

        // The keys are then indexed as they arrive.
        let mut indexes = Indexes::default();
        let has_indexes = scope.includes(0);
        if has_indexes && self.follow {
            for [name, reason] in indexes.copy(cluster, &mut source).await? {
                report(format_args!("warning: {name} will not be copied: {reason}"));
            }
        }

        let job = Job { cluster, scope, follow: self.follow, copied: Barrier::new(sources.len()) };
        let evictions = Evictions::read(cluster).await;
        let (mut progress, mut result) = match try_join_all(sources.into_iter().map(|source| job.copy(source))).await {
            Ok(parts) => (parts.into_iter().reduce(Progress::merged).ok_or_else(no_shards)?, Ok(())),
            Err((Some(progress), failure)) => (progress, Err(failure)),
            Err((None, failure)) => return Err(failure),
        };
        evictions.report(cluster, &mut progress).await;

        if result.is_ok() {
            let finish = async {
                if progress.failed == 0 {
                    verify(cluster, &mut self.connect_all(&servers, &shards).await?, scope).await?;
                }
                for user in self.users(cluster, &mut source, false).await? {
                    progress.lose(&format!("user {}", user.name), &user.reason);
                }
                if has_indexes {
                    for [name, reason] in indexes.copy(cluster, &mut source).await? {
                        progress.lose(&name, &reason);
                    }
                }
                Ok(())
            };
            result = finish.await;
        }

        progress.conclude(cluster.json, result)
    }
}

fn no_shards() -> Failure {
    Failure::Request("the source is a Redis Cluster in which no primary has a slot".into())
}

/// A second attempt on top of the first would keep the keys that the source has deleted in between.
async fn require_empty(cluster: &Cluster) -> Result<(), Failure> {
    let reason = match items::count(cluster).await {
        Some(0) => return Ok(()),
        Some(keys) => format!("the cluster already has {keys} keys"),
        None => "the cluster's keys cannot be counted".into(),
    };

    let advice = "keep them with --merge, or use FLUSHALL if they are all from an earlier attempt and the \
                  source is complete";
    Err(Failure::Request(format!("nothing was migrated: {reason}; {advice}")))
}
