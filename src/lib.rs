//! Trellis: a replicated cache and key-value store for Redis and memcached clients.
//!
//! # Using a cluster
//!
//! [`client::Client`] discovers the cluster from any node and sends each request to the key's coordinator. With
//! `default-features = false`, the crate builds only what the client needs. [`client::Options`] sets credentials, TLS
//! and limits, [`client::Level`] is a request's consistency level, and each [`client::Error`] says whether the request
//! was applied.
//!
//! ```no_run
//! # async fn example() -> Result<(), trellis::client::Error> {
//! let client = trellis::client::Client::connect(["127.0.0.1:5000"]).await?;
//! client.set("greeting", "hello").await?;
//! assert_eq!(client.get("greeting").await?.as_deref(), Some(&b"hello"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! # Embedding a node
//!
//! [`actors::node`] runs a node inside your process. This needs the default feature `server`.
//!
//! - [`config::Config`] and [`config::Services`] hold the settings. Set [`config::Config::seeds`] to join a cluster.
//! - [`actors::node::World`] supplies the network, the clock and a random seed.
//! - [`actors::node::Node`] is the running node. Pass a clone of its `handles` to [`admin::serve`] for the HTTP API.
//!   Stop it when `handles.departed` is notified, and start it again if [`actors::node::Node::must_restart`] says so.
//!
//! The `raft` crate generates code with a bundled `protoc`, which it lacks for some platforms, such as macOS on ARM.
//! Trellis replaces that generator, but Cargo reads `[patch]` only in the root manifest. Add these lines to yours:
//!
//! ```toml
//! [patch.crates-io]
//! protobuf-build = { path = "path/to/trellis/proto/raft-build" }
//! ```
//!
//! Then start a node:
//!
//! ```
//! use trellis::actors::node::{self, World};
//! use trellis::actors::runtime::clock::Clock;
//! use trellis::{client::Client, config::Config, net::Net};
//!
//! node::block_on(async {
//!     let config = Config::on_port(0);
//!     let world = World {
//!         net: Net::Os,
//!         clock: Clock::os(),
//!         seed: rand::random(),
//!         outbox_bytes_max: trellis::base::limits::OUTBOX_BYTES_MAX,
//!         rounds: true,
//!         threads: true,
//!     };
//!     let sockets = node::bind(&config, world.net).await?;
//!     let node = node::start(sockets, &config, world, None).await?;
//!
//!     let client = Client::connect([node.address.to_string()]).await?;
//!     assert_eq!(client.incr("visits", 1).await?, 1);
//!
//!     node.stop().await?;
//!     Ok::<(), Box<dyn std::error::Error>>(())
//! })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! These pages omit the internal layers of a node, which `docs/internals/ARCHITECTURE.md` describes. To include them,
//! run `cargo doc --no-deps --document-private-items --features sim`.

// The client shares its lower layers with the server, and uses only part of them.
#![cfg_attr(not(feature = "server"), allow(dead_code, unreachable_pub, unused_imports))]

/// Returns true if the simulator has enabled this deliberate bug, a variant of `InjectedBug` or another type in
/// `base::plant`. Outside tests and without the `sim` feature, it is the constant `false`.
macro_rules! injected_bug {
    ($bug:ident) => {
        injected_bug!(InjectedBug::$bug)
    };
    ($kind:ident::$bug:ident) => {{
        #[cfg(any(test, feature = "sim"))]
        let enabled = $crate::base::plant::$kind::$bug.is_enabled();
        #[cfg(not(any(test, feature = "sim")))]
        let enabled = false;
        enabled
    }};
}

/// Defines deprecated methods that call their replacements: `Type { old = new(arguments) -> Result; }`.
macro_rules! renamed_methods {
    ($($owner:ident {
        $($old:ident $(<$($life:lifetime),*>)? = $new:ident($($arg:ident: $kind:ty),*) $(-> $result:ty)?;)*
    })*) => {$(
        #[doc(hidden)]
        impl $owner {$(
            #[deprecated(note = "renamed; `deprecated.rs` in this module has the new name")]
            pub fn $old $(<$($life),*>)? ($($arg: $kind),*) $(-> $result)? {
                Self::$new($($arg),*)
            }
        )*}
    )*};
}

#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod access;
pub mod base;
pub mod client;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod commands;
pub mod config;
mod jobs;
pub mod net;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod protocol;
mod types;

#[cfg(feature = "server")]
pub mod actors;
#[cfg(feature = "server")]
pub mod admin;
#[cfg(feature = "server")]
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod cluster;
#[cfg(feature = "server")]
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod disk;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(feature = "server")]
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod options;
#[cfg(feature = "server")]
mod script;
#[cfg(feature = "server")]
mod search;
#[cfg(feature = "server")]
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod storage;
#[cfg(feature = "server")]
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod telemetry;

// The simulator runs among the unit tests. As an integration test, it would need one more build of the library, with the
// `sim` feature.
#[cfg(test)]
extern crate self as trellis;
#[cfg(all(test, feature = "server"))]
#[path = "../tests/sim/mod.rs"]
mod sim;
#[cfg(all(test, feature = "server"))]
use sim::world;
