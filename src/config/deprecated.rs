//! Paths and method names of earlier releases. Each module here is re-exported by the one that it is named after.

use crate::config::secrets::Secrets;

pub(super) mod secrets {
    pub use crate::config::secrets::SecurityConfig as Guarding;
}

renamed_methods! {
    Secrets {
        are_any = requires_auth(self: &Self) -> bool;
        ask_clients = requires_client_auth(self: &Self) -> bool;
    }
}
