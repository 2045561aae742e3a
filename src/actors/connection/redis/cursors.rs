//! Keeps the cursors of `FT.AGGREGATE` on the node that ran it. Any other node passes a client's `FT.CURSOR` on.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::actors::connection::handles::Handles;
use crate::actors::replication::call_peer;
use crate::actors::runtime::task::{join_all, spawn};
use crate::base::error::ErrorText;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::mutex::lock;
use crate::protocol::native::{PeerRequest, decode_payload, encode_payload, frame};
use crate::search::{CursorCommand, CursorLimits, CursorOptions, Page, result_bytes_max};

/// How often the task of a cursor checks whether it has been closed.
const CHECK_INTERVAL_MS: u64 = 5_000;

/// Returns the first rows of a result. `draw` is a random number.
pub(super) fn open(
    handles: &Handles,
    index: u64,
    all: Page,
    options: CursorOptions,
    draw: u64,
) -> Result<Page, ErrorText> {
    let services = handles.services().clone();
    let clock = handles.clock;
    let limits =
        CursorLimits { draw, now: clock.unix_ms(), bytes_max: 2 * result_bytes_max(handles.live.memory.spare_bytes()) };
    let page = lock(&services.cursors).open(index, all, options, limits)?;
    let cursor = page.cursor;
    spawn(async move {
        let expire = || lock(&services.cursors).expire(cursor, clock.unix_ms());
        while let Some(at) = expire() {
            sleep(Duration::from_millis(at.saturating_sub(clock.unix_ms()).clamp(1, CHECK_INTERVAL_MS))).await;
        }
    });
    Ok(page)
}

fn execute_here(handles: &Handles, command: CursorCommand) -> Option<Page> {
    lock(&handles.services().cursors).execute(command, handles.clock.unix_ms())
}

/// Returns `None` if no member that answers has the cursor.
pub(super) async fn execute(handles: &Handles, command: CursorCommand) -> Option<Page> {
    if let Some(page) = execute_here(handles, command) {
        return Some(page);
    }
    let view = handles.view.load_full();
    let call = PeerRequest::Cursor(&encode_payload(&command)).to_call();
    let ask = async |peer| {
        let answer = timeout(REQUEST_TIMEOUT, call_peer(&handles.local.replications[0], peer, call.clone())).await;
        decode_payload::<Option<Page>>(frame::decode_reply(&answer.ok()?.ok()?)?).ok()?
    };
    let peers = view.others().map(|(peer, _)| peer).filter(|peer| view.is_alive(*peer));
    join_all(peers.map(&ask)).await.into_iter().flatten().next()
}

/// The error is a reply line.
pub(in crate::actors::connection) fn answer_peer(handles: &Handles, body: &[u8]) -> Result<Vec<u8>, &'static str> {
    Ok(encode_payload(&execute_here(handles, decode_payload(body).map_err(|_| "ERR invalid cursor request")?)))
}
