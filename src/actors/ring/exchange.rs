//! Exchanges memberships over a dedicated connection, which also works with nodes that are not yet in the ring.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::RingActor;
use crate::actors::paths::Dialer;
use crate::base::id::NodeId;
use crate::base::limits::MEMBERSHIP_BYTES_MAX;
use crate::cluster::features::{FeatureTable, UPGRADE_PATH};
use crate::cluster::membership::Membership;
use crate::cluster::rules::RuleTable;
use crate::net::client::{Client, ClientError};
use crate::protocol::native::{Answer, Ask, decode_extended, decode_prefix, encode_payload};

/// Minimum interval between log lines about refusals, because exchanges are retried continually.
const REFUSALS_EVERY: Duration = Duration::from_secs(60);
/// Timeout for the whole exchange.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Round trips by which `EXCHANGE_TIMEOUT` grows between distant sites.
const EXCHANGE_ROUND_TRIPS: u64 = 10;
/// The addresses that [`RingActor::take_refusals`] returns at most.
const REFUSING_MAX: usize = 8;

/// What the other node sends in an exchange.
pub(super) struct RemoteState {
    pub(super) membership: Membership,
    pub(super) features: FeatureTable,
    pub(super) rules: RuleTable,
}

impl RingActor {
    /// Returns the addresses with which an exchange was refused since the last call.
    pub(crate) fn take_refusals(&mut self) -> Vec<SocketAddr> {
        std::mem::take(&mut self.refusals.addresses)
    }
}

/// Tracks refused exchanges. Unlike timeouts, these persist until the configuration changes.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    last: Option<(SocketAddr, String)>,
    logged_at: Option<Instant>,
    addresses: Vec<SocketAddr>,
}

impl Refusals {
    /// Notes how an exchange with `from` ended.
    pub(super) fn note(&mut self, from: SocketAddr, error: Option<&ClientError>, now: Instant) {
        let Some(error) = error else {
            self.last.take_if(|(refuser, _)| *refuser == from);
            return;
        };

        let is_refusal = match error {
            // A TLS peer causes a protocol error on a plain-text connection.
            ClientError::Refused(_) | ClientError::Protocol(_) => true,
            // One side rejected a certificate.
            ClientError::Unreachable(error) | ClientError::Lost(error) => error.kind() == ErrorKind::InvalidData,
            _ => false,
        };
        if !is_refusal {
            tracing::debug!(%from, %error, "failed to fetch membership");
            return;
        }

        if self.logged_at.is_none_or(|logged_at| now.saturating_duration_since(logged_at) >= REFUSALS_EVERY) {
            tracing::warn!(%from, %error, "cannot add member: peer handshake rejected");
            self.logged_at = Some(now);
        }

        self.last = Some((from, error.to_string()));
        if self.addresses.len() < REFUSING_MAX && !self.addresses.contains(&from) {
            self.addresses.push(from);
        }
    }

    /// Describes the last unresolved refusal.
    pub(super) fn last(&self) -> Option<String> {
        self.last.as_ref().map(|(from, reason)| format!("{from}: {reason}"))
    }
}

/// Decodes a membership and the tables that follow it, unless the sender runs release 0.1.0.
pub(super) fn decode_with_tables(bytes: &[u8]) -> Result<(Membership, Option<FeatureTable>, RuleTable), String> {
    let (membership, tables) = decode_prefix(bytes).map_err(|error| error.to_string())?;
    let (features, rules) = decode_tables(tables)?;
    Ok((membership, features, rules))
}

/// Decodes the feature table and the keyspace rules. A data directory of release 0.1.0 has neither.
pub(crate) fn decode_tables(bytes: &[u8]) -> Result<(Option<FeatureTable>, RuleTable), String> {
    if bytes.is_empty() {
        return Ok((None, RuleTable::default()));
    }
    let (features, rules) = decode_extended(bytes).map_err(|error| error.to_string())?;
    Ok((Some(features), rules.unwrap_or_default()))
}

/// Asks the member at `to` for this node's latest incarnation.
pub(crate) async fn known_incarnation(dialer: &Dialer, to: SocketAddr) -> Option<u64> {
    let empty_membership = encode_payload(&Membership::default());
    let theirs = exchange(dialer, to, &empty_membership, &FeatureTable::default(), &RuleTable::default()).await.ok()?;
    theirs.membership.member(&dialer.identity.node).map(|me| me.incarnation.max(me.held.incarnation))
}

/// Returns the node's feature table, or `None` if it runs release 0.1.0.
pub(crate) async fn feature_table(client: &mut Client) -> Result<Option<FeatureTable>, ClientError> {
    let read = |answer: Answer<'_>| match answer {
        Answer::Admin { status: 200, body } => serde_json::from_slice(body).ok().map(Some),
        Answer::Admin { status: 404, .. } => Some(None),
        _ => None,
    };
    client.ask(Ask::Admin(b"features"), read).await
}

/// Sends `ours` to `to` and returns the peer's membership and tables. The peer may have merged `ours` even on error.
pub(super) async fn exchange(
    dialer: &Dialer,
    to: SocketAddr,
    ours: &[u8],
    features: &FeatureTable,
    rules: &RuleTable,
) -> Result<RemoteState, ClientError> {
    let exchange = async {
        let mut client = dialer.client(to).await?.with_frame_limit(MEMBERSHIP_BYTES_MAX);
        let id: NodeId = client.welcomed.node.parse().map_err(|_| ClientError::Protocol("invalid node ID".into()))?;

        // Unless the node is known to have the required features, ask for them before sending the membership.
        let is_admitted = features.admits(&id, client.welcomed.incarnation);
        if !is_admitted && feature_table(&mut client).await?.is_none() {
            return Err(ClientError::Refused(format!("`{id}`: {UPGRADE_PATH}")));
        }

        let request = [ours, &encode_payload(features), &rules.encode()].concat();
        let read_membership = |answer: Answer<'_>| match answer {
            Answer::Membership(theirs) => decode_with_tables(theirs).ok(),
            _ => None,
        };
        let (membership, features, rules) = client.ask(Ask::Membership(&request), read_membership).await?;
        Ok(RemoteState { membership, features: features.unwrap_or_default(), rules })
    };

    tokio::time::timeout(dialer.round_trip.allow(EXCHANGE_TIMEOUT, EXCHANGE_ROUND_TRIPS), exchange).await?
}
