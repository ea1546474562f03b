//! A hook that wraps each connection in a security layer such as TLS.
//!
//! The transport module does not handle certificates or report their problems, so the caller passes a [`Secure`] to
//! [`TcpTransport`](super::TcpTransport).

#![cfg_attr(not(feature = "tls"), allow(dead_code, reason = "`Secure` is only implemented with TLS"))]

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;

use super::{BoxFuture, Stream};

/// An outgoing connection.
pub(crate) struct Dialed {
    pub(crate) stream: Box<dyn Stream>,
    /// Whether the peer has finished verifying this node's identity. If not, the peer may still reject the connection
    /// while this node writes. The writer should then read from the stream afterwards to detect a rejection.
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
    pub(crate) fn silent_close(self) -> io::Error {
        io::Error::new(io::ErrorKind::ConnectionAborted, self)
    }

    /// Returns whether `error` was created by [`silent_close`](Self::silent_close).
    pub(crate) fn is_silent_close(error: &io::Error) -> bool {
        Self::is(error) && error.kind() == io::ErrorKind::ConnectionAborted
    }

    /// Passes through `written`, the result of a write to `stream`. If the write failed because the peer closed the
    /// connection, and the peer sent a refusal before closing, returns that refusal instead.
    ///
    /// A write can fail before the runtime has noticed that the refusal is readable. This function then returns
    /// `Pending`, and the caller repeats its write, which fails again. The wait is short, because a closed socket
    /// becomes readable.
    pub(crate) fn poll_cause<T>(
        stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        written: io::Result<T>,
    ) -> Poll<io::Result<T>> {
        use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected};
        let is_closed = |kind| matches!(kind, BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected);
        if !written.as_ref().is_err_and(|error| is_closed(error.kind())) {
            return Poll::Ready(written);
        }
        Poll::Ready(match ready!(stream.poll_read(cx, &mut ReadBuf::new(&mut [0]))) {
            Err(refusal) if Self::is(&refusal) => Err(refusal),
            _ => written,
        })
    }
}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> Self {
        Self::new(io::ErrorKind::PermissionDenied, refusal)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::future::poll_fn;
    use std::io::Write as _;

    use tokio::io::{AsyncWrite, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    /// Turns any received byte into a refusal, as TLS does with an alert.
    struct Alerts(TcpStream);

    impl AsyncRead for Alerts {
        fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            ready!(Pin::new(&mut self.0).poll_read(cx, buf))?;
            Poll::Ready(if buf.filled().is_empty() { Ok(()) } else { Err(Refusal("alert".to_owned()).into()) })
        }
    }

    /// Returns the error from writing to a peer that has sent `last` and closed the connection. The write happens
    /// before the runtime has noticed the data or the close.
    async fn error_after(last: &[u8]) -> io::Error {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = Alerts(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        stream.0.write_all(b"unread").await.unwrap();
        listener.accept().unwrap().0.write_all(last).unwrap();
        while stream.0.try_write(b"more").is_ok() {}
        let write = |cx: &mut Context<'_>| {
            let written = ready!(Pin::new(&mut stream.0).poll_write(cx, b"more"));
            Refusal::poll_cause(Pin::new(&mut stream), cx, written)
        };
        poll_fn(write).await.unwrap_err()
    }

    #[tokio::test]
    async fn a_failed_write_reports_the_refusal_that_the_runtime_has_not_seen_yet() {
        assert!(Refusal::is(&error_after(b"alert").await));
        assert_eq!(error_after(b"").await.kind(), io::ErrorKind::BrokenPipe);
    }
}
