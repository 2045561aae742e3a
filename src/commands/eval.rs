//! A script, and the generic operation that takes it to a coordinator.
//!
//! The operation's arguments are `eval`, the optional [`RunInputs`], the SHA-1, the source, the user's rights, the number
//! of `KEYS`, and then `KEYS` and `ARGV`. Only nodes build such operations, so the coordinator trusts them. In a
//! transaction, only the first use of a script has its source. An operation for a local store may omit the source. The
//! store replies [`RERUN`] if it has not compiled the script. A Raft leader keeps the sources that it has seen.
//!
//! A [`Client`] other than the default follows the number of `KEYS` in the same argument.
//!
//! For a function, the source is that of its library, and its name follows the SHA-1 in the same argument. Release 0.2.0
//! refuses an argument of that length, so it never runs a library as a script.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use smallvec::SmallVec;

use super::generic::{self, ArgRefs, encode_parts};
use super::{ErrorText, script_user};
use crate::base::arena::Arena;
use crate::base::database;
use crate::base::op::{Op, OpKind};
use crate::base::reply::RERUN;
use crate::base::user::User;
use crate::protocol::native::{decode_payload, encode_payload};
use crate::types::collection::pair::{put_bytes, take_bytes, take_varint};

pub(crate) const SOURCE_BYTES_MAX: usize = 1024 * 1024;
pub(crate) const NAME: &[u8] = b"eval";

/// The positions of two arguments after the name.
const SHA_AT: usize = 1;
const SOURCE_AT: usize = 2;
/// The initial capacity for `KEYS` and `ARGV`.
const ARGS_USUAL: usize = 16;
const EMPTY_SHA: &[u8] = b"da39a3ee5e6b4b0d3255bfef95601890afd80709";

/// A SHA-1 in lower-case hexadecimal.
pub(crate) type Sha = [u8; 40];

pub(crate) fn sha1_hex(bytes: &[u8]) -> Sha {
    let sum = digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes);
    std::array::from_fn(|n| b"0123456789abcdef"[usize::from(sum.as_ref()[n / 2] >> (4 - n % 2 * 4) & 15)])
}

/// A script that is known to compile, or a function.
#[derive(Debug)]
pub(crate) struct Script {
    pub(crate) sha: Sha,
    pub(crate) source: Bytes,
    /// The name of the function, if the source is a library.
    pub(crate) function: Option<String>,
    /// Whether the flags allow writes. A script without a `#!` line has none.
    pub(crate) declares_writes: Option<bool>,
}

/// What a script needs to know about its client. Anything but the default needs `Feature::ExtendedCommands`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Client<'a> {
    /// `CLIENT NO-TOUCH` is on.
    pub(crate) is_untouched: bool,
    /// The script could write, but its client uses a read-only replica port.
    pub(crate) is_read_only: bool,
    /// The ID of the client's node if it has a monitor, otherwise empty.
    pub(crate) monitor: &'a [u8],
}

/// A client's call of a script.
#[derive(Clone, Copy)]
pub(crate) struct Invocation<'a> {
    pub(crate) script: &'a Script,
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) args: &'a [&'a [u8]],
    pub(crate) user: Option<&'a User>,
    pub(crate) writes: bool,
    pub(crate) client: Client<'a>,
    /// The operation may go only to a store of this node, unless [`Sources`] completes it.
    pub(crate) omits_source: bool,
}

impl<'a> Invocation<'a> {
    /// A call that only reads, with all rights and no keys.
    pub(crate) fn new(script: &'a Script, args: &'a [&'a [u8]]) -> Self {
        Self { script, keys: &[], args, user: None, writes: false, client: Client::default(), omits_source: false }
    }

    /// Builds the operation, without database prefix. The first of the `declared` keys decides where it runs.
    pub(crate) fn to_op(self, declared: &[&[u8]], arena: &mut Arena) -> Op {
        let Self { script, keys, args, user, writes, client, omits_source } = self;
        let (key, others) = declared.split_first().map_or((&[][..], declared), |(key, others)| (key, others));
        let rights = user.map_or_else(Vec::new, script_user::encode);
        let key_count = (keys.len() as u32).to_le_bytes();
        let flags = u8::from(client.is_untouched) | u8::from(client.is_read_only) << 1;
        let with_client =
            (flags != 0 || !client.monitor.is_empty()).then(|| [&key_count[..], &[flags], client.monitor].concat());
        let key_count = with_client.as_deref().unwrap_or(&key_count);
        let sha_and_name = script.function.as_ref().map(|name| [&script.sha[..], name.as_bytes()].concat());
        let sha = sha_and_name.as_deref().unwrap_or(&script.sha);
        let source = &script.source[..];
        let mut parts = SmallVec::<[&[u8]; 32]>::from_slice(others);
        parts.extend([NAME, &[], sha, if omits_source { &[] } else { source }, &rights, key_count]);
        for part in keys.iter().chain(args) {
            parts.push(part);
        }
        let value = arena.join(generic::encoded_bytes_max(&parts), |out| generic::put_parts(out, others.len(), &parts));
        Op { key: arena.copy(key), act: OpKind::Command { writes }, value }
    }
}

/// What a script keeps when it runs again, so that it derives the same key names.
#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(crate) struct RunInputs {
    /// For `math.random` and commands such as `SPOP`.
    pub(crate) seed: u64,
    /// The reply of `TIME`.
    pub(crate) time_us: Option<u64>,
}

/// The part of a source that runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryPoint<'a> {
    Script,
    /// The top level of a library, to learn its functions. No operation has this.
    Library,
    Function(&'a [u8]),
}

/// A decoded script operation.
pub(crate) struct Call<'a> {
    /// `None` in the first run.
    pub(crate) inputs: Option<RunInputs>,
    pub(crate) sha: &'a [u8],
    pub(crate) source: &'a [u8],
    pub(crate) entry_point: EntryPoint<'a>,
    /// `None` if authentication is disabled.
    pub(crate) user: Option<User>,
    pub(crate) client: Client<'a>,
    pub(crate) key_count: usize,
    /// `KEYS`, then `ARGV`.
    pub(crate) args: Vec<&'a [u8]>,
}

fn parts(mut encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_bytes(&mut encoded))
}

/// The arguments after the name, if the value is that of a script operation.
#[inline]
fn arguments(mut value: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    let declared = take_varint(&mut value)?;
    let mut rest = parts(value);
    (rest.nth(declared)? == NAME).then_some(rest)
}

impl<'a> Call<'a> {
    pub(crate) fn decode(op: &'a Op) -> Option<Self> {
        Self::decode_any(op).filter(|call| !call.lacks_source())
    }

    pub(crate) fn lacks_source(&self) -> bool {
        is_omitted(self.sha, self.source)
    }

    /// Like [`Self::decode`], but also accepts an operation without its source.
    #[inline]
    pub(crate) fn decode_any(op: &'a Op) -> Option<Self> {
        let mut rest = arguments(&op.value)?;
        let inputs = Some(rest.next()?).filter(|it| !it.is_empty()).and_then(|it| decode_payload(it).ok());
        let (sha, name) = rest.next()?.split_at_checked(size_of::<Sha>())?;
        let source = rest.next()?;
        let entry_point = if name.is_empty() { EntryPoint::Script } else { EntryPoint::Function(name) };
        let user = match rest.next()? {
            [] => None,
            rights => Some(script_user::decode(rights)?),
        };
        let (key_count, client) = match rest.next()?.split_first_chunk()? {
            (count, []) => (count, Client::default()),
            (count, [flags, monitor @ ..]) => {
                (count, Client { is_untouched: flags & 1 != 0, is_read_only: flags & 2 != 0, monitor })
            }
        };
        let key_count = u32::from_le_bytes(*key_count) as usize;
        let mut args = Vec::with_capacity(ARGS_USUAL);
        args.extend(rest);
        (key_count <= args.len()).then_some(Self { inputs, sha, source, entry_point, user, client, key_count, args })
    }
}

fn is_omitted(sha: &[u8], source: &[u8]) -> bool {
    source.is_empty() && sha != EMPTY_SHA
}

fn sha_and_source(op: &Op) -> Option<(&[u8], &[u8])> {
    let mut rest = arguments(&op.value).filter(|_| matches!(op.act, OpKind::Command { .. }))?;
    rest.nth(SHA_AT).zip(rest.next())
}

fn with_source(op: &Op, source: &[u8]) -> Option<Op> {
    let mut rest = &op.value[..];
    let declared = take_varint(&mut rest)?;
    let mut all: ArgRefs<'_> = parts(rest).collect();
    *all.get_mut(declared + 1 + SOURCE_AT)? = source;
    Some(Op { value: encode_parts(declared, &all), ..op.clone() })
}

/// Returns true for a script that relies on an earlier one for its source.
pub(crate) fn lacks_source(op: &Op) -> bool {
    sha_and_source(op).is_some_and(|(sha, source)| is_omitted(sha, source))
}

/// The sources of a batch's scripts, by SHA-1. Most batches have none, and dropping an empty map is not free.
#[derive(Default)]
pub(crate) struct Sources(Option<BTreeMap<Bytes, Bytes>>);

impl Sources {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn insert(&mut self, script: &Script) {
        let sources = self.0.get_or_insert_default();
        if !sources.contains_key(&script.sha[..]) {
            sources.insert(Bytes::copy_from_slice(&script.sha), script.source.clone());
        }
    }

    fn get(&self, sha: &[u8]) -> Option<&Bytes> {
        self.0.as_ref()?.get(sha)
    }

    /// Adds the source to an operation that lacks it.
    pub(crate) fn restore(&self, op: &mut Op) {
        if let Some((sha, [])) = sha_and_source(op)
            && let Some(complete) = self.get(sha).and_then(|source| with_source(op, source))
        {
            *op = complete;
        }
    }

    /// Returns the source if an earlier operation had it. Otherwise remembers it.
    fn recall(&mut self, op: &Op) -> Option<&Bytes> {
        let (sha, source) = sha_and_source(op)?;
        if self.get(sha).is_some() {
            return self.get(sha);
        } else if !source.is_empty() {
            self.0.get_or_insert_default().insert(op.value.slice_ref(sha), op.value.slice_ref(source));
        }
        None
    }

    /// Removes a source that an earlier operation had, and returns its length.
    pub(crate) fn omit(&mut self, op: &mut Op) -> usize {
        let Some(shorter) = self.recall(op).and_then(|_| with_source(op, b"")) else { return 0 };
        std::mem::replace(op, shorter).value.len() - op.value.len()
    }

    /// The inverse of [`Self::omit`].
    #[inline]
    pub(crate) fn complete<'a>(&mut self, op: &'a Op) -> Cow<'a, Op> {
        let source = self.recall(op).filter(|_| lacks_source(op));
        source.and_then(|source| with_source(op, source)).map_or(Cow::Borrowed(op), Cow::Owned)
    }

    /// Keeps copies of the operations' sources. Returns their size, or `None` if an omitted source is unknown.
    pub(crate) fn learn(&mut self, ops: &[Op]) -> Option<usize> {
        let mut bytes = 0;
        for (sha, source) in ops.iter().filter_map(sha_and_source) {
            if self.get(sha).is_none() {
                (!is_omitted(sha, source)).then_some(())?;
                bytes += sha.len() + source.len();
                self.0.get_or_insert_default().insert(Bytes::copy_from_slice(sha), Bytes::copy_from_slice(source));
            }
        }
        Some(bytes)
    }
}

/// The operations without the sources of their scripts, if there are any.
pub(crate) fn without_sources(ops: &[Op]) -> Option<Vec<Op>> {
    let shorten = |op: &Op| sha_and_source(op).and_then(|_| with_source(op, b"")).unwrap_or_else(|| op.clone());
    ops.iter().any(is_script).then(|| ops.iter().map(shorten).collect())
}

#[inline]
pub(crate) fn is_script(op: &Op) -> bool {
    generic::name(op) == Some(NAME)
}

/// Returns true for a script that declares no key. The first key that it accesses selects its partition.
#[inline]
pub(crate) fn is_keyless(op: &Op) -> bool {
    is_script(op) && database::split(&op.key).1.is_empty() && generic::other_keys(&op.value).next().is_none()
}

/// Makes a script without keys run in the scope of a stored key.
pub(crate) fn run_beside(op: &mut Op, key: &Bytes) {
    let (database, name) = database::split(key);
    if is_keyless(op) && database == database::split(&op.key).0 {
        let value = encode_parts(1, &[name].into_iter().chain(parts(&op.value[1..])).collect::<ArgRefs<'_>>());
        op.key = key.clone();
        op.value = value;
    }
}

/// The error that asks the router to declare these stored keys.
pub(crate) fn rerun_with<'k>(inputs: RunInputs, keys: impl IntoIterator<Item = &'k Bytes>) -> ErrorText {
    let mut encoded = Vec::new();
    put_bytes(&mut encoded, &encode_payload(&inputs));
    for (database, key) in keys.into_iter().map(|key| database::split(key)) {
        put_bytes(&mut encoded, &database::with_prefix(database, key));
    }
    format!("{RERUN}{}", BASE64_STANDARD.encode(encoded)).into()
}

/// Returns the operation to send again, if its encoded reply asks for that.
pub(crate) fn next_attempt(op: &Op, reply: &[u8]) -> Option<Op> {
    let encoded =
        BASE64_STANDARD.decode(reply.strip_prefix(b"-")?.strip_prefix(RERUN.as_bytes())?.trim_ascii_end()).ok()?;
    let mut found = parts(&encoded);
    let inputs = found.next();
    let mut all = found.collect::<Vec<_>>();
    let Some((inputs, &first)) = inputs.zip(all.first()) else { return Some(op.clone()) };
    let mut rest = &op.value[..];
    let declared = all.len() + take_varint(&mut rest)?;
    all.extend(parts(rest));
    *all.get_mut(declared + 1)? = inputs;
    let mut next = Op { value: encode_parts(declared, &all), ..op.clone() };
    if is_keyless(op) {
        next.key = database::stored_key(database::split(&op.key).0, database::split(first).1);
    }
    Some(next)
}
