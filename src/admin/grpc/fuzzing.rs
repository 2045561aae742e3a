//! The fuzz target for gRPC's length prefix and the conversion of its messages. `hyper` and `prost` parse the rest.

use bytes::Bytes;
use prost::Message;
use tonic::{Code, Status};

use super::{framing, messages, proto};

/// Decodes a body. A valid message must survive encoding.
fn decode<M: Message + Default + PartialEq>(body: &Bytes) -> Option<M> {
    let message = framing::decode::<M>(body, Code::Internal).ok()?;
    let encoded = framing::encode(&message).expect("the message is small");
    assert!(framing::decode::<M>(&encoded, Code::Internal).is_ok_and(|again| again == message));
    Some(message)
}

/// Decodes the input as a body, and as a message after a correct prefix.
pub(crate) fn fuzz_grpc(input: &[u8]) {
    let prefixed = [&[0], &(input.len() as u32).to_be_bytes()[..], input].concat();
    for body in [Bytes::copy_from_slice(input), prefixed.into()] {
        decode::<proto::PutRequest>(&body);
        decode::<proto::Route>(&body).map(messages::decode_route);
        if let Some(Err(error)) = decode(&body).map(messages::decode_job) {
            Status::from(error).add_header(&mut hyper::HeaderMap::new()).expect("an error fits in the trailers");
        }
    }
}
