//! TLS between members, handshake outcomes, and the monitoring of certificate files.

pub(crate) mod certificates;
#[cfg(feature = "tls")]
pub(crate) mod connections;
pub(crate) mod handshakes;
