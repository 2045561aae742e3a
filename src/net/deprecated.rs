//! Paths and method names of earlier releases. Each module here is re-exported by the one that it is named after.

use rustls::server::ParsedCertificate;

use crate::net::client::Client;
use crate::net::stream::Stream;
use crate::net::tls::{Tls, TlsClientConfig};

pub(super) mod root {
    pub use crate::net::{Connector as Way, handshake as greet};
}

pub(super) mod handshake {
    pub use crate::net::handshake::{HandshakeFailure as NoWelcome, handshake as greet};
}

pub(super) mod tls {
    pub use crate::net::tls::TlsClientConfig as Dials;
}

renamed_methods! {
    Client {
        taking_at_most = with_frame_limit(self: Self, bytes: usize) -> Self;
    }
    Stream {
        shown = peer_certificate(self: &Self) -> Option<ParsedCertificate<'_>>;
    }
    Tls {
        dials = client_config(self: &Self) -> Option<&TlsClientConfig>;
    }
}
