//! Connection handling for the built-in server: connection limits and timeouts.
//!
//! A silent or slow client holds a connection and its buffers. A client must therefore send its request head within
//! 20 s, and is disconnected if it reads nothing of a response for 30 s. There are 512 connection slots, and clients
//! never queue for one (see [`slots`](super::slots)). Event streams stay open as long as the client keeps reading.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ::http::Request;
use bytes::Bytes;
use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::slots::{RequestGuard, SlotGuard, Slots};
use super::tls::{Io, ServerTls};
use crate::http::response::{Body, Response};
use crate::task;

/// Maximum concurrent connections: twice the limit on event streams.
const MAX_CONNECTIONS: usize = 512;

/// Extra connections reserved for the probe routes (`/live`, `/ready` and `/metrics`) when all others are busy.
const PROBE_CONNECTIONS: usize = 64;

/// Timeout for receiving a request head. It also limits the idle time between requests.
const HEAD_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a write may be blocked by a client that does not read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Backoff after an accept error that is not caused by the client, such as running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// The shorter backoff after an accept error, used if the server was able to close an idle connection.
const SHORT_ACCEPT_BACKOFF: Duration = Duration::from_millis(10);

/// The server's connection limits and timeouts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerLimits {
    pub(crate) connections: usize,
    pub(crate) for_probes: usize,
    pub(crate) head: Duration,
    pub(crate) stalled: Duration,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self { connections: MAX_CONNECTIONS, for_probes: PROBE_CONNECTIONS, head: HEAD_TIMEOUT, stalled: WRITE_TIMEOUT }
    }
}

/// The client of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    /// Whether the connection uses a slot reserved for probes.
    pub(crate) reserved: bool,
}

/// Serves connections until `closing` is cancelled, then waits for requests in progress. Calls `crowded` when a
/// connection arrives and no slot is free.
pub(crate) async fn serve<F, Answer>(
    listener: TcpListener,
    security: ServerTls,
    patience: ServerLimits,
    closing: CancellationToken,
    crowded: impl Fn(),
    answer: F,
) where
    F: Fn(Peer, Request<Incoming>) -> Answer + Clone + Send + Sync + 'static,
    Answer: Future<Output = Response> + Send + 'static,
{
    let slots = Slots::new(patience.connections, patience.for_probes);
    let open = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = closing.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_client_error(&error) => continue,
            Err(error) => {
                tracing::warn!(%error, "failed to accept an HTTP connection");
                // Closing an idle connection may free the exhausted resource.
                tokio::time::sleep(if slots.close_one() { SHORT_ACCEPT_BACKOFF } else { ACCEPT_BACKOFF }).await;
                continue;
            }
        };
        let (taken, none_free) = slots.take();
        if none_free {
            crowded();
        }
        let closing = closing.clone();
        let answer = answer.clone();
        let security = security.clone();
        task::spawn(open.track_future(async move {
            let evicted = taken.slot().evicted.clone();
            // Events are small and infrequent, so send each one immediately.
            let _ = stream.set_nodelay(true);
            let talk = async {
                match tokio::time::timeout(patience.head, security.secure(stream)).await {
                    Ok(Ok(stream)) => serve_connection(stream, peer, Arc::new(taken), patience, closing, answer).await,
                    Ok(Err(error)) => tracing::debug!(%peer, %error, "TLS handshake with an HTTP client failed"),
                    Err(_) => tracing::debug!(%peer, "TLS handshake with an HTTP client timed out"),
                }
            };
            tokio::select! {
                biased;
                () = talk => {}
                () = evicted.cancelled() => tracing::debug!(%peer, "closed an HTTP connection to make room for another"),
            }
        }));
    }
    // Refuse new connections and release the port.
    drop(listener);
    open.close();
    open.wait().await;
}

/// Serves the requests of one connection.
async fn serve_connection<F, Answer>(
    stream: Box<dyn Io>,
    peer: SocketAddr,
    taken: Arc<SlotGuard>,
    patience: ServerLimits,
    closing: CancellationToken,
    answer: F,
) where
    F: Fn(Peer, Request<Incoming>) -> Answer,
    Answer: Future<Output = Response>,
{
    let client = Peer { address: peer, reserved: taken.slot().reserved };
    let busy = taken.clone();
    let service = service_fn(move |request| {
        let in_flight = busy.in_flight();
        answer(client, request)
            .map(|response| Ok::<_, Infallible>(response.map(|body| TrackedBody { body, _in_flight: in_flight })))
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(patience.head);
    let stream = TokioIo::new(WriteTimeout::new(stream, patience.stalled, taken));
    let mut connection = std::pin::pin!(builder.serve_connection(stream, service));
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%peer, %error, "an HTTP connection ended with an error");
    }
}

/// A response body that marks its connection as busy until it is dropped.
struct TrackedBody {
    body: Body,
    _in_flight: RequestGuard,
}

impl hyper::body::Body for TrackedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<hyper::body::Frame<Bytes>, Infallible>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> hyper::body::SizeHint {
        self.body.size_hint()
    }
}

fn is_client_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

/// A stream whose writes time out if the peer stops reading.
struct WriteTimeout {
    stream: Box<dyn Io>,
    patience: Duration,
    /// Timer that runs while a write is blocked.
    waiting: Option<Pin<Box<Sleep>>>,
    taken: Arc<SlotGuard>,
}

impl WriteTimeout {
    fn new(stream: Box<dyn Io>, patience: Duration, taken: Arc<SlotGuard>) -> Self {
        Self { stream, patience, waiting: None, taken }
    }

    fn limit<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            if self.waiting.take().is_some() {
                self.taken.writing(false);
            }
            return polled;
        }
        if self.waiting.is_none() {
            self.taken.writing(true);
        }
        let patience = self.patience;
        let waiting = self.waiting.get_or_insert_with(|| Box::pin(tokio::time::sleep(patience)));
        waiting.as_mut().poll(cx).map(|()| Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")))
    }
}

impl AsyncRead for WriteTimeout {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for WriteTimeout {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.limit(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.limit(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.limit(cx, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.limit(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use futures_util::stream;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;
    use crate::http::response;

    /// A generous timeout that exists only to fail a test that hangs.
    const TEST_TIMEOUT: Duration = Duration::from_secs(30);

    struct TestServer {
        addr: SocketAddr,
        closing: CancellationToken,
        task: tokio::task::JoinHandle<()>,
    }

    /// Serves an endless body at `/endless`, an event every 10 ms at `/events`, and a short body elsewhere.
    async fn served(patience: ServerLimits) -> TestServer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let closing = CancellationToken::new();
        let answer = |client: Peer, request: Request<Incoming>| async move {
            let events = |event: &'static [u8], pause| {
                let events = stream::unfold((), move |()| async move {
                    tokio::time::sleep(pause).await;
                    Some((Bytes::from_static(event), ()))
                });
                response::stream("text/plain", events)
            };
            match request.uri().path() {
                "/endless" => events(&[b'x'; 65_536], Duration::ZERO),
                "/events" => events(b"event\n", Duration::from_millis(10)),
                _ if client.reserved => response::text("hello, from a reserved place"),
                _ => response::text("hello"),
            }
        };
        let task = tokio::spawn(serve(listener, ServerTls::default(), patience, closing.clone(), || {}, answer));
        TestServer { addr, closing, task }
    }

    async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
        tokio::time::timeout(TEST_TIMEOUT, work).await.expect("the operation timed out")
    }

    async fn send_request(served: &TestServer, head: &str) -> TcpStream {
        let mut stream = TcpStream::connect(served.addr).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        stream
    }

    async fn read_to_end(stream: &mut TcpStream) -> String {
        let mut text = Vec::new();
        // A reset also ends the stream.
        let _ = with_timeout(stream.read_to_end(&mut text)).await;
        String::from_utf8_lossy(&text).into_owned()
    }

    const SHORT: ServerLimits = ServerLimits {
        connections: 2,
        for_probes: 1,
        head: Duration::from_millis(100),
        stalled: Duration::from_millis(100),
    };

    #[tokio::test]
    async fn client_with_incomplete_headers_is_disconnected() {
        let served = served(SHORT).await;
        let mut slow =
            [send_request(&served, "GET / HTTP/1.1\r\nhost: a\r\nx-").await, send_request(&served, "").await];
        for stream in &mut slow {
            assert!(!read_to_end(stream).await.contains("hello"));
        }
        served.closing.cancel();
        with_timeout(served.task).await.unwrap();
    }

    #[tokio::test]
    async fn client_that_never_reads_is_disconnected() {
        let served = served(SHORT).await;
        let mut deaf = send_request(&served, "GET /endless HTTP/1.1\r\nhost: a\r\n\r\n").await;
        // Read nothing until the server has timed out and stopped. The endless response then ends after the buffered
        // data.
        served.closing.cancel();
        with_timeout(served.task).await.unwrap();
        read_to_end(&mut deaf).await;
    }

    #[tokio::test]
    async fn new_connections_are_served_at_the_connection_limit() {
        const LONG: ServerLimits =
            ServerLimits { head: Duration::from_secs(3600), stalled: Duration::from_secs(3600), ..SHORT };
        let served = served(LONG).await;
        let hello = async || {
            let mut stream = send_request(&served, "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await;
            read_to_end(&mut stream).await
        };
        // Connections without a complete request are evicted.
        let mut idle = Vec::new();
        for _ in 0..20 {
            idle.push(send_request(&served, "GET / HTTP/1.1\r\nx-").await);
            assert!(hello().await.ends_with("hello"));
        }
        // Busy connections are not evicted, so the next client gets a reserved slot.
        let mut readers = [send_request(&served, EVENTS).await, send_request(&served, EVENTS).await];
        for reader in &mut readers {
            assert!(with_timeout(reader.read(&mut [0; 64])).await.unwrap() > 0);
        }
        for _ in 0..20 {
            idle.push(send_request(&served, "GET / HTTP/1.1\r\nx-").await);
            assert!(hello().await.ends_with("hello, from a reserved place"));
        }
        for reader in &mut readers {
            assert!(with_timeout(reader.read(&mut [0; 64])).await.unwrap() > 0, "the stream is still served");
        }
        served.task.abort();
    }

    const EVENTS: &str = "GET /events HTTP/1.1\r\nhost: a\r\n\r\n";

    #[tokio::test]
    async fn event_stream_outlives_the_connection_timeouts() {
        let served =
            served(ServerLimits { head: Duration::from_millis(50), stalled: Duration::from_millis(50), ..SHORT }).await;
        let mut reader = send_request(&served, "GET /events HTTP/1.1\r\nhost: a\r\n\r\n").await;
        let mut text = String::new();
        let mut buffer = [0; 1024];
        // Sending forty events takes far longer than any of the server's timeouts, yet the stream must stay open.
        while text.matches("event").count() < 40 {
            let length = with_timeout(reader.read(&mut buffer)).await.unwrap();
            assert!(length > 0, "closed after {text}");
            text.push_str(&String::from_utf8_lossy(&buffer[..length]));
        }
        served.closing.cancel();
        assert!(!served.task.is_finished(), "the stream is still being served");
        served.task.abort();
    }
}
