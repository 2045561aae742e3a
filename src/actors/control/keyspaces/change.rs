//! Creates, updates and drops keyspaces.
//!
//! A pending rule on every member locks its range: requests wait, and so do changes of overlapping keyspaces. Of two
//! concurrent changes at least one sees the other's rule. The higher ID then starts again, and the lower one waits.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::conversion::{self, Conversion};
use super::definition::{check_new, check_update, to_json};
use super::members::{exchange, has_keys, push};
use super::requests::change_rules;
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::{Error, Result};
use crate::actors::runtime::task::join_all;
use crate::actors::runtime::wait::wait_until;
use crate::base::error::{Applied, STOPPING};
use crate::base::feature::Feature;
use crate::base::hlc::Version;
use crate::base::limits::CLOCK_AHEAD_MAX;
use crate::cluster::rules::{FORMING, Stage};
use crate::protocol::keyspace::{Keyspace, Mode};
use crate::protocol::native::encode_payload;

/// How long a change may take, apart from copying keys.
pub(super) const CHANGE_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Creates or updates the keyspace. Returns whether it existed.
pub(super) async fn put(handles: Handles, rule: Keyspace) -> Result<bool> {
    let Some(old) = create_unless_present(&handles, &rule).await? else { return Ok(false) };
    if to_json(&old) != to_json(&Keyspace { is_active: true, ..rule.clone() }) {
        update(&handles, &old, rule).await?;
    }
    Ok(true)
}

/// Creates the keyspace, or returns the one that has its name.
pub(super) async fn create_unless_present(handles: &Handles, rule: &Keyspace) -> Result<Option<Arc<Keyspace>>> {
    await_conversion(handles, &rule.name).await?;
    let change = Change::new(handles);
    if let Some(old) = change.existing(rule) {
        return Ok(Some(old));
    }
    match change.create(rule).await {
        Ok(()) => Ok(None),
        Err(error) if error.status == 409 => change.existing(rule).map(Some).ok_or(error),
        Err(error) => Err(error),
    }
}

/// Waits for an earlier request that converts this keyspace, and returns its error. Its client may have timed out.
async fn await_conversion(handles: &Handles, name: &str) -> Result<()> {
    let Some(rule) = handles.view.load().keyspaces.named(name).filter(|rule| rule.is_converting).cloned() else {
        return Ok(());
    };
    let is_over = || handles.view.load().rules.stage(rule.id).is_none_or(|stage| stage == Stage::Active);
    wait_until(POLL_INTERVAL, &is_over).await;
    match &handles.live.keyspaces.lock().failure {
        Some((id, error)) if *id == rule.id => Err(Error::new(503, "unavailable", error)),
        _ => Ok(()),
    }
}

async fn update(handles: &Handles, old: &Keyspace, new: Keyspace) -> Result<()> {
    check_update(old, &new)?;
    // Learn the latest revision, and change nothing if a member is down.
    push(handles).await?;
    let id = old.id;
    let set_options = move |rule: &mut Keyspace| {
        rule.consistency = new.consistency;
        rule.evict = new.evict;
        rule.history = new.history;
        rule.signers = new.signers;
    };
    change_rules(handles, move |rules| rules.update(id, set_options)).await?.then_some(()).ok_or_else(dropped)?;
    push(handles).await.map_err(in_doubt)
}

pub(super) async fn delete(handles: Handles, rule: Arc<Keyspace>, force: bool) -> Result<()> {
    let change = Change::new(&handles);
    let id = rule.id;
    let force = force && !rule.is_built_in();

    if rule.is_built_in() && handles.view.load().rules.final_built_in().is_some() {
        return Err(Error::conflict("the rule of strong mode cannot be dropped; restore a backup into a new cluster"));
    } else if rule.is_converting || rule.is_built_in() || force && (rule.mode == Mode::Strong || !rule.is_active) {
        // Without `force`, a conversion that has just completed must keep its keys.
        exchange(&handles).await;
        change_rules(&handles, move |rules| if force { rules.remove(id) } else { rules.abort(id) }).await?;
    } else {
        change.check_droppable(&rule, force).await?;
        let lock = Keyspace { shards: 0, ..Keyspace::clone(&rule) };
        let lock = change.lock(lock, async |_| change.check_droppable(&rule, force).await).await?;
        let remove = change_rules(&handles, move |rules| {
            rules.stage(lock)?;
            rules.remove(id);
            rules.remove(lock);
            Some(())
        });
        remove.await?.ok_or_else(dropped)?;
    }

    exchange(&handles).await;
    tracing::info!(keyspace = rule.name, "keyspace dropped");
    Ok(())
}

struct Change<'a> {
    handles: &'a Handles,
    deadline: Instant,
}

impl<'a> Change<'a> {
    fn new(handles: &'a Handles) -> Self {
        Self { handles, deadline: handles.clock.monotonic() + CHANGE_MAX }
    }

    async fn in_time<T>(&self, step: &str, work: impl Future<Output = T>) -> Result<T> {
        timeout_at(self.deadline, work).await.map_err(|_| Error::new(504, "timeout", format!("timed out {step}")))
    }

    fn existing(&self, rule: &Keyspace) -> Option<Arc<Keyspace>> {
        self.handles.view.load().keyspaces.named(&rule.name).filter(|old| old.is_active).cloned()
    }

    async fn create(&self, rule: &Keyspace) -> Result<()> {
        // The first check keeps a mistaken request from delaying the users of existing keys.
        self.check_creatable(rule).await?;
        let copies_keys = rule.is_converting && rule.shards > 0 && self.owner_of_range(rule).is_none();
        if copies_keys {
            self.await_convertible().await?;
        }

        let prepare = async |pending: &Keyspace| {
            let start = async {
                if copies_keys && self.owner_of_range(rule).is_some() {
                    return Err(Error::conflict("an enclosing keyspace was created meanwhile; repeat the request"));
                }
                self.check_creatable(&Keyspace { is_converting: rule.is_converting, ..pending.clone() }).await?;
                let groups = self.handles.groups().ok_or(STOPPING)?;
                let bootstraps = join_all(pending.groups().map(|group| groups.bootstrap(group)));
                self.in_time("starting the Raft groups", bootstraps).await.map(drop)
            };
            if !copies_keys {
                return start.await;
            }

            tracing::info!(keyspace = rule.name, "converting keys");
            Conversion::new(self.handles, pending).run(start).await.inspect_err(|error| {
                if self.existing(rule).is_none() {
                    tracing::warn!(keyspace = rule.name, %error, "conversion failed; the keys remain leaderless");
                    self.handles.live.keyspaces.lock().failure = Some((pending.id, error.to_string()));
                }
            })
        };

        let mut pending = Keyspace { is_converting: copies_keys, ..rule.clone() };
        if let Some(since) = &mut pending.immutable_since {
            if !self.handles.view.load().is_standalone() {
                // Keys that were flushed from the range may have versions from a faster clock.
                sleep(CLOCK_AHEAD_MAX).await;
            }
            *since = Version::earliest_at(self.handles.clock.unix_ms() + 1);
        }

        let id = self.lock(pending, prepare).await?;
        advance(self.handles, id, Stage::Prepared).await?;
        activate(self.handles, id).await?;
        if copies_keys {
            conversion::drop_stale_copies(self.handles).await;
        }

        tracing::info!(keyspace = rule.name, "keyspace created");
        Ok(())
    }

    async fn await_convertible(&self) -> Result<()> {
        self.handles.view.load().require(Feature::Conversion).map_err(|error| Error::new(503, "unsupported", error))?;
        // This fails at once if a member is down.
        push(self.handles).await?;
        let is_stable = || conversion::is_stable(&self.handles.view.load());
        self.in_time("waiting for partitions to finish moving", wait_until(POLL_INTERVAL, &is_stable)).await
    }

    /// The enclosing keyspace, if its keys cannot be converted.
    fn owner_of_range(&self, rule: &Keyspace) -> Option<Arc<Keyspace>> {
        let view = self.handles.view.load();
        view.keyspaces.active().find(|outer| outer.covers(rule)).filter(|outer| outer.owns_keys()).cloned()
    }

    async fn check_creatable(&self, rule: &Keyspace) -> Result<()> {
        if self.existing(rule).is_some() {
            return Err(Error::conflict("the keyspace was created by another request"));
        }
        check_new(&self.handles.view.load(), rule)?;
        match self.owner_of_range(rule) {
            Some(outer) if outer.is_built_in() => {
                self.require_empty(rule, "keys exist with this prefix; in strong mode a keyspace must start empty")
                    .await
            }
            Some(outer) => {
                let reason =
                    format!("keys exist with this prefix in keyspace `{}`, and cannot be converted", outer.name);
                self.require_empty(rule, &reason).await
            }
            None if rule.is_converting => Ok(()),
            None => {
                let reason = "keys exist with this database and prefix; a keyspace must start empty, unless it is \
                              `lww` or `strong` and created with `convert`";
                self.require_empty(rule, reason).await
            }
        }
    }

    async fn check_droppable(&self, rule: &Keyspace, force: bool) -> Result<()> {
        let keyspaces = self.handles.view.load().keyspaces.clone();
        let reason = match keyspaces.active().find(|outer| outer.id != rule.id && outer.covers(rule)) {
            _ if rule.history > 0 => "the keyspace has keys or history; use `force` to delete them with it".to_owned(),
            _ if rule.owns_keys() && force => return push(self.handles).await,
            _ if rule.owns_keys() => "the keyspace has keys; use `force` to delete them with it".to_owned(),
            Some(outer) if outer.mode == Mode::Strong => {
                format!("the keyspace has keys that the strong keyspace `{}` would hide; delete them first", outer.name)
            }
            Some(outer) if outer.is_immutable() => {
                format!("the keyspace has keys that would become immutable in `{}`; delete them first", outer.name)
            }
            Some(outer) if outer.mode == Mode::Causal => {
                "the keyspace has keys, which cannot move into the enclosing causal keyspace; delete them first"
                    .to_owned()
            }
            _ => return push(self.handles).await,
        };
        self.require_empty(rule, &reason).await
    }

    async fn require_empty(&self, rule: &Keyspace, reason: &str) -> Result<()> {
        let found = self.in_time("searching the range for keys", has_keys(self.handles, rule)).await??;
        if found { Err(Error::conflict(reason)) } else { Ok(()) }
    }

    /// Adds `rule` as pending on every member and runs `work`. Returns the rule's ID, or drops the rule on failure.
    async fn lock(&self, mut rule: Keyspace, work: impl AsyncFn(&Keyspace) -> Result<()>) -> Result<u64> {
        let handles = self.handles;
        let identity = &self.handles.identity;
        loop {
            rule.id = 0;
            self.wait_for_turn(&rule).await?;
            let pending = rule.clone();
            let origin = encode_payload(&(&identity.node, identity.incarnation));
            let id = change_rules(handles, move |rules| rules.add(pending, &origin)).await?;
            rule.id = id;
            let attempt = async {
                self.in_time("storing the rule", push(handles)).await??;
                if self.wait_for_turn(&rule).await? { work(&rule).await.map(|()| true) } else { Ok(false) }
            };
            let result = attempt.await;
            if let Ok(true) = result {
                return Ok(id);
            }
            change_rules(handles, move |rules| rules.abort(id)).await?;
            exchange(handles).await;
            result?;
        }
    }

    /// Waits until no conflicting rule is pending. Returns false at once if one has a lower ID.
    async fn wait_for_turn(&self, rule: &Keyspace) -> Result<bool> {
        let conflicts = |other: &Keyspace| {
            (other.name == rule.name || other.covers(rule) || rule.covers(other))
                && !(other.id == FORMING && rule.is_built_in())
        };
        loop {
            let keyspaces = self.handles.view.load().keyspaces.clone();
            let others = keyspaces.all().filter(|other| !other.is_active && other.id != rule.id && conflicts(other));
            let Some(first) = others.min_by_key(|other| other.id) else { return Ok(true) };
            if first.id < rule.id {
                return Ok(false);
            }
            self.in_time(&format!("waiting for a change of keyspace `{}`", first.name), sleep(POLL_INTERVAL)).await?;
        }
    }
}

async fn advance(handles: &Handles, id: u64, stage: Stage) -> Result<()> {
    change_rules(handles, move |rules| rules.advance(id, stage)).await?.then_some(()).ok_or_else(dropped)
}

/// Activates a prepared rule. A member that misses the last step delays its requests until gossip informs it.
pub(super) async fn activate(handles: &Handles, id: u64) -> Result<()> {
    push(handles).await.map_err(in_doubt)?;
    advance(handles, id, Stage::Active).await?;
    exchange(handles).await;
    Ok(())
}

fn dropped() -> Error {
    Error::conflict("the rule was dropped during this request")
}

fn in_doubt(error: Error) -> Error {
    error.with_applied(Applied::Unknown)
}
