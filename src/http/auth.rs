//! Access control: allowed hosts, client identity, the admin token and browser sessions.

pub(super) mod admin;
pub(super) mod caller;
pub(super) mod hosts;
pub(super) mod session;
pub(crate) mod token;
