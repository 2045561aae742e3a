//! The wire and disk formats of strong keyspaces. All are postcard, so only append to their enums.

pub(crate) mod call;
pub(crate) mod listing;
pub(crate) mod log;
pub(crate) mod message;
