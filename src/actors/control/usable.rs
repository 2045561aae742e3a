//! Checks that the other members can use this node, before it reports ready. An orchestrator then stops the next node.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::actors::connection::handles::Handles;
use crate::actors::replication::call_peer;
use crate::actors::runtime::task::join_all;
use crate::base::feature::Feature;
use crate::cluster::membership::Member;
use crate::cluster::view::PeerIx;
use crate::protocol::native::frame::Call;
use crate::protocol::native::{Ask, PeerRequest, decode_payload, encode_payload};

/// Longest wait for one member's answer. Health probes often have a timeout of a second.
const ANSWER_MAX: Duration = Duration::from_millis(400);
/// A member that cannot use this node so long after its record has changed has a fault of its own.
const WAIT_MAX: Duration = Duration::from_secs(10);

impl Handles {
    /// Why a node that is otherwise ready must still wait.
    pub(super) async fn not_usable(&self) -> Option<String> {
        let is_confirmed = &self.services().is_usable;
        let view = self.view.load_full();
        if is_confirmed.load(Relaxed) || self.clock.uptime() > view.record_changed + WAIT_MAX {
            return None;
        }
        let call = PeerRequest::Usable(&encode_payload(&view.peer(view.me)?.member)).to_call();
        let others = view.others().filter(|(ix, _)| view.may_answer(*ix) && view.peer_supports(*ix, Feature::Usable));
        let refusals = join_all(others.map(async |(ix, peer)| {
            let reply = self.call_peer(ix, call.clone(), self.clock.allow(ANSWER_MAX, 6)).await;
            let is_usable = reply.is_some_and(|reply| reply == encode_payload(&true));
            if is_usable { None } else { Some(format!("`{}` cannot use this node yet", peer.member.id)) }
        }));
        let refusal = refusals.await.into_iter().flatten().next();
        is_confirmed.fetch_or(refusal.is_none(), Relaxed);
        refusal
    }

    /// Handles a member's request, without its prefix.
    pub(crate) async fn answer_usable(&self, request: &[u8]) -> Result<Vec<u8>, &'static str> {
        let member: Member = decode_payload(request).map_err(|_| "ERR invalid member record")?;
        let view = self.view.load_full();
        let current = view.find(&member.id).filter(|(ix, peer)| view.is_alive(*ix) && peer.member == member);
        let is_usable = match current {
            Some((peer, _)) => self.has_links_to(peer).await,
            None => false,
        };
        Ok(encode_payload(&is_usable))
    }

    /// A link that has failed is not dialled again at once.
    async fn has_links_to(&self, peer: PeerIx) -> bool {
        let pings = self.local.replications.iter().map(|links| call_peer(links, peer, Call::ask(&Ask::Ping)));
        join_all(pings).await.iter().all(Result::is_ok)
    }
}
