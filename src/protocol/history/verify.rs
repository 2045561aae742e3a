//! Verifies a chain on the client.

use super::{Chain, Hash, Operation, Position, PublicKey, Transaction};

/// The first fault in a chain.
#[derive(Debug, thiserror::Error)]
#[error("height {height}: {reason}")]
pub struct BrokenChain {
    /// Where the fault is.
    pub height: u64,
    /// What is wrong.
    pub reason: &'static str,
}

impl Chain {
    /// Checks every entry from the checkpoint to the head. If `signers` are given, each write must be signed by one.
    ///
    /// # Errors
    /// Returns the first fault.
    pub fn verify(&self, trusted_head: Option<Hash>, signers: &[PublicKey]) -> Result<(), BrokenChain> {
        let mut last = if self.checkpoint.height == 0 { Position::default() } else { self.checkpoint };
        let mut expires_at = None;
        for entry in &self.entries {
            let height = last.height.saturating_add(1);
            let is_expiry = entry.operation == Operation::Expire;
            let is_signed = entry.signer.is_some() || entry.signature.is_some();
            let is_trusted = signers.is_empty() || entry.signer.is_some_and(|signer| signers.contains(&signer));
            let faults = [
                (entry.height != height, "the entry is missing or out of order"),
                (entry.hash != self.hash(entry), "the entry does not match its hash"),
                (entry.prev_hash != last.hash, "the entry does not link to the previous one"),
                (!value_matches(entry), "the value does not match its hash"),
                (is_signed && !self.has_valid_signature(entry), "the signature is invalid"),
                (is_expiry && !is_expiry_at(entry, expires_at), "the expiry does not match the previous entry"),
                (!is_expiry && !is_trusted, "the entry is not signed by a trusted signer"),
                (trusted_head == Some(last.hash), "the entry follows the trusted head"),
            ];
            if let Some((_, reason)) = faults.into_iter().find(|(is_fault, _)| *is_fault) {
                return Err(BrokenChain { height, reason });
            }

            last = entry.position();
            expires_at = entry.expires_at();
        }

        if self.entries.is_empty() || last.height < self.head.height {
            Err(BrokenChain { height: last.height.saturating_add(1), reason: "the entry is missing" })
        } else if last != self.head {
            Err(BrokenChain { height: last.height, reason: "the last entry is not the head" })
        } else if trusted_head.is_some_and(|hash| hash != last.hash) {
            Err(BrokenChain { height: last.height, reason: "the last entry is not the trusted head" })
        } else {
            Ok(())
        }
    }
}

fn value_matches(entry: &Transaction) -> bool {
    entry.value.as_ref().is_none_or(|value| Hash::of(&value.0) == entry.value_hash)
}

/// An expiry is unsigned, so it may state nothing but the end of the previous entry's time to live.
fn is_expiry_at(entry: &Transaction, time: Option<u64>) -> bool {
    time == Some(entry.time_ms) && entry.ttl_ms == 0 && entry.value_hash == Hash::of(b"")
}
