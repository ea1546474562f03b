//! Errors from binding a transport, with advice for the operator.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};

/// The error returned when a transport cannot bind an address. No socket remains bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {}: {hint}", SocketAddr::new(*addr, *port))]
#[non_exhaustive]
pub struct BindError {
    /// The address that failed.
    pub addr: IpAddr,
    /// The port that failed, or 0 if any free port was requested.
    pub port: u16,
    /// The category of the failure.
    pub kind: BindErrorKind,
    /// A human-readable description of the failure and its fix.
    pub hint: String,
    /// The underlying I/O error.
    pub source: io::Error,
}

/// The reasons for a [`BindError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BindErrorKind {
    /// Another socket is bound to the port. Stop its process or choose another port.
    PortInUse,
    /// The process may not bind this port.
    PermissionDenied,
    /// The address belongs to no interface of this host.
    AddressNotAvailable,
    /// The address list is empty, or the call was made outside a tokio runtime. This is a programming error.
    InvalidUse,
    /// Any other failure. The hint contains the operating system's message.
    Other,
}

/// The protocol of the socket being bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The packet socket.
    Udp,
    /// The stream listener.
    Tcp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Udp => "UDP",
            Self::Tcp => "TCP",
        })
    }
}

impl BindError {
    /// Creates an error from the I/O error of binding `protocol` at this address and port.
    #[must_use]
    #[doc(hidden)]
    pub fn from_io(addr: IpAddr, port: u16, protocol: Protocol, source: io::Error) -> Self {
        let (kind, hint) = match source.kind() {
            io::ErrorKind::AddrInUse => (
                BindErrorKind::PortInUse,
                format!(
                    "{protocol} port {port} is in use; stop the process that has it, or choose another port \
                     (memberlist.bind_port)"
                ),
            ),
            io::ErrorKind::PermissionDenied => (
                BindErrorKind::PermissionDenied,
                format!(
                    "no permission to bind {protocol} port {port}; use a port from 1024 up, or grant the privilege \
                     for lower ports (CAP_NET_BIND_SERVICE on Linux)"
                ),
            ),
            io::ErrorKind::AddrNotAvailable => (
                BindErrorKind::AddressNotAvailable,
                format!(
                    "{addr} is not an address of this host; bind an address of one of its interfaces, or {} for all",
                    if addr.is_ipv4() { "0.0.0.0" } else { "::" }
                ),
            ),
            _ => (BindErrorKind::Other, format!("{protocol}: {source}")),
        };
        Self { addr, port, kind, hint, source }
    }

    /// Creates an error for API misuse that is detected before any system call.
    pub(super) fn invalid_use(addr: IpAddr, port: u16, hint: &str) -> Self {
        let source = io::Error::new(io::ErrorKind::InvalidInput, hint);
        Self { addr, port, kind: BindErrorKind::InvalidUse, hint: hint.to_owned(), source }
    }
}
