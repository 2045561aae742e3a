//! Runs a command on the keys of one partition together with copies of keys from other partitions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};

use super::spec::{Command, Run};
use super::store::{Access, CROSS_SLOT, Metadata, NewValue, Stored, Transaction, WRONG_TYPE};
use super::{ErrorText, MALFORMED};
use crate::base::hlc::{UnixMs, Version};
use crate::base::memory::{ROUTED_COPIES, check_copies};
use crate::base::notify::Classes;
use crate::base::reply::{ReplyKind, Wire};
use crate::base::wall::WallOffset;
use crate::protocol::patch::Splice;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::{Collection, CollectionRef, CollectionType, Editor};

/// The limit on the keys and values that one command copies between partitions.
pub(crate) const COPIED_BYTES_MAX: usize = 128 * 1024 * 1024;
pub(crate) const TOO_LARGE: &str = "ERR the command would copy over 128 MiB between partitions, nothing was done";

/// Where a command finds a key.
#[derive(Serialize, Deserialize)]
pub(crate) enum Source {
    /// In the partition where it runs.
    Local,
    /// In this encoded [`Copied`].
    Copy(Bytes),
}

/// The result of a command.
#[derive(Serialize, Deserialize)]
pub(crate) enum Computed {
    /// Its encoded reply, and the encoded [`Copied`] that remains to be stored.
    Done { reply: Bytes, kind: ReplyKind, result: Bytes },
    /// It must run again with these further keys.
    Needs(BTreeSet<Bytes>),
}

/// A value from another partition. It is encoded as a type byte and its content, or as nothing if it is absent.
pub(crate) enum Copied<'a> {
    Absent,
    String(&'a [u8]),
    Collection(Collection),
}

const STRING: u8 = u8::MAX;

impl<'a> Copied<'a> {
    pub(super) fn encode_string(value: &[u8]) -> Vec<u8> {
        [&[STRING], value].concat()
    }

    pub(super) fn encode_collection(value: CollectionRef<'_>) -> Vec<u8> {
        if value.is_empty() { Vec::new() } else { [&[value.kind as u8], &value.encode()[..]].concat() }
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, ErrorText> {
        Ok(match bytes {
            [] => Self::Absent,
            [STRING, value @ ..] => Self::String(value),
            [kind, value @ ..] => {
                let kind = CollectionType::ALL.get(usize::from(*kind)).ok_or(MALFORMED)?;
                Self::Collection(CollectionRef::decode(*kind, value).ok_or(MALFORMED)?.to_collection())
            }
        })
    }
}

/// Runs the command in `args`. Unless `writes` is set, the collection that it stores is returned instead.
pub(crate) fn run(
    tx: &mut dyn Transaction,
    sources: &[(Bytes, Source)],
    (command, run): (&Command, Run),
    args: &[&[u8]],
    writes: bool,
    is_resp3: bool,
) -> Result<Computed, ErrorText> {
    let first_key = args[*command.all_key_indices(args)?.first().ok_or(MALFORMED)?];
    let mut copies = BTreeMap::new();
    for (key, source) in sources {
        copies.insert(&key[..], if let Source::Copy(bytes) = source { Some(Copied::decode(bytes)?) } else { None });
    }

    let mut effects = Effects::default();
    let mut reply = Vec::new();
    let mut out = ReplyWriter::new(&mut reply, if is_resp3 { Wire::Resp3 } else { Wire::Resp2 });
    let overlay: &mut dyn Transaction = &mut Overlay { tx, copy: None, copies: &copies, writes, effects: &mut effects };
    overlay.on(first_key, |tx| run(tx, args, &mut out))?;

    match effects.missing_bytes {
        _ if effects.missing.is_empty() => {
            Ok(Computed::Done { kind: out.kind(), reply: reply.into(), result: effects.result.into() })
        }
        ..=COPIED_BYTES_MAX => Ok(Computed::Needs(effects.missing)),
        _ => Err(TOO_LARGE.into()),
    }
}

#[derive(Default)]
struct Effects {
    result: Vec<u8>,
    /// Keys without a source. They read as absent, so that one run finds many of them.
    missing: BTreeSet<Bytes>,
    missing_bytes: usize,
}

struct Overlay<'a> {
    tx: &'a mut dyn Transaction,
    /// The value of the current key, or `None` if `tx` has it.
    copy: Option<&'a Copied<'a>>,
    copies: &'a BTreeMap<&'a [u8], Option<Copied<'a>>>,
    writes: bool,
    effects: &'a mut Effects,
}

impl Overlay<'_> {
    fn writable(&mut self) -> Result<&mut dyn Transaction, ErrorText> {
        if self.writes && self.copy.is_none() { Ok(&mut *self.tx) } else { Err(CROSS_SLOT.into()) }
    }
}

impl Transaction for Overlay<'_> {
    fn now(&self) -> UnixMs {
        self.tx.now()
    }

    fn wall(&self) -> WallOffset {
        self.tx.wall()
    }

    fn value_bytes_max(&self) -> usize {
        self.tx.value_bytes_max()
    }

    fn frequency(&self) -> Option<u8> {
        self.tx.frequency()
    }

    fn rng(&mut self) -> SmallRng {
        self.tx.rng()
    }

    fn memory_bytes(&mut self) -> usize {
        if self.copy.is_none() { self.tx.memory_bytes() } else { 0 }
    }

    fn get(&mut self, access: Access) -> Option<Stored<'_>> {
        let (value, kind) = match self.copy {
            None => return self.tx.get(access),
            Some(Copied::Absent) => return None,
            Some(Copied::String(value)) => (*value, None),
            Some(Copied::Collection(value)) => (&[][..], Some(value.view().kind)),
        };
        Some(Stored {
            value,
            shared: None,
            len: value.len(),
            kind,
            version: Version::ZERO,
            metadata: Metadata::default(),
        })
    }

    fn read(&mut self, kind: CollectionType, access: Access) -> Result<CollectionRef<'_>, ErrorText> {
        match self.copy {
            None => self.tx.read(kind, access),
            Some(Copied::Absent) => Ok(CollectionRef::packed(kind, &[])),
            Some(Copied::Collection(value)) if value.view().kind == kind => Ok(value.view()),
            Some(_) => Err(WRONG_TYPE.into()),
        }
    }

    fn put(&mut self, value: NewValue<'_>, metadata: Metadata) -> Result<(), ErrorText> {
        self.writable()?.put(value, metadata)
    }

    fn patch(&mut self, patch: &[Splice<'_>]) -> Result<usize, ErrorText> {
        self.writable()?.patch(patch)
    }

    fn delete(&mut self) {
        if let Ok(tx) = self.writable() {
            tx.delete();
        }
    }

    fn set_expiry(&mut self, expires_at: Option<UnixMs>) {
        if let Ok(tx) = self.writable() {
            tx.set_expiry(expires_at);
        }
    }

    fn notify(&mut self, class: Classes, event: &'static str) {
        if let Ok(tx) = self.writable() {
            tx.notify(class, event);
        }
    }

    fn put_collection(&mut self, collection: &Collection, expires_at: Option<UnixMs>) -> Result<(), ErrorText> {
        if self.writes {
            return self.writable()?.put_collection(collection, expires_at);
        }
        if collection.memory() > COPIED_BYTES_MAX {
            return Err(TOO_LARGE.into());
        }
        check_copies(ROUTED_COPIES, collection.memory(), self.tx.spare_bytes())?;
        self.effects.result = Copied::encode_collection(collection.view());
        Ok(())
    }

    fn update_with(&mut self, kind: CollectionType, edit: &mut dyn FnMut(&mut Editor<'_>)) -> Result<(), ErrorText> {
        self.writable()?.update_with(kind, edit)
    }

    fn on_with(&mut self, key: &[u8], run: &mut dyn FnMut(&mut dyn Transaction)) -> Result<(), ErrorText> {
        let copies = self.copies;
        let writes = self.writes;
        let effects = &mut *self.effects;
        let copy = match copies.get(key) {
            Some(None) => {
                return self.tx.on_with(key, &mut |tx| run(&mut Overlay { tx, copy: None, copies, writes, effects }));
            }
            Some(Some(copy)) => copy,
            None => {
                if effects.missing_bytes <= COPIED_BYTES_MAX && effects.missing.insert(Bytes::copy_from_slice(key)) {
                    effects.missing_bytes += key.len() + size_of::<Bytes>();
                }
                &Copied::Absent
            }
        };
        run(&mut Overlay { tx: self.tx, copy: Some(copy), copies, writes, effects });
        Ok(())
    }
}
