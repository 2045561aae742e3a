//! Golden bytes of lock requests.

use super::super::frame::{Call, LENGTH_BYTES, decode_lock};
use super::{Pin, REQUEST};
use crate::base::lock::{LockMode, SlotSet};
use crate::base::slot::Slot;
use crate::protocol::locks::{Acquire, LockRequest};

fn pin(request: LockRequest, expected: &'static str) -> Pin {
    let (number, name) = match request {
        LockRequest::Acquire(_) => (0, "LockRequest::Acquire"),
        LockRequest::Renew(..) => (1, "LockRequest::Renew"),
        LockRequest::Release(..) => (2, "LockRequest::Release"),
    };
    let bytes = Call::lock(&request).frame(1, 0).to_vec();
    assert_eq!(decode_lock(&bytes[LENGTH_BYTES..]), Some(Ok((1, request))));
    Pin { name, number, bytes, expected }
}

pub(super) fn lock_requests() -> Vec<Pin> {
    let slots = || ["a", "b"].map(|key| Slot::of(key.as_bytes())).into_iter().collect::<SlotSet>();
    let keys = vec!["a".into()];
    let acquire = Acquire { holder: REQUEST, mode: LockMode::Write, slots: slots(), keys, waits: true };
    vec![
        pin(LockRequest::Acquire(acquire), "10 00 00 00 07 01 40 00 01 02 01 02 e4 19 87 79 01 01 61 01"),
        pin(LockRequest::Renew(REQUEST, slots()), "0b 00 00 00 07 01 40 01 01 02 02 e4 19 87 79"),
        pin(LockRequest::Release(REQUEST, slots()), "0b 00 00 00 07 01 40 02 01 02 02 e4 19 87 79"),
    ]
}
