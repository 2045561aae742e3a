//! Paths and method names of earlier releases. Each module here is re-exported by the one that it is named after.

use crate::access::throttle::{Origin, Throttle, TooMany};
use crate::access::users::Users;

pub(super) mod root {
    pub use crate::access::handshake as greeting;
}

pub(super) mod handshake {
    pub use crate::access::handshake::{
        AuthMethod as Pass, Handshake as Greeting, HandshakeError as Unwelcome, HandshakeInfo as Welcomed,
    };
}

renamed_methods! {
    Throttle {
        turn = reserve_attempt(self: &mut Self, from: Origin, now_ms: u64) -> Result<Option<u64>, TooMany>;
    }
    Users {
        succeed = inherit_from(self: Self, before: &Self) -> Self;
    }
}
