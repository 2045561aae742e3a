//! Reads, validates and shows the definition of a keyspace.

use hex::FromHex;
use serde_json::{Value, json};

use crate::actors::control::error::{Error, Result};
use crate::actors::control::fields::{Fields, parse_body, warn_about_pattern};
use crate::actors::control::input::refuse_unknown;
use crate::base::database::DATABASES;
use crate::base::feature::Feature;
use crate::base::hlc::Version;
use crate::cluster::view::View;
use crate::protocol::keyspace::{Keyspace, Mode};

const BODY_BYTES_MAX: usize = 64 << 10;
const NAME_BYTES_MAX: usize = 64;
const PREFIX_BYTES_MAX: usize = 256;
const SHARDS_MAX: u64 = 64;
const SIGNERS_MAX: usize = 64;
const KEYSPACES_MAX: usize = 256;
const GROUPS_MAX: usize = 1024;
/// The IDs of dropped rules are kept, and must fit in a membership exchange.
const RULE_IDS_MAX: usize = 100_000;

/// `is_converting` in the result means that existing keys may be kept.
pub(super) fn parse(name: &str, body: &[u8]) -> Result<Keyspace> {
    let is_allowed = |c: u8| c.is_ascii_alphanumeric() || b"-_.:".contains(&c);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        let reason = format!("must have 1 to {NAME_BYTES_MAX} ASCII letters, digits and characters of `-_.:`");
        return Err(Error::invalid("name", reason));
    } else if body.len() > BODY_BYTES_MAX {
        return Err(Error::too_large("body", BODY_BYTES_MAX, "bytes"));
    }

    let mut fields = Fields::new(parse_body(body)?, None)?;
    fields.same_as_path("name", name)?;
    // The response to a GET is a valid definition.
    let _ = (fields.raw("state"), fields.raw("groups"), fields.raw("warning"));

    let mode = fields.read("mode", "lww, causal or strong", Some)?.unwrap_or_default();
    let is_strong = mode == Mode::Strong;
    let is_immutable = fields.read("immutable", "true or false", Some)?.unwrap_or(false);
    let keys = format!("an array of at most {SIGNERS_MAX} Ed25519 public keys, each of 64 hexadecimal digits");
    let signers = fields.read("signers", &keys, public_keys)?.unwrap_or_default();
    let history = fields.read("history", "true, false or the number of entries to keep", history)?;

    let rule = Keyspace {
        name: name.to_owned(),
        database: fields.integer("db").within("db", 0..=u64::from(DATABASES - 1))?.unwrap_or(0) as u8,
        prefix: fields.take("prefix").text("prefix", PREFIX_BYTES_MAX)?.unwrap_or_default().into(),
        mode,
        consistency: fields.read("consistency", "one, quorum or all", |text: String| text.parse().ok())?,
        evict: fields.read("evict", "true or false", Some)?.unwrap_or(!is_immutable && mode == Mode::Lww),
        shards: fields.integer("shards").within("shards", 1..=SHARDS_MAX)?.unwrap_or(is_strong.into()) as u16,
        history: history.unwrap_or(if signers.is_empty() { 0 } else { u64::MAX }),
        signers,
        is_converting: fields.read("convert", "true or false", Some)?.unwrap_or(false),
        immutable_since: is_immutable.then_some(Version::ZERO),
        ..Keyspace::default()
    };
    refuse_unknown(fields.unknown())?;

    if is_immutable && !is_strong && mode != Mode::Lww {
        return Err(Error::invalid("immutable", "requires the mode `lww` or `strong`"));
    } else if is_immutable && rule.evict {
        return Err(Error::invalid("evict", "the keys of an immutable keyspace are never evicted"));
    }

    let options = [("shards", rule.shards > 0), ("signers", !rule.signers.is_empty()), ("history", rule.history > 0)];
    if let Some(field) = first_true(options).filter(|_| !is_strong) {
        return Err(Error::invalid(field, "requires the mode `strong`"));
    } else if rule.history == 0 && !rule.signers.is_empty() {
        return Err(Error::invalid("signers", "requires `history`"));
    } else if mode == Mode::Causal && rule.evict {
        return Err(Error::invalid("evict", "the keys of a causal keyspace are never evicted"));
    } else if is_strong && rule.evict {
        return Err(Error::invalid("evict", "the keys of a strong keyspace are never evicted"));
    } else if rule.is_converting && (mode == Mode::Causal || is_immutable || rule.history > 0) {
        return Err(Error::invalid("convert", "a causal or immutable keyspace, or one with history, must start empty"));
    }
    Ok(rule)
}

fn history(value: Value) -> Option<u64> {
    value.as_bool().map(|all| if all { u64::MAX } else { 0 }).or(value.as_u64())
}

fn public_keys(texts: Vec<String>) -> Option<Vec<[u8; 32]>> {
    (texts.len() <= SIGNERS_MAX).then(|| texts.iter().map(|text| FromHex::from_hex(text).ok()).collect())?
}

fn first_true(fields: impl IntoIterator<Item = (&'static str, bool)>) -> Option<&'static str> {
    fields.into_iter().find_map(|(name, is_true)| is_true.then_some(name))
}

/// Checks that a new keyspace fits beside the cluster's other rules.
pub(super) fn check_new(view: &View, rule: &Keyspace) -> Result<()> {
    if rule.is_built_in() {
        return view.require(Feature::StrongMode).map_err(|error| Error::new(503, "unsupported", error));
    }
    let others = || view.keyspaces.all().filter(|other| other.id != rule.id && !other.is_built_in());
    let memory_only = view.current_members().find(|(_, peer)| peer.partitions > 0 && !peer.member.durable);
    let reason = if let Some(other) = view.keyspaces.active().find(|other| other.covers(rule) && rule.covers(other)) {
        format!("keyspace `{}` has the same database and prefix", other.name)
    } else if let Some(outer) = view.keyspaces.active().find(|outer| outer.history > 0 && outer.covers(rule)) {
        format!("the range is part of keyspace `{}`, whose history it would hide", outer.name)
    } else if others().count() >= KEYSPACES_MAX {
        format!("a cluster can have at most {KEYSPACES_MAX} keyspaces")
    } else if others().flat_map(|other| other.groups()).chain(rule.groups()).count() > GROUPS_MAX {
        format!("all keyspaces together can have at most {GROUPS_MAX} shards")
    } else if view.rules.len() > RULE_IDS_MAX {
        format!("the cluster has reached its limit of {RULE_IDS_MAX} keyspace creations and drops")
    } else if let Some((_, peer)) = memory_only.filter(|_| rule.mode == Mode::Strong) {
        format!("a strong keyspace needs a data directory, but member `{}` runs without --data-dir", peer.member.id)
    } else {
        return Ok(());
    };
    Err(Error::conflict(reason))
}

/// Checks that two definitions differ only in options that may change.
pub(super) fn check_update(old: &Keyspace, new: &Keyspace) -> Result<()> {
    let changed = first_true([
        ("`db`", old.database != new.database),
        ("`prefix`", old.prefix != new.prefix),
        ("`mode`", old.mode != new.mode),
        ("`immutable`", old.is_immutable() != new.is_immutable()),
        ("`shards`", old.shards != new.shards),
        ("whether it has `history`", (old.history == 0) != (new.history == 0)),
        ("whether it has `signers`", old.signers.is_empty() != new.signers.is_empty()),
    ]);
    let conflict = |what| Err(Error::conflict(format!("keyspace `{}` exists, and {what} cannot change", old.name)));
    changed.map_or(Ok(()), conflict)
}

pub(crate) fn to_json(rule: &Keyspace) -> Value {
    warn_about_pattern(json!({
        "name": rule.name,
        "state": if rule.is_active { "active" } else if rule.is_converting { "converting" } else { "pending" },
        "db": (!rule.is_built_in()).then_some(rule.database),
        "prefix": String::from_utf8_lossy(&rule.prefix),
        "mode": rule.mode,
        "consistency": rule.consistency.map(|level| level.to_string()),
        "evict": rule.evict,
        "immutable": rule.is_immutable(),
        "shards": (rule.shards > 0).then_some(rule.shards),
        "history": if matches!(rule.history, 0 | u64::MAX) { json!(rule.history > 0) } else { json!(rule.history) },
        "signers": rule.signers.iter().map(hex::encode).collect::<Value>(),
    }))
}
