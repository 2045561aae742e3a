//! The typed key commands. Each returns a builder that accepts options and sends its request when awaited.

use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;

use super::error::{Applied, Error, ErrorKind};
use super::reply::{Item, Reply};
use super::{Client, Result};
use crate::base::hlc::{UnixMs, Version};
use crate::base::item::{ItemOpKind, ItemOptions, ItemOutcome, Precondition};
use crate::base::level::Level;
use crate::base::op::{Expiry, ExpiryTime, Op, OpKind, SetReply, When};
use crate::commands;
use crate::protocol::resp::value::Value;
use crate::protocol::{history, record};

/// The boxed future of a request.
type RequestFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The remaining time to live of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// The key does not exist.
    Missing,
    /// The key does not expire.
    Unlimited,
    /// The key expires after this duration.
    Left(Duration),
}

/// A request that is sent when it is awaited.
#[must_use = "a request is sent when it is awaited"]
pub struct Request<T> {
    client: Client,
    ops: Vec<Op>,
    options: RequestOverrides,
    read: fn(Vec<Result<Reply>>) -> Result<T>,
}

/// Per-request overrides of the client's options.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequestOverrides {
    pub(super) level: Option<Level>,
    pub(super) timeout: Option<Duration>,
}

impl<T> Request<T> {
    pub(super) fn new(client: &Client, ops: Vec<Op>, read: fn(Vec<Result<Reply>>) -> Result<T>) -> Self {
        Self { client: client.clone(), ops, options: RequestOverrides::default(), read }
    }

    /// Sets the consistency level of this request.
    pub fn consistency(mut self, level: Level) -> Self {
        self.options.level = Some(level);
        self
    }

    /// Sets the timeout, including retries. It is capped at [`TIMEOUT_MAX`](super::TIMEOUT_MAX).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = Some(timeout);
        self
    }
}

impl<T: 'static> IntoFuture for Request<T> {
    type Output = Result<T>;
    type IntoFuture = RequestFuture<Result<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, ops, options, read } = self;
        Box::pin(async move { read(client.execute(ops, options).await?) })
    }
}

/// A write that is sent when it is awaited. Resolves to true if the value was stored, or false if a condition failed.
#[must_use = "a request is sent when it is awaited"]
pub struct Set {
    client: Client,
    key: Bytes,
    value: Bytes,
    expiry: Expiry,
    when: When,
    version: Option<Version>,
    options: RequestOverrides,
}

impl Set {
    /// Sets the time to live, with millisecond precision. By default, the write clears any existing expiry time.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.expiry = until(ttl);
        self
    }

    /// Keeps the key's current expiry time.
    pub fn keep_ttl(mut self) -> Self {
        self.expiry = Expiry::Keep;
        self
    }

    /// Writes only if the key does not exist.
    pub fn if_absent(mut self) -> Self {
        self.when = When::Absent;
        self
    }

    /// Writes only if the key exists.
    pub fn if_present(mut self) -> Self {
        self.when = When::Present;
        self
    }

    /// Writes only if the key still has the version returned by [`Client::get_item`]. Overrides the other conditions.
    pub fn if_version(mut self, version: Version) -> Self {
        self.version = Some(version);
        self
    }

    /// Sets the consistency level of this request.
    pub fn consistency(mut self, level: Level) -> Self {
        self.options.level = Some(level);
        self
    }

    /// Sets the timeout, including retries. It is capped at [`TIMEOUT_MAX`](super::TIMEOUT_MAX).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = Some(timeout);
        self
    }

    fn op(&self) -> Op {
        let Self { key, value, expiry, when, .. } = self;
        match self.version {
            None => set(key.clone(), value.clone(), *expiry, *when),
            Some(version) => {
                let options = ItemOptions {
                    expiry: *expiry,
                    only: Some(Precondition::Version(version)),
                    bare: true,
                    ..Default::default()
                };
                let mut value = value.to_vec();
                options.append_to(&mut value);
                Op { key: key.clone(), act: OpKind::Item(ItemOpKind::Store), value: value.into() }
            }
        }
    }
}

impl IntoFuture for Set {
    type Output = Result<bool>;
    type IntoFuture = RequestFuture<Result<bool>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { done(self.client.execute(vec![self.op()], self.options).await?) })
    }
}

/// Copies a key. Keys are short, so the copy is cheap.
fn bytes(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}

fn until(ttl: Duration) -> Expiry {
    Expiry::Until(ExpiryTime::In(i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX)))
}

fn set(key: Bytes, value: Bytes, expiry: Expiry, when: When) -> Op {
    Op { key, act: OpKind::Set { expiry, when, answer: SetReply::Done, flags: 0 }, value }
}

impl Client {
    /// Returns the value of a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Request<Option<Bytes>> {
        Request::new(self, vec![Op::new(bytes(key), OpKind::Get)], |replies| bulk(one(replies)?))
    }

    /// Sends a history request, whose result must be a `T`. Public only for `trellis-cli`.
    #[doc(hidden)]
    pub fn history<T: serde::de::DeserializeOwned>(
        &self,
        db: u8,
        key: &[u8],
        request: &history::Request,
    ) -> Request<T> {
        Request::new(self, vec![commands::history::op(db, key, request)], |replies| {
            bulk(one(replies)?)?
                .and_then(|bytes| record::decode(&bytes))
                .ok_or_else(|| Error::unexpected("malformed history"))
        })
    }

    /// Returns the value of a key with its version and remaining time to live.
    pub fn get_item(&self, key: impl AsRef<[u8]>) -> Request<Option<Item>> {
        Request::new(self, vec![Op::new(bytes(key), OpKind::Item(ItemOpKind::Read))], |replies| item(one(replies)?))
    }

    /// Stores a value. By default, this replaces any existing value and clears its expiry time.
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Set {
        let key = bytes(key);
        let value = value.into();
        let client = self.clone();
        Set {
            client,
            key,
            value,
            expiry: Expiry::Clear,
            when: When::Always,
            version: None,
            options: RequestOverrides::default(),
        }
    }

    /// Deletes a key. Returns true if it existed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Request<bool> {
        Request::new(self, vec![Op::new(bytes(key), OpKind::Delete)], flag)
    }

    /// Deletes a key if it still has the version returned by [`get_item`](Self::get_item). Returns true if it was
    /// deleted.
    pub fn delete_version(&self, key: impl AsRef<[u8]>, version: Version) -> Request<bool> {
        let options = ItemOptions { only: Some(Precondition::Version(version)), bare: true, ..Default::default() };
        let op = Op { key: bytes(key), act: OpKind::Item(ItemOpKind::Remove), value: options.alone() };
        Request::new(self, vec![op], done)
    }

    /// Marks a key as stale, so that memcached clients recompute it, and sets its expiry time in Unix milliseconds.
    /// `None` clears the expiry time. Returns true if the key exists.
    pub fn invalidate(&self, key: impl AsRef<[u8]>, deadline: Option<UnixMs>) -> Request<bool> {
        let at = |ms| Expiry::Until(ExpiryTime::At(i64::try_from(ms).unwrap_or(i64::MAX)));
        let expiry = deadline.map_or(Expiry::Clear, at);
        let options = ItemOptions { expiry, stale: true, bare: true, ..Default::default() };
        let op = Op { key: bytes(key), act: OpKind::Item(ItemOpKind::Remove), value: options.alone() };
        Request::new(self, vec![op], done)
    }

    /// Adds `by` to the decimal integer at a key and returns the result. A missing key counts as 0. Retries are
    /// deduplicated.
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Request<i64> {
        Request::new(self, vec![Op::new(bytes(key), OpKind::Incr { by })], |replies| int(one(replies)?))
    }

    /// Returns the remaining time to live of a key.
    pub fn ttl(&self, key: impl AsRef<[u8]>) -> Request<Lifetime> {
        let op = Op::new(bytes(key), OpKind::Ttl { ms: true, absolute: false });
        Request::new(self, vec![op], |replies| {
            Ok(match int(one(replies)?)? {
                -2 => Lifetime::Missing,
                ms => u64::try_from(ms).map_or(Lifetime::Unlimited, |ms| Lifetime::Left(Duration::from_millis(ms))),
            })
        })
    }

    /// Sets the time to live of a key. Returns true if the key exists.
    pub fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Request<bool> {
        let at = ExpiryTime::In(i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX));
        Request::new(self, vec![Op::new(bytes(key), OpKind::Expire { at, when: Default::default() })], flag)
    }

    /// Removes the expiry time of a key. Returns true if it had one.
    pub fn persist(&self, key: impl AsRef<[u8]>) -> Request<bool> {
        Request::new(self, vec![Op::new(bytes(key), OpKind::Persist)], flag)
    }

    /// Returns true if the key exists.
    pub fn exists(&self, key: impl AsRef<[u8]>) -> Request<bool> {
        Request::new(self, vec![Op::new(bytes(key), OpKind::Exists)], flag)
    }

    /// Returns the values of several keys, in order. Keys are batched per coordinator.
    pub fn get_many<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Request<Vec<Option<Bytes>>> {
        let ops = keys.into_iter().map(|key| Op::new(bytes(key), OpKind::Get)).collect();
        Request::new(self, ops, |replies| replies.into_iter().map(|reply| bulk(reply?)).collect())
    }

    /// Like [`get_many`](Self::get_many), with versions and times to live. Does not count as an access for eviction.
    pub fn get_items<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Request<Vec<Option<Item>>> {
        let ops = keys.into_iter().map(|key| Op::new(bytes(key), OpKind::Item(ItemOpKind::Peek))).collect();
        Request::new(self, ops, |replies| replies.into_iter().map(|reply| item(reply?)).collect())
    }

    /// Like [`get_items`](Self::get_items) for keys of any type. The flag marks a collection, whose value is its
    /// Trellis payload.
    #[doc(hidden)]
    pub fn dump_items(&self, keys: &[Bytes]) -> Request<Vec<Option<(Item, bool)>>> {
        let value = ItemOptions { unseen: true, ..Default::default() }.alone();
        let peek = |key: &Bytes| Op { key: key.clone(), act: OpKind::Item(ItemOpKind::Peek), value: value.clone() };
        Request::new(self, keys.iter().map(peek).collect(), |replies| {
            let read = |reply: Result<Reply>| match reply? {
                Reply::Collection(item) => Ok(Some((item, true))),
                other => Ok(item(other)?.map(|item| (item, false))),
            };
            replies.into_iter().map(read).collect()
        })
    }

    /// Returns the value lengths of several keys, estimated for collections. Does not count as an access for eviction.
    pub fn lengths<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Request<Vec<Option<usize>>> {
        let value = ItemOptions { bare: true, unseen: true, ..Default::default() }.alone();
        let peek = |key: K| Op { key: bytes(key), act: OpKind::Item(ItemOpKind::Peek), value: value.clone() };
        Request::new(self, keys.into_iter().map(peek).collect(), |replies| {
            replies.into_iter().map(|reply| len(reply?)).collect()
        })
    }

    /// Stores several values, batched per coordinator. This is not atomic: a partial failure reports
    /// [`Applied::Unknown`].
    pub fn set_many<K: AsRef<[u8]>, V: Into<Bytes>>(&self, pairs: impl IntoIterator<Item = (K, V)>) -> Request<()> {
        let store = |(key, value): (K, V)| set(bytes(key), value.into(), Expiry::Clear, When::Always);
        Request::new(self, pairs.into_iter().map(store).collect(), |replies| all(&replies))
    }

    /// Deletes several keys, batched per coordinator, and returns how many existed. This is not atomic: a partial
    /// failure reports [`Applied::Unknown`].
    pub fn delete_many<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Request<u64> {
        let ops = keys.into_iter().map(|key| Op::new(bytes(key), OpKind::Delete)).collect();
        Request::new(self, ops, |replies| {
            all(&replies)?;
            let deleted = replies.into_iter().filter(|reply| *reply == Ok(Reply::Value(Value::Int(1))));
            Ok(deleted.count() as u64)
        })
    }
}

pub(super) fn one(replies: Vec<Result<Reply>>) -> Result<Reply> {
    replies.into_iter().next().unwrap_or_else(|| Err(Error::unexpected("nothing")))
}

/// Returns the error of a batch whose outcome is least certain. A partly applied batch counts as unknown.
fn all(replies: &[Result<Reply>]) -> Result<()> {
    let first =
        |applied| replies.iter().filter_map(|reply| reply.as_ref().err()).find(|error| error.applied() == applied);
    let is_refused = |reply: &Result<Reply>| reply.as_ref().is_err_and(|error| error.applied() == Applied::No);
    let worst = first(Applied::Unknown).or_else(|| first(Applied::No)).or_else(|| first(Applied::Yes));
    match worst {
        None => Ok(()),
        Some(error) if error.applied() == Applied::No && !replies.iter().all(is_refused) => Err(Error::new(
            error.kind(),
            Applied::Unknown,
            format!("{error}; other operations in the batch were applied"),
        )),
        Some(error) => Err(error.clone()),
    }
}

pub(super) fn bulk(reply: Reply) -> Result<Option<Bytes>> {
    match reply {
        Reply::Value(Value::Bulk(value)) => Ok(Some(value)),
        Reply::Value(Value::Null) => Ok(None),
        other => Err(Error::unexpected(other)),
    }
}

fn item(reply: Reply) -> Result<Option<Item>> {
    match reply {
        Reply::Item(_, _, item) => Ok(item),
        Reply::Value(Value::Null) => Ok(None),
        other => Err(Error::unexpected(other)),
    }
}

fn len(reply: Reply) -> Result<Option<usize>> {
    match reply {
        Reply::Item(_, len, _) => Ok(Some(len as usize)),
        Reply::Value(Value::Null) => Ok(None),
        other => Err(Error::unexpected(other)),
    }
}

fn int(reply: Reply) -> Result<i64> {
    match reply {
        Reply::Value(Value::Int(n)) => Ok(n),
        other => Err(Error::unexpected(other)),
    }
}

fn flag(replies: Vec<Result<Reply>>) -> Result<bool> {
    int(one(replies)?).map(|n| n != 0)
}

/// Returns true if a conditional write was applied.
fn done(replies: Vec<Result<Reply>>) -> Result<bool> {
    match one(replies)? {
        Reply::Value(Value::Simple(_)) => Ok(true),
        Reply::Value(Value::Null) => Ok(false),
        Reply::Item(ItemOutcome::NotNumber, ..) => Err(Error::not_applied(ErrorKind::Command, "ERR not a number")),
        Reply::Item(outcome, ..) => Ok(matches!(outcome, ItemOutcome::Done | ItemOutcome::Created)),
        other => Err(Error::unexpected(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_reports_its_least_certain_outcome() {
        let ok = || Ok(Reply::Value(Value::OK));
        let refused = || Err(Error::from_line(b"BUSY nothing was done"));
        let unknown = || Err(Error::from_line(b"NOQUORUM too few took it, applied: unknown"));
        let unexpected = || Err(Error::unexpected("nonsense"));
        let outcome = |replies: &[Result<Reply>]| all(replies).map_err(|error| (error.kind(), error.applied()));
        use Applied::{No, Unknown, Yes};
        assert_eq!(outcome(&[]), Ok(()));
        assert_eq!(outcome(&[ok(), ok()]), Ok(()));
        for (replies, kind, applied) in [
            (vec![refused(), refused()], ErrorKind::Busy, No),
            (vec![refused(), ok()], ErrorKind::Busy, Unknown),
            (vec![refused(), unknown()], ErrorKind::NoQuorum, Unknown),
            (vec![refused(), unexpected()], ErrorKind::Busy, Unknown),
            (vec![unexpected(), refused()], ErrorKind::Busy, Unknown),
            (vec![unexpected(), unknown(), ok()], ErrorKind::NoQuorum, Unknown),
            (vec![unexpected(), ok()], ErrorKind::Protocol, Yes),
        ] {
            assert_eq!(outcome(&replies), Err((kind, applied)), "{replies:?}");
        }
    }
}
