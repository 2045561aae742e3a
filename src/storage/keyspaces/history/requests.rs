//! Lists a chain, reads earlier values, and executes conditional and signed writes.

use bytes::Bytes;

use super::chain::StoredChain;
use crate::base::hlc::UnixMs;
use crate::base::op::{Expiry, ExpiryTime, Op, OpKind, SetReply, When};
use crate::commands::ErrorText;
use crate::protocol::history::{
    Chain, Data, Operation, PAGE_ENTRIES_MAX, Position, Request, Transaction, UNSIGNED, Write,
};
use crate::protocol::keyspace::Keyspace;
use crate::protocol::record::encode;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::store::{Store, Target};
use crate::storage::write::Mutated;

/// A page ends once it has read this many bytes of values.
const PAGE_BYTES: usize = 4 << 20;

impl Store {
    /// Returns the encoded result.
    pub(super) fn serve_history(
        &mut self,
        rule: &Keyspace,
        to: Target<'_>,
        request: Request,
        mutated: Mutated<'_>,
    ) -> Result<Vec<u8>, ErrorText> {
        let key = Bytes::copy_from_slice(to.key.bytes);
        let now = to.now;
        let mut stored = StoredChain::load(self, rule, &key);
        let exists = self.locate(to.table, to.key, now, false).is_some();
        stored.expire(self, now);

        match request {
            Request::List { after, limit, values } => Ok(encode(&self.history_page(stored, after, limit, values))),
            Request::Read(height) => Ok(encode(&self.string_at(&stored, height)?)),
            Request::Write(write) => {
                let entry = check_write(rule, &stored.chain, &write)?;
                let op = match write.value {
                    Some(Data(value)) => Op { key, act: set(write.ttl_ms, now)?, value },
                    None if exists => Op::new(key, OpKind::Delete),
                    None => return Err("NOTFOUND key not found".into()),
                };

                let mut reply = ReplyBuf::default();
                let is_repeat = self.has_immutable_value(&op.key, now);
                self.execute_observed(to, &op, &mut reply, mutated);
                ErrorText::check(&reply)?;
                if !is_repeat {
                    stored.append(self, entry, now);
                }
                Ok(encode(&stored.chain.head))
            }
        }
    }

    fn history_page(&self, stored: StoredChain, after: u64, limit: usize, values: bool) -> Chain {
        let mut last = after.max(stored.chain.checkpoint.height);
        let mut entries = Vec::new();
        let mut bytes = 0;
        while last < stored.chain.head.height && entries.len() < limit.min(PAGE_ENTRIES_MAX) && bytes < PAGE_BYTES {
            last += 1;
            if let Some(entry) = stored.entry(self, last) {
                bytes += entry.value.as_ref().map_or(0, |value| value.0.len());
                entries.push(Transaction { value: entry.value.filter(|_| values), ..entry });
            }
        }
        Chain { entries, cursor: (last < stored.chain.head.height).then(|| last.to_string()), ..stored.chain }
    }

    fn string_at(&self, stored: &StoredChain, height: u64) -> Result<Data, String> {
        let trimmed = stored.chain.checkpoint.height;
        let head = stored.chain.head.height;
        if (1..=trimmed).contains(&height) {
            return Err(format!("TRIMMED retention has removed the heights up to {trimmed}"));
        }
        let entry =
            stored.entry(self, height).ok_or_else(|| format!("NOTFOUND no such height; the head is at {head}"))?;
        match entry.operation {
            Operation::Set => Ok(entry.value.unwrap_or_default()),
            Operation::Delete | Operation::Expire => Err(format!("NOTFOUND key not found at height {height}")),
            Operation::Store | Operation::Edit | Operation::Ttl => {
                Err(format!("WRONGTYPE the key held a collection at height {height}"))
            }
        }
    }
}

/// Checks the condition and the signature of a write, and returns its transaction.
fn check_write(rule: &Keyspace, chain: &Chain, write: &Write) -> Result<Transaction, ErrorText> {
    let Position { height, hash } = chain.head;
    if write.head != hash {
        return Err(format!("HEADMISMATCH the head is {hash} at height {height}, nothing was done").into());
    }
    let entry = write.draft(chain);
    match entry.signer {
        None if !rule.signers.is_empty() => Err(UNSIGNED.into()),
        Some(signer) if !rule.signers.contains(&signer.0) => {
            Err(format!("SIGNATURE {signer} is not a signer of this keyspace, nothing was done").into())
        }
        Some(_) if !chain.has_valid_signature(&entry) => {
            Err("SIGNATURE the signature does not match this write, nothing was done".into())
        }
        _ => Ok(entry),
    }
}

fn set(ttl_ms: u64, now: UnixMs) -> Result<OpKind, ErrorText> {
    i64::try_from(now.saturating_add(ttl_ms)).map_err(|_| "ERR the time to live is too long")?;
    let expiry = if ttl_ms == 0 { Expiry::Clear } else { Expiry::Until(ExpiryTime::In(ttl_ms.cast_signed())) };
    Ok(OpKind::Set { expiry, when: When::Always, answer: SetReply::Done, flags: 0 })
}
