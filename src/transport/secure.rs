//! A hook that wraps each connection in a security layer such as TLS.
//!
//! The transport module does not handle certificates or report their problems, so the caller passes a [`Secure`] to
//! [`TcpTransport`](super::TcpTransport).

#![cfg_attr(not(feature = "tls"), allow(dead_code, reason = "`Secure` is only implemented with TLS"))]

use std::io;
use std::net::SocketAddr;

use tokio::time::Instant;

use super::{BoxFuture, Stream};

/// An outgoing connection.
pub(crate) struct Dialed {
    pub(crate) stream: Box<dyn Stream>,
    /// Whether the peer has finished verifying this node. If not, it may still reject the connection during the write,
    /// so the writer should read afterwards to see the result.
    pub(crate) settled: bool,
}

/// Performs the security handshake on new connections.
pub(crate) trait Secure: Send + Sync + 'static {
    /// Secures an outgoing connection to `to`.
    ///
    /// # Errors
    /// Returns `TimedOut` at the deadline, or a [`Refusal`] if either side rejects the other.
    fn dialed(&self, to: SocketAddr, stream: Box<dyn Stream>, deadline: Instant) -> BoxFuture<'_, io::Result<Dialed>>;

    /// Secures a connection accepted from `from`. `first` is its first byte, which was peeked and is still unread.
    ///
    /// # Errors
    /// The same as for [`dialed`](Self::dialed).
    fn accepted(
        &self,
        from: SocketAddr,
        first: u8,
        stream: Box<dyn Stream>,
        deadline: Instant,
    ) -> BoxFuture<'_, io::Result<Box<dyn Stream>>>;
}

/// One side rejected the other. The text describes the cause and the fix. Carried inside an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refusal(pub(crate) String);

impl Refusal {
    /// Returns whether `error` wraps a `Refusal`.
    pub(crate) fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Self>())
    }

    /// Returns the error for a peer that closed the connection without giving a reason. The peer may have rejected this
    /// node, reached a connection limit, or been shutting down. A second attempt can distinguish these.
    pub(crate) fn without_a_word(self) -> io::Error {
        io::Error::new(io::ErrorKind::ConnectionAborted, self)
    }

    /// Returns whether `error` was created by [`without_a_word`](Self::without_a_word).
    pub(crate) fn is_without_a_word(error: &io::Error) -> bool {
        Self::is(error) && error.kind() == io::ErrorKind::ConnectionAborted
    }
}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> Self {
        Self::new(io::ErrorKind::PermissionDenied, refusal)
    }
}
