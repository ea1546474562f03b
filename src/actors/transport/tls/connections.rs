//! TLS for connections between members: admits peers and explains failures.
//!
//! dskit starts each connection with the byte 1 or 2, while TLS starts with 22. A listener can therefore accept both,
//! which lets a running cluster switch to TLS (`memberlist.tls_mode`).

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use annulus_core::wire::grafana::Connection;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::rustls::{AlertDescription, HandshakeKind, ProtocolVersion};

use super::handshakes::{Direction, Handshakes};
use crate::config::TlsMode;
use crate::tls::{BadCertificate, Fault, MemberTls};
use crate::transport::secure::{Dialed, Refusal, Secure};
use crate::transport::{BoxFuture, Stream};

/// The first byte of a TLS connection: the handshake record type.
const HANDSHAKE: u8 = 22;

/// Adds TLS to the transport's connections.
pub(crate) struct GossipTls(Arc<TlsPolicy>);

struct TlsPolicy {
    tls: Arc<MemberTls>,
    mode: TlsMode,
    /// A description of the trusted CAs, for error messages.
    authorities: String,
    /// The server name expected in all certificates, if configured.
    name: Option<String>,
    handshakes: Arc<Handshakes>,
}

impl GossipTls {
    pub(crate) fn new(
        tls: Arc<MemberTls>,
        mode: TlsMode,
        authorities: String,
        name: Option<String>,
        handshakes: Arc<Handshakes>,
    ) -> Self {
        Self(Arc::new(TlsPolicy { tls, mode, authorities, name, handshakes }))
    }
}

impl Secure for GossipTls {
    fn dialed(&self, to: SocketAddr, stream: Box<dyn Stream>, deadline: Instant) -> BoxFuture<'_, io::Result<Dialed>> {
        Box::pin(async move {
            let policy = &self.0;
            if policy.mode == TlsMode::Allow {
                policy.handshakes.done(Direction::Out, "plain");
                return Ok(Dialed { stream, settled: true });
            }
            let stream = policy.run_handshake(deadline, Direction::Out, to, policy.tls.connect(to, stream)).await?;
            let (_, session) = stream.get_ref();
            policy.handshakes.done(Direction::Out, kind(session.handshake_kind()));
            // `settled` is whether the server is known to have accepted this client. Before TLS 1.3, a completed
            // handshake shows that. With TLS 1.3, only a session ticket does.
            let settled =
                session.protocol_version() != Some(ProtocolVersion::TLSv1_3) || session.tls13_tickets_received() > 0;
            let stream = MonitoredStream { stream, with: to, direction: Direction::Out, policy: policy.clone() };
            Ok(Dialed { stream: Box::new(stream), settled })
        })
    }

    fn accepted(
        &self,
        from: SocketAddr,
        first: u8,
        stream: Box<dyn Stream>,
        deadline: Instant,
    ) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let policy = &self.0;
            if first != HANDSHAKE {
                if policy.mode == TlsMode::Require {
                    return Err(policy.without_tls(from, first));
                }
                policy.handshakes.done(Direction::In, "plain");
                return Ok(stream);
            }
            let stream = policy.run_handshake(deadline, Direction::In, from, policy.tls.accept(stream)).await?;
            policy.handshakes.done(Direction::In, kind(stream.get_ref().1.handshake_kind()));
            Ok(Box::new(MonitoredStream { stream, with: from, direction: Direction::In, policy: policy.clone() })
                as Box<dyn Stream>)
        })
    }
}

fn kind(kind: Option<HandshakeKind>) -> &'static str {
    if kind == Some(HandshakeKind::Resumed) { "resumed" } else { "full" }
}

impl TlsPolicy {
    /// Runs a handshake with a deadline.
    async fn run_handshake<T>(
        &self,
        deadline: Instant,
        direction: Direction,
        with: SocketAddr,
        handshake: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        match timeout_at(deadline, handshake).await {
            Ok(done) => done.map_err(|error| self.failed(direction, with, error)),
            Err(_) => {
                self.handshakes.failed(direction, "timeout");
                Err(io::Error::new(ErrorKind::TimedOut, "the TLS handshake timed out"))
            }
        }
    }

    /// Counts and explains an inbound connection that does not use TLS.
    fn without_tls(&self, from: SocketAddr, first: u8) -> io::Error {
        let text = "the peer sends gossip without TLS, which this node rejects. Set memberlist.tls_enabled on the \
                    peer. To switch a running cluster to TLS, use memberlist.tls_mode (see docs/security.md)";
        if Connection::by(first).is_ok() {
            self.handshakes.refused(Direction::In, "no_tls", from, text);
        } else {
            // The connection is neither TLS nor plaintext gossip, so it is probably a browser or a port scanner. Count
            // it, but raise no problem.
            self.handshakes.failed(Direction::In, "no_tls");
        }
        Refusal(text.to_owned()).into()
    }

    /// Counts a failed handshake and returns an error that explains it.
    fn failed(&self, direction: Direction, with: SocketAddr, error: io::Error) -> io::Error {
        let Some(fault) = Fault::of(&error) else {
            self.handshakes.failed(direction, "closed");
            if direction == Direction::In {
                return error;
            }
            // Raise no problem. A member without TLS closes the connection like this, but so does a member that
            // crashes.
            let text = format!(
                "the peer closed the connection during the TLS handshake ({error}); it may not have TLS enabled. \
                 Compare memberlist.tls_enabled on both nodes, and memberlist.tls_mode if the cluster is switching to \
                 TLS"
            );
            return Refusal(text).silent_close();
        };
        let (reason, text) = self.explain(with, &fault);
        match fault {
            // Inbound connections can come from any program, so count these failures without raising a problem.
            Fault::NoTls | Fault::Other(_) if direction == Direction::In => self.handshakes.failed(direction, reason),
            _ => self.handshakes.refused(direction, reason, with, &text),
        }
        Refusal(text).into()
    }

    /// Returns the `reason` metric label and a message with advice.
    fn explain(&self, with: SocketAddr, fault: &Fault) -> (&'static str, String) {
        match fault {
            Fault::Certificate(bad) => {
                let address = with.ip().to_canonical().to_string();
                let what = bad.explain(&self.authorities, self.name.as_deref().unwrap_or(&address));
                let (reason, advice) = match bad {
                    BadCertificate::Untrusted | BadCertificate::WrongIssuerKey => {
                        ("untrusted", "; check that memberlist.tls_ca_path on this node contains the CA that signed it")
                    }
                    BadCertificate::NameMismatch(_) if self.name.is_some() => (
                        "wrong_name",
                        "; check that memberlist.tls_server_name on this node matches a name in the certificate",
                    ),
                    BadCertificate::NameMismatch(_) => (
                        "wrong_name",
                        "; add that address to the certificate, or set memberlist.tls_server_name on every node to a \
                         name that all certificates contain",
                    ),
                    BadCertificate::OutsideValidity(_) => ("expired", ""),
                    BadCertificate::Other(_) => ("bad_certificate", ""),
                };
                (reason, format!("the peer's certificate {what}{advice}"))
            }
            Fault::NoCertificate => (
                "no_certificate",
                format!(
                    "the peer presented no certificate, but every member needs one. Set memberlist.tls_cert_path on \
                     the peer, and {}",
                    Fault::KEY_TYPES
                ),
            ),
            Fault::Refused(AlertDescription::HandshakeFailure) => (
                "nothing_in_common",
                format!(
                    "the peer rejected the TLS handshake; compare memberlist.tls_cipher_suites and tls_min_version on \
                     both nodes, and {}",
                    Fault::KEY_TYPES
                ),
            ),
            Fault::Refused(alert) => (
                "refused",
                format!(
                    "the peer rejected this node's certificate ({alert:?}). On the peer, check that \
                     memberlist.tls_ca_path contains the signing CA, that tls_server_name matches a name in the \
                     certificate, and that the clock is correct"
                ),
            ),
            Fault::NoTls => {
                ("no_tls", "the peer's response is not TLS; compare memberlist.tls_enabled on both nodes".into())
            }
            Fault::Incompatible(error) => (
                "nothing_in_common",
                format!("{error}; compare memberlist.tls_min_version and tls_cipher_suites on both nodes"),
            ),
            Fault::Other(error) => ("other", format!("TLS: {error}")),
        }
    }
}

/// A TLS stream whose errors are counted and explained.
struct MonitoredStream<S> {
    stream: S,
    with: SocketAddr,
    direction: Direction,
    policy: Arc<TlsPolicy>,
}

impl<S: AsyncRead + Unpin> AsyncRead for MonitoredStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(match ready!(Pin::new(&mut self.stream).poll_read(cx, buf)) {
            // The peer closed the connection without a TLS `close_notify`. Accepting that is safe: gossip messages are
            // self-delimiting or carry a digest, so truncation is detected.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
            Err(error) if Fault::of(&error).is_some() => Err(self.policy.failed(self.direction, self.with, error)),
            read => read,
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for MonitoredStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        Refusal::poll_cause(self, cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.stream).poll_flush(cx));
        Refusal::poll_cause(self, cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut = ready!(Pin::new(&mut self.stream).poll_shutdown(cx));
        Refusal::poll_cause(self, cx, shut)
    }
}
