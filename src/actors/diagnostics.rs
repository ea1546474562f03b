//! Node events, active problems, and the detectors that raise them.

pub(crate) mod death;
pub(crate) mod disclosure;
mod event_log;
pub(crate) mod events;
pub(crate) mod exit;
pub(crate) mod explanation;
pub(super) mod failed_servers;
pub(crate) mod history;
pub(crate) mod lost_broadcasts;
pub(crate) mod notices;
pub(crate) mod problem_code;
pub(crate) mod problems;
#[cfg(test)]
mod reference;
pub(super) mod report_limiter;
pub(super) mod user_panics;
