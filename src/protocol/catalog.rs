//! The catalog: the users, function libraries, settings and search indexes that every node has in full.
//! See "Catalog" in `docs/internals/PROTOCOL.md`.
//!
//! It is one value with a version. A later version replaces it whole, so deleted entries need no tombstones.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::native::{decode_payload, encode_payload};
use crate::base::hlc::UnixMs;

/// Maximum size of an encoded catalog.
pub(crate) const CATALOG_BYTES_MAX: usize = 16 << 20;
/// Maximum size of one entry's name, and of its value.
pub(crate) const ENTRY_BYTES_MAX: usize = 1 << 20;

/// Starts an encoded catalog. The last byte is the format.
const MAGIC: [u8; 8] = *b"TRLSCAT\x01";

/// Starts the encoded name of an entry of [`Section::Cluster`], which follows the libraries in their list. It sorts
/// after every character of a library's name. Release 0.3.0 skips such entries, so a cluster can be rolled back to it.
const CLUSTER_PREFIX: &str = "~";
/// Likewise, an entry of [`Section::Indexes`] is encoded as one of [`Section::Cluster`], which release 0.4.0 keeps.
const INDEX_PREFIX: &str = "index:";

/// A kind of entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    /// The rules of each user that `ACL SETUSER` has created.
    Users,
    /// The source of each function library.
    Libraries,
    /// The settings of all members, and the last scheduled backup, as text.
    Cluster,
    /// The definition of each search index.
    Indexes,
}

/// Sets an entry, or removes it if `value` is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) section: Section,
    pub(crate) name: String,
    pub(crate) value: Option<Bytes>,
}

/// Identifies a catalog. The default is that of a catalog that has never been changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatalogVersion {
    /// The bootstrap ID of the cluster that made the last change.
    pub(crate) bootstrap: u64,
    /// The time of the last change in Unix milliseconds, raised above that of the previous one.
    sequence: u64,
    checksum: u64,
}

impl CatalogVersion {
    /// Returns true if this version replaces `other` in the cluster with this bootstrap ID. The cluster's own catalog
    /// wins over that of a node that was started separately, however recent.
    pub(crate) fn supersedes(self, other: Self, bootstrap: Option<u64>) -> bool {
        let rank = |of: Self| (of.sequence > 0 && Some(of.bootstrap) == bootstrap, of.sequence, of.checksum);
        rank(self) > rank(other)
    }
}

/// Why bytes are not a catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadCatalog {
    #[error("the catalog is truncated or corrupt")]
    Corrupt,
    #[error("the catalog was written by a later release")]
    LaterFormat,
}

/// A change exceeds a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TooLarge {
    #[error("a function library, user or index definition may have at most {ENTRY_BYTES_MAX} bytes")]
    Entry,
    #[error("function libraries, users and index definitions may have at most {CATALOG_BYTES_MAX} bytes in total")]
    Total,
}

/// The entries of each section, sorted by name.
type Sections = [Entries; 4];
type Entries = Vec<(String, Bytes)>;

/// An immutable snapshot of all entries.
#[derive(Clone, Default)]
pub(crate) struct Catalog {
    version: CatalogVersion,
    sections: Sections,
    revisions: [u64; 4],
    encoded: Bytes,
}

/// Omits the entries, which include password hashes.
impl std::fmt::Debug for Catalog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Catalog").field("version", &self.version).finish_non_exhaustive()
    }
}

impl Catalog {
    fn new(version: CatalogVersion, sections: Sections, encoded: Bytes) -> Self {
        let revision = |entries: &Vec<_>| if entries.is_empty() { 0 } else { xxh3_64(&encode_payload(entries)) };
        Self { version, revisions: sections.each_ref().map(revision), sections, encoded }
    }

    pub(crate) fn get(&self, section: Section, name: &str) -> Option<&Bytes> {
        let entries = &self.sections[section as usize];
        position(entries, name).ok().map(|at| &entries[at].1)
    }

    /// The entries of a section, sorted by name.
    pub(crate) fn iter(&self, section: Section) -> impl Iterator<Item = (&str, &Bytes)> {
        self.sections[section as usize].iter().map(|(name, value)| (name.as_str(), value))
    }

    /// A hash of the section's entries, or 0 if it has none.
    pub(crate) fn revision(&self, section: Section) -> u64 {
        self.revisions[section as usize]
    }

    /// Returns true if it has users, function libraries or search indexes, which backups keep.
    pub(crate) fn has_user_entries(&self) -> bool {
        [Section::Users, Section::Libraries, Section::Indexes].into_iter().any(|it| self.iter(it).next().is_some())
    }

    pub(crate) fn version(&self) -> CatalogVersion {
        self.version
    }

    /// The form that is stored and sent. It is empty if the catalog has never been changed.
    pub(crate) fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Applies the changes in order and returns the next version, or `None` if the entries stay the same.
    pub(crate) fn apply(&self, changes: Vec<Change>, bootstrap: u64, now: UnixMs) -> Result<Option<Self>, TooLarge> {
        let mut sections = self.sections.clone();
        for Change { section, name, value } in changes {
            let entries = &mut sections[section as usize];
            match (position(entries, &name), value) {
                (_, Some(value)) if name.len().max(value.len()) > ENTRY_BYTES_MAX => return Err(TooLarge::Entry),
                // A copy does not keep the connection's read buffer alive.
                (Ok(at), Some(value)) => entries[at].1 = Bytes::copy_from_slice(&value),
                (Err(at), Some(value)) => entries.insert(at, (name, Bytes::copy_from_slice(&value))),
                (Ok(at), None) => drop(entries.remove(at)),
                (Err(_), None) => {}
            }
        }
        if sections == self.sections {
            return Ok(None);
        }

        let sequence = now.max(self.version.sequence.saturating_add(1));
        let [users, mut libraries, mut cluster, indexes] = sections.clone();
        cluster.extend(indexes.into_iter().map(|(name, value)| (format!("{INDEX_PREFIX}{name}"), value)));
        cluster.sort();
        libraries.extend(cluster.into_iter().map(|(name, value)| (format!("{CLUSTER_PREFIX}{name}"), value)));

        let body = encode_payload(&(bootstrap, sequence, [users, libraries]));
        let checksum = xxh3_64(&body);
        let encoded = [&MAGIC[..], &checksum.to_le_bytes(), &body].concat();
        if encoded.len() > CATALOG_BYTES_MAX {
            return Err(TooLarge::Total);
        }
        Ok(Some(Self::new(CatalogVersion { bootstrap, sequence, checksum }, sections, encoded.into())))
    }

    /// The inverse of [`Self::encoded`] for a catalog that has been changed.
    pub(crate) fn decode(encoded: Bytes) -> Result<Self, BadCatalog> {
        let (magic, rest) = encoded.split_first_chunk::<8>().ok_or(BadCatalog::Corrupt)?;
        if *magic != MAGIC {
            let is_later = magic[..7] == MAGIC[..7] && magic[7] > MAGIC[7];
            return Err(if is_later { BadCatalog::LaterFormat } else { BadCatalog::Corrupt });
        }

        let (checksum, body) = rest.split_first_chunk::<8>().ok_or(BadCatalog::Corrupt)?;
        let checksum = u64::from_le_bytes(*checksum);
        if encoded.len() > CATALOG_BYTES_MAX || xxh3_64(body) != checksum {
            return Err(BadCatalog::Corrupt);
        }

        let (bootstrap, sequence, lists): (u64, u64, [Entries; 2]) =
            decode_payload(body).map_err(|_| BadCatalog::Corrupt)?;
        if !lists.iter().all(|entries| entries.is_sorted_by(|a, b| a.0 < b.0)) {
            return Err(BadCatalog::Corrupt);
        }

        let [users, mut libraries] = lists;
        let mut cluster = libraries.split_off(libraries.partition_point(|(name, _)| !name.starts_with(CLUSTER_PREFIX)));
        for (name, _) in &mut cluster {
            *name = name.trim_start_matches(CLUSTER_PREFIX).to_owned();
        }
        let (mut indexes, cluster): (Entries, _) = cluster.into_iter().partition(|it| it.0.starts_with(INDEX_PREFIX));
        for (name, _) in &mut indexes {
            *name = name.split_off(INDEX_PREFIX.len());
        }
        Ok(Self::new(CatalogVersion { bootstrap, sequence, checksum }, [users, libraries, cluster, indexes], encoded))
    }
}

fn position(entries: &[(String, Bytes)], name: &str) -> Result<usize, usize> {
    entries.binary_search_by(|(known, _)| known.as_str().cmp(name))
}

/// A request between members, answered by a [`Status`]. Variants are encoded by position, so only append.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Asks only for the status.
    Compare,
    /// Asks for the encoded catalog too.
    Fetch,
    /// Applies and persists an encoded catalog, unless the receiver has a later one.
    Store(Bytes),
}

/// The catalog that a member has applied.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) version: CatalogVersion,
    /// It is on disk, or the member has no data directory.
    pub(crate) is_stored: bool,
    /// Present in the answer to [`Request::Fetch`].
    pub(crate) encoded: Option<Bytes>,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const SECTIONS: [Section; 4] = [Section::Users, Section::Libraries, Section::Cluster, Section::Indexes];

    fn set(section: Section, name: &str, value: impl Into<Bytes>) -> Change {
        Change { section, name: name.to_owned(), value: Some(value.into()) }
    }

    fn example(bootstrap: u64, now: UnixMs) -> Catalog {
        let changes = vec![set(Section::Users, "u", "on"), set(Section::Libraries, "l", "s")];
        Catalog::default().apply(changes, bootstrap, now).unwrap().unwrap()
    }

    fn entries(catalog: &Catalog, section: Section) -> Vec<(String, Bytes)> {
        catalog.iter(section).map(|(name, value)| (name.to_owned(), value.clone())).collect()
    }

    proptest! {
        #[test]
        fn each_version_matches_a_map_and_supersedes_all_earlier_ones(
            steps in prop::collection::vec(
                (0..50u64, prop::collection::vec((0..3usize, "[a-c]", prop::option::of("[xy]?")), 0..4)),
                0..20,
            ),
        ) {
            let mut catalog = Catalog::default();
            let mut model = SECTIONS.map(|_| BTreeMap::new());
            let mut versions = vec![catalog.version()];
            for (now, edits) in steps {
                let before = model.clone();
                let mut changes = Vec::new();
                for (section, name, value) in edits {
                    let value = value.map(Bytes::from);
                    model[section].remove(&name);
                    model[section].extend(value.clone().map(|value| (name.clone(), value)));
                    changes.push(Change { section: SECTIONS[section], name, value });
                }
                let next = catalog.apply(changes, 7, now).unwrap();
                prop_assert_eq!(next.is_some(), model != before);
                let Some(next) = next else { continue };
                let decoded = Catalog::decode(next.encoded().clone()).unwrap();
                prop_assert_eq!(decoded.version(), next.version());
                for (n, section) in SECTIONS.into_iter().enumerate() {
                    prop_assert_eq!(entries(&decoded, section), Vec::from_iter(model[n].clone()));
                    prop_assert_eq!(decoded.get(section, "b"), model[n].get("b"));
                    prop_assert_eq!(decoded.revision(section) == catalog.revision(section), model[n] == before[n]);
                }
                for bootstrap in [None, Some(0), Some(7), Some(8)] {
                    prop_assert!(versions.iter().all(|earlier| next.version().supersedes(*earlier, bootstrap)));
                    prop_assert!(!versions.iter().any(|earlier| earlier.supersedes(next.version(), bootstrap)));
                }
                versions.push(next.version());
                catalog = next;
            }
        }
    }

    #[test]
    fn the_catalog_of_a_separately_started_node_replaces_only_an_unchanged_one() {
        let own = example(7, 100).version();
        let separate = example(8, 200).version();
        assert!(own.supersedes(separate, Some(7)) && !separate.supersedes(own, Some(7)));
        assert!(separate.supersedes(CatalogVersion::default(), Some(7)));
    }

    #[test]
    fn the_encoding_is_the_documented_one() {
        let hex: Vec<String> = example(7, 300).encoded().iter().map(|byte| format!("{byte:02x}")).collect();
        let hex = format!("`{}`", hex.join(" "));
        assert!(include_str!("../../docs/internals/PROTOCOL.md").contains(&hex), "{hex}");
    }

    #[test]
    fn every_truncation_and_bit_flip_is_detected() {
        let whole = example(7, 300).encoded().clone();
        for bit in 0..whole.len() * 8 {
            assert_eq!(Catalog::decode(whole.slice(..bit / 8)).unwrap_err(), BadCatalog::Corrupt);
            let mut changed = whole.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(Catalog::decode(changed.into()).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn changes_past_a_limit_are_refused() {
        let apply = |count: usize, bytes: usize| {
            let changes = (0..count).map(|n| set(Section::Libraries, &n.to_string(), vec![0; bytes])).collect();
            Catalog::default().apply(changes, 7, 1).map(drop)
        };
        assert_eq!(apply(15, ENTRY_BYTES_MAX), Ok(()));
        assert_eq!(apply(16, ENTRY_BYTES_MAX), Err(TooLarge::Total));
        assert_eq!(apply(1, ENTRY_BYTES_MAX + 1), Err(TooLarge::Entry));
    }
}
