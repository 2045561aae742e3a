//! Persists the membership, so that a restarted node can rejoin without its seeds.

use actix::prelude::*;

use super::RingActor;
use crate::actors::runtime::identity::Identity;
use crate::base::formats::Formats;
use crate::cluster::membership::Membership;
use crate::cluster::view::View;
use crate::disk::Disk;
use crate::protocol::journal::NodeRecord;
use crate::protocol::native::{decode_payload, encode_payload};

/// Persists the current and all later memberships to this disk.
#[derive(Message)]
#[rtype(result = "()")]
pub struct PersistTo(pub Disk);

/// Encodes the node record of a data directory.
pub fn record(identity: &Identity, membership: &Membership) -> Vec<u8> {
    encode_payload(&NodeRecord {
        id: identity.node.to_string(),
        cluster: identity.cluster.to_string(),
        membership: encode_payload(membership),
    })
}

/// A [`record`] with the feature table and the keyspace rules as its extension.
pub(crate) fn extended_record(identity: &Identity, membership: &Membership, view: &View) -> Vec<u8> {
    [record(identity, membership), encode_payload(&*view.features), view.rules.encode()].concat()
}

/// Decodes and validates the membership of a [`record`].
///
/// # Errors
/// Returns the reason why it is invalid.
pub fn read_membership(bytes: &[u8]) -> Result<Membership, String> {
    let membership: Membership = decode_payload(bytes).map_err(|error| error.to_string())?;
    membership.validate().map_err(|refused| refused.to_string())?;
    Ok(membership)
}

impl RingActor {
    /// Records the formats in use and queues a write of the node record, if there is a data directory.
    pub(super) fn persist(&self) {
        let Some(disk) = &self.disk else { return };

        if !self.rules.is_empty() {
            disk.formats().insert(Formats::V4);
        }
        let formats = self.view.load().formats().get();
        if formats.contains(Formats::V6) {
            disk.formats().insert(formats);
        }
        disk.formats().set_strong_mode(self.rules.has_built_in());

        disk.save_node_record(extended_record(&self.config.identity, &self.membership, &self.view.load()));
    }
}

handlers!(
    fn handle(self: &mut RingActor, PersistTo(disk): PersistTo) {
        self.disk = Some(disk);
        self.persist();
    }
);
