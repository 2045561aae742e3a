//! The requests with which a node reads from a replica in its own zone. They travel in `Ask::Rules`.

use serde::{Deserialize, Serialize};

use crate::base::op::Op;
use crate::base::reply::Wire;

/// Append only.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ZoneRequest {
    /// Answered with the partitions in which the receiver has all writes that were acknowledged before this request.
    Confirm,
    /// Answered with the encoded replies.
    Read(Wire, Vec<Op>),
}
