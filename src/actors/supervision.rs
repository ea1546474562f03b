//! Actor supervision: restarts, escalation, requests to actors that may crash, and timers.

pub(crate) mod ask;
pub(crate) mod batch;
pub(crate) mod guard;
pub(crate) mod supervisor;
pub(crate) mod timer;
