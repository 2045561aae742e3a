//! Layer 0: types shared by all other layers. Uses no I/O, clock or randomness.

pub(crate) mod arena;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod bitfield;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod channel;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod counters;
#[doc(hidden)]
pub mod database;
mod deprecated;
pub(crate) mod encoding;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod entry;
pub(crate) mod error;
pub mod eviction;
pub(crate) mod feature;
pub(crate) mod formats;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod full_value;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod glob;
pub mod hlc;
pub mod id;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod item;
#[cfg(feature = "server")]
pub(crate) mod key_map;
pub mod level;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod limits;
pub(crate) mod lock;
pub(crate) mod memory;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod metadata;
pub(crate) mod mutex;
pub mod notify;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod number;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod op;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod outcome;
#[cfg(any(test, feature = "sim"))]
pub mod plant;
pub(crate) mod prefetch;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod reply;
pub(crate) mod round_trip;
pub(crate) mod rules;
pub(crate) mod size;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod slot;
pub(crate) mod system_key;
#[cfg(test)]
pub(crate) mod test_cases;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod user;
pub(crate) mod vec_map;
pub(crate) mod wall;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod watch;

#[doc(hidden)]
pub use self::deprecated::root::*;
