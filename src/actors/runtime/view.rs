//! The two ways in which actors receive the cluster view from the ring actor.

use std::sync::Arc;

use actix::Message;
use arc_swap::ArcSwap;

use crate::cluster::view::View;

/// The shared cluster view. Only the ring actor replaces it.
pub type SharedView = Arc<ArcSwap<View>>;

/// A new cluster view has been published.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct ViewChanged(pub Arc<View>);
