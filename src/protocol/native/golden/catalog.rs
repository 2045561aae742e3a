//! Golden bytes of the requests that replicate the catalog.

use super::{Ask, Message, Pin, to_bytes};
use crate::protocol::catalog::Request;
use crate::protocol::native::{PeerRequest, decode_payload, encode_payload};

fn pin(request: Request, expected: &'static str) -> Pin {
    let (number, name) = match request {
        Request::Compare => (0, "catalog::Request::Compare"),
        Request::Fetch => (1, "catalog::Request::Fetch"),
        Request::Store(_) => (2, "catalog::Request::Store"),
    };
    let body = encode_payload(&request);
    assert_eq!(decode_payload(&body).ok(), Some(request));
    let encoded = PeerRequest::Catalog(&body).encode();
    Pin { name, number, bytes: to_bytes(&Message::Ask { id: 1, ask: Ask::Rules(&encoded) }).to_vec(), expected }
}

pub(super) fn catalog_requests() -> Vec<Pin> {
    vec![
        pin(Request::Compare, "0d 00 00 00 07 01 24 09 63 61 74 61 6c 6f 67 0a 00"),
        pin(Request::Fetch, "0d 00 00 00 07 01 24 09 63 61 74 61 6c 6f 67 0a 01"),
        pin(Request::Store("c".into()), "0f 00 00 00 07 01 24 0b 63 61 74 61 6c 6f 67 0a 02 01 63"),
    ]
}
