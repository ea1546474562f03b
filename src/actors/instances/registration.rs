//! This node's instance in a ring, as its actors need it.

use std::sync::Arc;

use annulus_core::ring::lifecycle::LifecycleDurable;
use parking_lot::Mutex;

use super::own::OwnActors;

/// The instance on which actors run.
#[derive(Clone)]
pub(crate) struct Registration {
    pub(crate) id: String,
    pub(crate) addr: String,
    /// The state of the instance's lifecycle, once that has begun. It has the entry that the node writes.
    pub(crate) lifecycle: Arc<Mutex<Option<LifecycleDurable>>>,
    pub(crate) actors: Arc<OwnActors>,
}
