//! The target of all routes. It records every attempt, and is slow and unreliable until the workload stops.

use std::cell::RefCell;
use std::rc::Weak;
use std::time::Duration;

use serde_json::Value;
use trellis::actors::node::Delivered;

use super::ROUTE_TIMEOUT_MS;
use crate::world::client::{Workload, now_us};
use crate::world::rng::SimRng;

thread_local! {
    /// The workload of this thread's run. A receiver must be `Send`, so it cannot capture it.
    pub(super) static WORKLOAD: RefCell<Weak<Workload>> = const { RefCell::new(Weak::new()) };
}

/// One call of the receiver.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) delivery_id: String,
    pub(super) trigger_ms: u64,
    pub(super) body: Value,
    pub(super) start_us: u64,
    /// When the receiver reported success. An attempt that a crash or a timeout interrupts delivers nothing.
    pub(super) accepted_us: Option<u64>,
}

/// Handles an attempt and returns the HTTP status.
pub(crate) async fn receive(Delivered { id: delivery_id, trigger_ms, payload, .. }: Delivered) -> u16 {
    let load = WORKLOAD.with_borrow(Weak::upgrade).expect("the run has jobs");
    let (attempts, start_us) = (&load.jobs.attempts, now_us());
    let number = attempts.borrow().len();
    let mut rng = SimRng::new(load.seed, &format!("attempt {number}"));
    let (status, delay_ms) = match rng.range(0..100) {
        _ if load.stopped.get() => (200, 1),
        0..5 => (200, 2 * ROUTE_TIMEOUT_MS),
        5..20 => (500, rng.range(1..500)),
        _ => (200, rng.range(1..500)),
    };
    let body: Value = serde_json::from_slice(&payload).expect("payloads are JSON");
    load.history
        .record(&format!("{start_us:>11} attempt {delivery_id} {trigger_ms} {body} -> {status} in {delay_ms} ms"));
    attempts.borrow_mut().push(Attempt { delivery_id, trigger_ms, body, start_us, accepted_us: None });
    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    attempts.borrow_mut()[number].accepted_us = (status == 200).then(now_us);
    status
}
