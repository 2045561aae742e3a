//! Converts between the Trellis payload of a collection and the forms that `trellis-cli` writes to files.
//!
//! In JSON, a list or set is an array of strings. A hash is an object of strings, and a sorted set an object of scores.
//! An array is an object whose names are the indices. A JSON document is itself.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserializer;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;

use super::dump;
use super::journal::Change;
use crate::base::encoding::Encoding;
use crate::base::formats::Formats;
use crate::base::hlc::UnixMs;
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::metadata::ItemMetadata;
use crate::types::array::{self, Array};
use crate::types::bloom::{self, Chain};
use crate::types::collection::CollectionType::{self, Bloom, Hash, Json, List, Set, SortedSet, Stream};
use crate::types::collection::dict::{self, Dict};
use crate::types::collection::{Collection, CollectionRef};
use crate::types::double;
use crate::types::hash::Fields;
use crate::types::json::document::Document;
use crate::types::json::edit;
use crate::types::json::parse::parse;
use crate::types::sorted_set::{self, Ranking};

/// An exported command ends when its elements reach this size.
const COMMAND_BYTES: usize = 64 * 1024;

/// The reply of `TYPE`, if the payload holds a collection.
pub fn type_name(payload: &[u8]) -> Option<&'static str> {
    dump::collection_type(payload).map(CollectionType::name)
}

/// The metadata that marks the payload of a collection in a backup.
pub fn metadata(payload: &[u8]) -> ItemMetadata {
    dump::collection_type(payload).map_or(Encoding::String, Encoding::Collection).metadata()
}

/// Returns true if the encoded entries of a backup include a type that release 0.3.0 would misread.
pub fn needs_format_6(mut entries: &[u8]) -> bool {
    while let Some(change) = Change::take(&mut entries) {
        if let Change::Entry { entry, .. } | Change::Part { entry, .. } = change
            && entry.encoding().is_some_and(|encoding| Formats::of(encoding) == Formats::V6)
        {
            return true;
        }
    }
    false
}

/// The fields of a hash that have expiry times.
fn expiring(collection: CollectionRef<'_>) -> impl Iterator<Item = (&[u8], UnixMs)> {
    let fields = (collection.kind == Hash).then(|| Fields::of(collection, 0)).into_iter();
    fields.flat_map(|fields| fields.iter().filter_map(move |pair| Some((pair.key, fields.expires_at(pair.key)?))))
}

/// Returns `None` for a stream, a Bloom filter, binary elements, expiring fields and an array's cursor, which JSON does
/// not represent. So it does for the document `null`, which would read as no value.
pub fn to_json(payload: &[u8]) -> Option<Box<RawValue>> {
    let owned = dump::unpack_collection(payload)?.to_collection();
    let collection = Some(owned.view()).filter(|collection| expiring(*collection).next().is_none())?;

    let text = |bytes: &[u8]| serde_json::to_string(str::from_utf8(bytes).ok()?).ok();
    let score = |score: f64| if score.is_finite() { format!("{score:?}") } else { format!("\"{score}\"") };
    let parts: Option<Vec<String>> = match collection.kind {
        Hash => Dict::of(collection).iter().map(|pair| Some(text(pair.key)? + ":" + &text(pair.value)?)).collect(),
        List => collection.section(0).iter().map(|pair| text(pair.key)).collect(),
        Set => Dict::of(collection).iter().map(|pair| text(pair.key)).collect(),
        SortedSet => Ranking::of(collection).iter().map(|(n, member)| Some(text(member)? + ":" + &score(n))).collect(),
        CollectionType::Array if Array(collection).cursor() == 0 => {
            Array(collection).iter().map(|(index, value)| Some(format!("\"{index}\":{}", text(value)?))).collect()
        }
        Json => {
            let text = String::from_utf8(Document(collection).text(Document(collection).root())).ok()?;
            return RawValue::from_string(text).ok().filter(|json| json.get() != "null");
        }
        Stream | CollectionType::Array | Bloom => None,
    };

    let body = Some(parts?.join(",")).filter(|body| body.len() <= VALUE_BYTES_MAX)?;
    RawValue::from_string(if matches!(collection.kind, List | Set) {
        format!("[{body}]")
    } else {
        format!("{{{body}}}")
    })
    .ok()
}

/// Returns the payload of a collection in JSON. A number stands for its text.
///
/// # Errors
/// A message for the user.
pub fn from_json(type_name: &str, json: &RawValue) -> Result<Bytes, String> {
    let kind = CollectionType::ALL.into_iter().find(|kind| kind.name() == type_name);
    let kind = kind.ok_or("`type` must be string, hash, list, set, zset, stream, array, ReJSON-RL or MBbloom--")?;

    let expected = |form: &str| format!("the `value` of a {type_name} must be {form} of strings or numbers");
    let array = || {
        let elements: Option<Vec<&RawValue>> = serde_json::from_str(json.get()).ok();
        elements
            .and_then(|all| all.into_iter().map(scalar).collect::<Option<Vec<_>>>())
            .ok_or_else(|| expected("an array"))
    };
    let object = || json.deserialize_map(OrderedPairs).map_err(|_| expected("an object"));

    let mut collection = Collection::new(kind);
    match kind {
        Hash => {
            for (field, value) in object()? {
                dict::put(&mut collection.edit(None), field.as_bytes(), value.as_bytes());
            }
        }
        List => {
            for element in &array()? {
                collection.edit(None).push(0, element.as_bytes(), b"");
            }
        }
        Set => {
            for member in array()? {
                dict::put(&mut collection.edit(None), member.as_bytes(), b"");
            }
        }
        SortedSet => {
            collection = from_scores(&object()?.into_iter().collect()).ok_or("a score in `value` is not a number")?
        }
        CollectionType::Array => {
            for (index, value) in object()? {
                let index = array::parse_index(index.as_bytes()).ok_or("a name in `value` is not an array index")?;
                array::set(&mut collection.edit(None), index, value.as_bytes());
            }
        }
        Json => collection = edit::build(&parse(json.get().as_bytes(), None)?.text),
        Bloom => return Err("a Bloom filter needs `dump_base64`; import BF.ADD commands to create one".into()),
        Stream => return Err("a stream needs `dump_base64`; import XADD commands to create one".into()),
    }

    if collection.view().is_empty() {
        return Err(format!("the `value` of a {type_name} cannot be empty"));
    }
    Ok(dump::pack_collection(collection.view())?)
}

fn from_scores(scores: &BTreeMap<String, String>) -> Option<Collection> {
    // Adding zero turns -0 into 0.
    let members =
        scores.iter().map(|(member, score)| Some((double::parse(score.as_bytes())? + 0.0, member.as_bytes())));
    let mut members = members.collect::<Option<Vec<_>>>()?;
    members.sort_by(|a, b| a.0.total_cmp(&b.0));
    Some(sorted_set::build(&members))
}

/// A string, or a number exactly as it is written.
fn scalar(json: &RawValue) -> Option<String> {
    let is_number = matches!(json.get().as_bytes(), [b'-' | b'0'..=b'9', ..]);
    if is_number { Some(json.get().to_owned()) } else { serde_json::from_str(json.get()).ok() }
}

/// Reads an object of scalars in order.
struct OrderedPairs;

impl<'de> Visitor<'de> for OrderedPairs {
    type Value = Vec<(String, String)>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut pairs = Vec::new();
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            pairs.push((name, scalar(value).ok_or_else(|| serde::de::Error::custom("not a scalar"))?));
        }
        Ok(pairs)
    }
}

/// The Redis commands that replace `key` with the collection, or `None` for a stream and for a Bloom filter above
/// 512 MiB.
pub fn to_commands(key: &Bytes, payload: &[u8]) -> Option<Vec<Vec<Bytes>>> {
    let owned = dump::unpack_collection(payload)?.to_collection();
    let collection = owned.view();

    let mut commands = vec![vec!["DEL".into(), key.clone()]];
    let mut bytes = COMMAND_BYTES;
    let mut add = |name: &'static str, args: &[&[u8]]| {
        if bytes >= COMMAND_BYTES {
            commands.push(vec![name.into(), key.clone()]);
            bytes = 0;
        }
        bytes += args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum::<usize>();
        commands.last_mut().expect("a command was added").extend(args.iter().map(|arg| Bytes::copy_from_slice(arg)));
    };

    match collection.kind {
        Hash => {
            for pair in Dict::of(collection).iter() {
                add("HSET", &[pair.key, pair.value]);
            }
        }
        List => {
            for pair in collection.section(0).iter() {
                add("RPUSH", &[pair.key]);
            }
        }
        Set => {
            for pair in Dict::of(collection).iter() {
                add("SADD", &[pair.key]);
            }
        }
        SortedSet => {
            for (score, member) in Ranking::of(collection).iter() {
                add("ZADD", &[format!("{score:?}").as_bytes(), member]);
            }
        }
        CollectionType::Array => {
            for (index, value) in Array(collection).iter() {
                add("ARMSET", &[index.to_string().as_bytes(), value]);
            }
            commands.push(vec!["ARSEEK".into(), key.clone(), Array(collection).cursor().to_string().into()]);
        }
        Json => add("JSON.SET", &[b"$", &Document(collection).text(Document(collection).root())]),
        Bloom => {
            let chain = Chain::of(collection).filter(|chain| chain.bytes() <= VALUE_BYTES_MAX as u64)?;
            let mut offset = 0;
            let load = |end: u64, chunk: Vec<u8>| {
                vec!["BF.LOADCHUNK".into(), key.clone(), end.to_string().into(), chunk.into()]
            };
            commands.push(load(1, chain.encode()));
            while let Some(left) = chain.bytes_left(offset) {
                let chunk = bloom::read(collection, offset, COMMAND_BYTES.min(left as usize));
                offset += chunk.len() as u64;
                commands.push(load(offset + 1, chunk));
            }
        }
        Stream => return None,
    }

    commands.extend(expiring(collection).map(|(field, at)| {
        vec![
            "HPEXPIREAT".into(),
            key.clone(),
            at.to_string().into(),
            "FIELDS".into(),
            "1".into(),
            field.to_vec().into(),
        ]
    }));
    Some(commands)
}
