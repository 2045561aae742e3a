//! Reversed and relayed connections. Each consists of *legs*: plain TCP connections between two members that have a
//! control connection, matched by a token. A relay copies bytes between two legs, as in TURN (RFC 6062).
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::LocalBoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy_buf};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{ControlId, Open, Paths, UNAUTHENTICATED_MAX};
use crate::actors::runtime::task::spawn;
use crate::base::vec_map::VecMap;
use crate::cluster::link::Moment;
use crate::cluster::paths::{Path, PathTable, RELAYED_MAX};
use crate::net::{Handover, Net, Stream};
use crate::protocol::paths::{MARKER, Message, READY, Token};

/// The buffer of each direction of a relayed connection.
const RELAY_BUFFER_BYTES: usize = 16 * 1024;

type Leg = LocalBoxFuture<'static, io::Result<Stream>>;

/// Matches the legs that other members dial with their requests, which may arrive first or second.
#[derive(Default)]
pub(super) struct Legs {
    expected: VecMap<Token, oneshot::Sender<Stream>>,
    early: VecMap<Token, (Stream, Moment)>,
}

impl Legs {
    pub(super) fn arrived(&mut self, token: Token, stream: Stream, now: Moment) {
        match self.expected.remove(&token) {
            Some(waiter) => drop(waiter.send(stream)),
            None if self.early.len() < UNAUTHENTICATED_MAX => drop(self.early.insert(token, (stream, now))),
            None => {}
        }
    }

    fn expect(&mut self, token: Token) -> Leg {
        let (waiter, leg) = oneshot::channel();
        match self.early.remove(&token) {
            Some((stream, _)) => drop(waiter.send(stream)),
            None => drop(self.expected.insert(token, waiter)),
        }
        Box::pin(async { leg.await.map_err(io::Error::other) })
    }

    /// Closes the legs that arrived before `moment` and that nobody has asked for.
    pub(super) fn purge(&mut self, moment: Moment) {
        self.expected.retain(|_, waiter| !waiter.is_closed());
        self.early.retain(|_, (_, arrived)| *arrived >= moment);
    }
}

/// Connects to `to` and sends the token.
pub(super) async fn dial(net: Net, to: SocketAddr, token: Token, timeout: Duration) -> io::Result<Stream> {
    let mut stream = net.connect(to, timeout).await?;
    stream.write_all(&[&[MARKER][..], &token].concat()).await?;
    Ok(stream)
}

impl Paths {
    /// The time to open a reversed or relayed connection, which takes up to four round trips.
    pub(super) fn leg_timeout(&self) -> Duration {
        2 * self.clock.round_trip.dial_timeout()
    }

    /// Asks `member` for a connection to itself, or to `target`.
    fn request(&mut self, member: SocketAddr, target: Option<SocketAddr>, shard: u16) -> Leg {
        let Some(control_id) = self.best_control(member) else {
            return Box::pin(async { Err(ErrorKind::NotConnected.into()) });
        };
        let token = rand::random();
        self.send(control_id, &Message::Connect { token, target, shard });
        if !control_id.is_outbound {
            return self.legs.expect(token);
        }
        let leg = dial(self.identity.net, member, token, self.leg_timeout());
        Box::pin(async {
            let mut stream = leg.await?;
            stream.read_u8().await.map(|_| stream)
        })
    }

    /// The other end of [`Self::request`]. Awaiting it tells the member that the leg is ready. A node dials only the
    /// address of a control connection that it has dialled itself.
    fn grant(&mut self, token: Token, ControlId { member, is_outbound, .. }: ControlId) -> Leg {
        if is_outbound {
            return Box::pin(dial(self.identity.net, member, token, self.leg_timeout()));
        }
        let leg = self.legs.expect(token);
        Box::pin(async {
            let mut stream = leg.await?;
            stream.write_u8(READY).await.map(|()| stream)
        })
    }

    /// Handles a member's [`Message::Connect`]. A refusal is silent, so the member times out.
    pub(super) fn connect(&mut self, from: ControlId, token: Token, target: Option<SocketAddr>, shard: u16) {
        let wait = self.leg_timeout();
        let Some(target) = target else {
            let leg = self.grant(token, from);
            let serve = self.recipients.as_ref().map(|recipients| recipients.serve.clone());
            spawn(async move {
                if let (Ok(Ok(stream)), Some(serve)) = (timeout(wait, async { leg.await?.hand_over() }).await, serve) {
                    serve(stream, shard.into());
                }
            });
            return;
        };
        if self.may_relay(from, target) && self.view.paths.relayed.load(Relaxed) < RELAYED_MAX {
            let far = self.request(target, None, shard);
            let near = self.grant(token, from);
            let counted = count_relayed(self.view.paths.clone());
            spawn(async move {
                if let Ok(Ok(legs)) = timeout(wait, async { io::Result::Ok([far.await?, near.await?]) }).await {
                    let _ = splice(legs).await;
                }
                drop(counted);
            });
        }
    }
}

/// Counts a relayed connection until the result is dropped.
fn count_relayed(table: Arc<PathTable>) -> impl Drop {
    table.relayed.fetch_add(1, Relaxed);
    scopeguard::guard(table, |table| _ = table.relayed.fetch_sub(1, Relaxed))
}

/// Copies bytes both ways until either side closes. Members do not use half-closed connections.
async fn splice(legs: [Stream; 2]) -> io::Result<u64> {
    let [(mut from_far, mut to_far), (mut from_near, mut to_near)] =
        legs.map(tokio::io::split).map(|(from, to)| (BufReader::with_capacity(RELAY_BUFFER_BYTES, from), to));
    tokio::select! {
        biased;
        end = copy_buf(&mut from_far, &mut to_near) => end,
        end = copy_buf(&mut from_near, &mut to_far) => end,
    }
}

handlers!(
    fn handle(self: &mut Paths, Open { to, path, shard }: Open) -> ResponseFuture<io::Result<Handover>> {
        let leg = match path {
            Path::Relayed(relay) => self.request(relay, Some(to), shard),
            Path::Direct | Path::Reversed => self.request(to, None, shard),
        };
        let wait = self.leg_timeout();
        Box::pin(async move { timeout(wait, leg).await??.hand_over() })
    }
);
