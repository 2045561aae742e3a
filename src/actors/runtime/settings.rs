//! Runtime settings (`CONFIG SET`) and the baseline for `INFO` (`CONFIG RESETSTAT`). Reads are lock-free.

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::Semaphore;

use super::catalog::SharedCatalog;
use super::job_metrics::JobMetrics;
use super::keyspace_state::KeyspaceState;
use super::latency::Latencies;
use super::overrides::{EVENTS, POLICY, Setting, Source, is_cluster_wide};
use crate::base::counters::Counters;
use crate::base::eviction::{Eviction, Policy};
use crate::base::memory::NodeMemory;
use crate::base::mutex::lock;
use crate::base::notify::Classes;
use crate::commands::session::settings::{Change, mutable_names, parse};
use crate::config::address_policy::AddressPolicy;
use crate::config::{Commands, Services};
use crate::jobs::backup::Schedule;
use crate::protocol::catalog::Section;
use crate::protocol::keyspace::Mode;
use crate::script::timer::ScriptControl;
use crate::search::Linker;
use crate::storage::search::SearchSetup;

/// Default slow log threshold in microseconds, as in Redis.
const SLOWER_THAN_US: i64 = 10_000;
/// Entries the slow log keeps, as in Redis.
const SLOWLOG_LEN: u64 = 128;
/// Total cost of the requests in flight to the jobs API.
const JOB_REQUESTS_BYTES_MAX: usize = 256 << 20;
/// Simultaneous job deliveries per node, unless the limit on open files allows fewer.
const DELIVERIES_MAX: usize = 4_096;

/// Statistics at the time of the last reset.
#[derive(Debug, Clone, Default)]
pub struct Baseline {
    /// Event counters.
    pub counters: Counters,
    /// Latencies by command.
    pub latencies: Latencies,
    /// Bytes from clients.
    pub bytes_in: u64,
    /// Bytes to clients.
    pub bytes_out: u64,
}

/// The settings of scheduled backups.
#[derive(Debug)]
pub(crate) struct Backups {
    pub(crate) dir: PathBuf,
    pub(crate) schedule: Schedule,
    pub(crate) keep: u16,
}

/// Settings that can change at runtime. Each is updated independently.
#[derive(Debug)]
pub struct RuntimeSettings {
    /// The values with which the node was started, without `previous_password`.
    pub(crate) services: Services,
    /// All settings for `CONFIG GET`, including the fixed ones.
    shown: ArcSwap<Vec<(String, String)>>,
    /// Those that can change, with the sources of their values.
    pub(crate) overrides: Mutex<Vec<Setting>>,
    client_timeout_ms: AtomicU64,
    memory_bytes_max: AtomicU64,
    policy: ArcSwap<Policy>,
    event_classes: ArcSwap<Classes>,
    /// The policy is not just the default.
    names_policy: AtomicBool,
    is_strong: AtomicBool,
    /// The node was started without a share of the data.
    pub(crate) is_gateway: bool,
    /// Changes whenever a restore begins, continues or ends.
    pub(crate) restore_turn: AtomicU64,
    /// The value of `--mode`, if it was given.
    pub(crate) mode: Option<Mode>,
    slower_than_us: AtomicI64,
    slowlog_len: AtomicU64,
    slow_commands: AtomicU64,
    baseline: ArcSwap<Baseline>,
    pub(crate) memory: std::sync::Arc<NodeMemory>,
    pub(crate) jobs: JobMetrics,
    /// The budget for requests in flight to the jobs API, with one permit per byte.
    pub(crate) job_requests: Semaphore,
    /// The addresses and commands that routes may use. Both are fixed at startup.
    pub(crate) address_policy: AddressPolicy,
    pub(crate) commands: Commands,
    pub(crate) deliveries_max: usize,
    linker: Linker,
    pub(crate) failure_timeout: Duration,
    /// The name and JSON definition of each keyspace in the configuration file.
    pub(crate) declared_keyspaces: Vec<(String, String)>,
    pub(crate) keyspaces: KeyspaceState,
    pub(crate) catalog: SharedCatalog,
    pub(crate) backups: Option<Backups>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) scripts: std::sync::Arc<ScriptControl>,
}

impl RuntimeSettings {
    pub(crate) fn search_setup(&self) -> SearchSetup {
        SearchSetup {
            definitions: self.catalog.indexes().clone(),
            memory: self.memory.clone(),
            linker: self.linker.clone(),
        }
    }

    /// Creates the initial settings. `shown` lists the fixed ones, sorted by name.
    pub fn new(
        client_timeout: Option<Duration>,
        memory_bytes_max: u64,
        eviction: Eviction,
        shown: Vec<(String, String)>,
    ) -> Self {
        let timeout = client_timeout.unwrap_or_default();
        let live = Self {
            services: Services::default(),
            shown: ArcSwap::from_pointee(shown),
            client_timeout_ms: AtomicU64::new(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)),
            memory_bytes_max: AtomicU64::new(memory_bytes_max),
            policy: ArcSwap::from_pointee(eviction.into()),
            event_classes: ArcSwap::from_pointee(Classes::NONE),
            names_policy: AtomicBool::new(false),
            is_strong: AtomicBool::new(false),
            is_gateway: false,
            restore_turn: AtomicU64::new(0),
            mode: None,
            slower_than_us: AtomicI64::new(SLOWER_THAN_US),
            slowlog_len: AtomicU64::new(SLOWLOG_LEN),
            slow_commands: AtomicU64::new(0),
            baseline: ArcSwap::default(),
            memory: Default::default(),
            jobs: JobMetrics::default(),
            job_requests: Semaphore::new(JOB_REQUESTS_BYTES_MAX),
            address_policy: AddressPolicy::default(),
            commands: Commands::new(),
            deliveries_max: DELIVERIES_MAX,
            linker: Linker::default(),
            failure_timeout: Duration::ZERO,
            declared_keyspaces: Vec::new(),
            keyspaces: KeyspaceState::default(),
            catalog: SharedCatalog::default(),
            overrides: Mutex::default(),
            backups: None,
            data_dir: None,
            scripts: Default::default(),
        };

        live.show("timeout", timeout.as_secs());
        for change in [
            Change::MaxMemory(memory_bytes_max),
            Change::Eviction(eviction),
            Change::SlowerThan(SLOWER_THAN_US),
            Change::SlowLogLen(SLOWLOG_LEN),
        ] {
            live.apply(change);
        }
        live
    }

    fn show(&self, name: &str, value: impl ToString) {
        let value = value.to_string();
        self.shown.rcu(|shown| {
            let mut shown = Vec::clone(shown);
            match shown.binary_search_by(|(known, _)| known.as_str().cmp(name)) {
                Ok(at) => shown[at].1.clone_from(&value),
                Err(at) => shown.insert(at, (name.to_owned(), value.clone())),
            }
            shown
        });
    }

    fn shown_value(&self, name: &str) -> String {
        self.shown().iter().find(|(known, _)| known == name).map(|(_, value)| value.clone()).unwrap_or_default()
    }

    pub(crate) fn event_classes(&self) -> Classes {
        **self.event_classes.load()
    }

    /// Takes the current values as the node's own, and overrides them with those of the catalog.
    pub(crate) fn adopt(&mut self, catalog: SharedCatalog) {
        self.catalog = catalog;
        let own = |name| {
            let own = match name {
                POLICY => self.policy().name().to_owned(),
                EVENTS => self.event_classes().to_setting(),
                _ => self.shown_value(name),
            };
            let is_configured = match name {
                POLICY => self.names_policy.load(Ordering::Relaxed),
                _ => !name.starts_with("slowlog") && !["", "0"].contains(&own.as_str()),
            };
            Setting { name, own, is_configured, cluster: None, node: None }
        };
        let mut settings = lock(&self.overrides);
        // The policy comes first, so that a new limit never applies under the old policy.
        *settings = [POLICY].into_iter().chain(mutable_names().filter(|name| *name != POLICY)).map(own).collect();
        self.update(&mut settings, &|setting| self.follow_catalog(setting));
    }

    /// Returns true if the catalog has a new value. Ignores one that only a later release understands.
    pub(crate) fn follow_catalog(&self, setting: &mut Setting) -> bool {
        let name = setting.name;
        let catalog = self.catalog.load();
        // Only strong mode stores a memory limit there. A gateway keeps its own.
        let follows = is_cluster_wide(name, !self.is_gateway);
        let value = catalog.get(Section::Cluster, name).filter(|it| follows && parse(name, it).is_some());
        setting.follow(value.map(|value| String::from_utf8_lossy(value).into_owned()))
    }

    /// Edits the locked `overrides`, and applies and logs those that change. Returns the names for which `edit`
    /// returned true. The caller must send those to the actors.
    pub(crate) fn update(&self, settings: &mut [Setting], edit: &dyn Fn(&mut Setting) -> bool) -> Vec<&'static str> {
        let mut edited = Vec::new();
        for setting in settings {
            let (old, old_source) = setting.current();
            let old = old.to_owned();
            if edit(setting) {
                edited.push(setting.name);
            }
            let name = setting.name;
            let (value, source) = setting.current();
            if (value, source) == (&old, old_source) {
                continue;
            }
            tracing::info!(name, value, source = source.name(), own = setting.own, "setting changed");
            if let Some(policy) = Policy::named(value).filter(|_| name == POLICY) {
                self.names_policy.store(source != Source::Default, Ordering::Relaxed);
                self.set_policy(policy);
            } else if let Some(change) = parse(name, value.as_bytes()) {
                self.apply(change);
            }
        }
        edited
    }

    /// Applies a change. The caller must notify the affected actors.
    pub(crate) fn apply(&self, change: Change) {
        match change {
            Change::MaxMemory(bytes) => {
                self.memory_bytes_max.store(bytes, Ordering::Relaxed);
                self.memory.set_limit(bytes, self.eviction());
                self.show("maxmemory", bytes);
            }
            Change::Eviction(eviction) => self.set_policy(eviction.into()),
            Change::Timeout(seconds) => {
                self.client_timeout_ms.store(seconds.saturating_mul(1000), Ordering::Relaxed);
                self.show("timeout", seconds);
            }
            Change::SlowerThan(us) => {
                self.slower_than_us.store(us, Ordering::Relaxed);
                self.show("slowlog-log-slower-than", us);
            }
            Change::Notify(classes) => {
                self.event_classes.store(classes.into());
                self.show(EVENTS, classes);
            }
            Change::SlowLogLen(len) => {
                self.slowlog_len.store(len, Ordering::Relaxed);
                self.show("slowlog-max-len", len);
            }
        }
    }

    /// Like [`Change::Eviction`], for any policy.
    pub(crate) fn set_policy(&self, policy: Policy) {
        self.policy.store(policy.into());
        self.memory.set_limit(self.memory_bytes_max(), policy.eviction);
        self.show("maxmemory-policy", self.default_keys_policy().redis_name());
    }

    /// Sets a policy that the user has chosen.
    pub(crate) fn name_policy(&self, policy: Policy) {
        self.names_policy.store(true, Ordering::Relaxed);
        self.set_policy(policy);
    }

    pub(crate) fn set_cluster_mode(&self, mode: Mode) {
        if self.is_strong.swap(mode == Mode::Strong, Ordering::Relaxed) != (mode == Mode::Strong) {
            self.show("maxmemory-policy", self.default_keys_policy().redis_name());
        }
    }

    pub(crate) fn is_strong(&self) -> bool {
        self.is_strong.load(Ordering::Relaxed)
    }

    /// The policy of the main shard. As in Redis, it evicts only if it was told to.
    pub(crate) fn shard_policy(&self) -> Policy {
        let policy = self.policy();
        if self.names_policy.load(Ordering::Relaxed) && policy.eviction.evicts() {
            policy
        } else {
            Eviction::Refuse.into()
        }
    }

    /// The policy of the keys that no keyspace selects.
    fn default_keys_policy(&self) -> Policy {
        if self.is_strong() { self.shard_policy() } else { self.policy() }
    }

    /// Settings as `CONFIG GET` shows them, in order of name.
    pub fn shown(&self) -> arc_swap::Guard<std::sync::Arc<Vec<(String, String)>>> {
        self.shown.load()
    }

    /// The idle timeout for clients, if any.
    pub fn client_timeout_ms(&self) -> Option<u64> {
        Some(self.client_timeout_ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0)
    }

    /// The memory limit; 0 means unlimited.
    pub fn memory_bytes_max(&self) -> u64 {
        self.memory_bytes_max.load(Ordering::Relaxed)
    }

    /// The eviction policy, whether it applies to all keys or only to those with a TTL.
    pub fn eviction(&self) -> Eviction {
        self.policy().eviction
    }

    pub(crate) fn policy(&self) -> Policy {
        **self.policy.load()
    }

    /// The policy in effect. Without a memory limit, nothing is evicted.
    pub(crate) fn effective_policy(&self) -> Policy {
        if self.memory_bytes_max() == 0 { Eviction::Refuse.into() } else { self.default_keys_policy() }
    }

    /// Returns true if the policy evicts keys at the memory limit.
    pub fn evicts(&self) -> bool {
        self.eviction().evicts()
    }

    /// The slow log threshold, or `None` if the slow log is disabled.
    pub fn slower_than(&self) -> Option<Duration> {
        u64::try_from(self.slower_than_us.load(Ordering::Relaxed)).ok().map(Duration::from_micros)
    }

    /// Entries the slow log keeps.
    pub fn slowlog_len(&self) -> usize {
        usize::try_from(self.slowlog_len.load(Ordering::Relaxed)).unwrap_or(usize::MAX)
    }

    /// Allocates the next slow log ID.
    pub(crate) fn next_slow_command(&self) -> u64 {
        self.slow_commands.fetch_add(1, Ordering::Relaxed)
    }

    /// The statistics at the last reset.
    pub fn baseline(&self) -> std::sync::Arc<Baseline> {
        self.baseline.load_full()
    }

    /// Replaces the baseline.
    pub(crate) fn reset_statistics(&self, baseline: Baseline) {
        self.baseline.store(baseline.into());
    }
}

#[doc(hidden)]
pub use crate::actors::deprecated::runtime_settings::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_settings_are_listed_in_order() {
        let fixed =
            [("bind", "::1"), ("port", "5"), ("save", "")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let live = RuntimeSettings::new(Some(Duration::from_secs(9)), 0, Eviction::Lru, fixed.to_vec());
        let shown = |live: &RuntimeSettings| {
            live.shown().iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(
            shown(&live),
            [
                "bind=::1",
                "maxmemory=0",
                "maxmemory-policy=allkeys-lru",
                "port=5",
                "save=",
                "slowlog-log-slower-than=10000",
                "slowlog-max-len=128",
                "timeout=9"
            ]
        );
        live.apply(Change::MaxMemory(7));
        live.apply(Change::Eviction(Eviction::Refuse));
        live.apply(Change::Timeout(0));
        live.apply(Change::SlowerThan(-1));
        assert_eq!((live.memory_bytes_max(), live.evicts()), (7, false));
        assert_eq!((live.client_timeout_ms(), live.slower_than()), (None, None));
        assert_eq!(shown(&live)[1..3], ["maxmemory=7", "maxmemory-policy=noeviction"]);
        assert_eq!(shown(&live).len(), 8);
    }
}
