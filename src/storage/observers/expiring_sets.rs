//! Collects the causal keys that can be freed in time.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::base::encoding::Encoding;
use crate::base::hlc::UnixMs;
use crate::protocol::causal::set::SiblingSet;
use crate::storage::table::ContentBody;

/// The keys whose sets are empty or will expire. They are checked in turn.
#[derive(Default)]
pub(in crate::storage) struct ExpiringSets {
    pub(crate) keys: BTreeSet<Bytes>,
    pub(crate) next: Bytes,
}

impl ExpiringSets {
    #[inline]
    pub(crate) fn track(&mut self, key: &[u8], body: ContentBody<'_>) {
        if let ContentBody::Live { value, marks, .. } = body
            && marks.encoding() == Encoding::Siblings
            && SiblingSet::last_expiry(value.bytes()) < UnixMs::MAX
        {
            self.keys.insert(Bytes::copy_from_slice(key));
        }
    }
}
