//! Connections of the agent's server: how many there may be, and how slow they may be.
//!
//! A client that says nothing, says it one byte at a time, or does not read its answer costs a connection and its
//! buffers. So each must send its head in 20 s, is closed when it takes nothing of an answer for 30 s, and there are
//! 512 places. Nobody waits for one: see [`places`](super::places). Streams of events stay open as long as their reader
//! keeps reading.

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

use super::places::{Answering, Places, Taken};
use super::response::{Body, Response};
use super::security::{Io, Security};
use crate::task;

/// Connections at a time: twice as many as streams of events are allowed.
const MAX_CONNECTIONS: usize = 512;

/// Connections besides, when all of those are in use, for probes.
const FOR_PROBES: usize = 64;

/// How long a client may take to send the head of a request, from when the connection is free for it: also how long a
/// connection may stay open between two requests.
const HEAD: Duration = Duration::from_secs(20);

/// How long a client may take nothing of an answer that waits for it.
const STALLED: Duration = Duration::from_secs(30);

/// Pause after a failed accept that is not of one client's making, such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// The same when a connection could be closed for it.
const SHORT_PAUSE: Duration = Duration::from_millis(10);

/// What the server allows its clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    pub(super) connections: usize,
    pub(super) for_probes: usize,
    pub(super) head: Duration,
    pub(super) stalled: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self { connections: MAX_CONNECTIONS, for_probes: FOR_PROBES, head: HEAD, stalled: STALLED }
    }
}

/// Whose request it is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    /// Its connection is one of those that are kept for probes.
    pub(super) reserved: bool,
}

/// Accepts connections and answers their requests until `closing`, then waits for those that are being answered.
/// `crowded` is called when there is no free place.
pub(super) async fn serve<F, Answer>(
    listener: TcpListener,
    security: Security,
    patience: Patience,
    closing: CancellationToken,
    crowded: impl Fn(),
    answer: F,
) where
    F: Fn(Peer, Request<Incoming>) -> Answer + Clone + Send + Sync + 'static,
    Answer: Future<Output = Response> + Send + 'static,
{
    let places = Places::new(patience.connections, patience.for_probes);
    let open = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = closing.cancelled() => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_of_the_client(&error) => continue,
            Err(error) => {
                tracing::warn!(%error, "no connection could be accepted");
                // What is lacking may be what an idle connection holds.
                tokio::time::sleep(if places.close_one() { SHORT_PAUSE } else { ACCEPT_PAUSE }).await;
                continue;
            }
        };
        let (taken, none_free) = places.take();
        if none_free {
            crowded();
        }
        let (closing, answer, security) = (closing.clone(), answer.clone(), security.clone());
        task::spawn(open.track_future(async move {
            let lost = taken.place().lost.clone();
            // Events are small and rare: each should go out when it happens.
            let _ = stream.set_nodelay(true);
            let talk = async {
                match tokio::time::timeout(patience.head, security.secure(stream)).await {
                    Ok(Ok(stream)) => converse(stream, peer, Arc::new(taken), patience, closing, answer).await,
                    Ok(Err(error)) => tracing::debug!(%peer, %error, "no TLS with an HTTP client"),
                    Err(_) => tracing::debug!(%peer, "an HTTP client began no TLS"),
                }
            };
            tokio::select! {
                () = talk => {}
                () = lost.cancelled() => tracing::debug!(%peer, "an HTTP connection gave up its place to another"),
            }
        }));
    }
    // Who comes now is refused, and another may have the port.
    drop(listener);
    open.close();
    open.wait().await;
}

/// Answers the requests of one connection.
async fn converse<F, Answer>(
    stream: Box<dyn Io>,
    peer: SocketAddr,
    taken: Arc<Taken>,
    patience: Patience,
    closing: CancellationToken,
    answer: F,
) where
    F: Fn(Peer, Request<Incoming>) -> Answer,
    Answer: Future<Output = Response>,
{
    let client = Peer { address: peer, reserved: taken.place().reserved };
    let busy = taken.clone();
    let service = service_fn(move |request| {
        let answering = busy.answering();
        answer(client, request)
            .map(|response| Ok::<_, Infallible>(response.map(|body| Answered { body, _answering: answering })))
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(patience.head);
    let stream = TokioIo::new(Impatient::new(stream, patience.stalled, taken));
    let mut connection = std::pin::pin!(builder.serve_connection(stream, service));
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%peer, %error, "an HTTP connection was given up");
    }
}

/// The body of an answer; while it is there, its connection is not idle.
struct Answered {
    body: Body,
    _answering: Answering,
}

impl hyper::body::Body for Answered {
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

fn is_of_the_client(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

/// A stream whose writes fail when the other side takes nothing for a while.
struct Impatient {
    stream: Box<dyn Io>,
    patience: Duration,
    /// Runs while a write waits.
    waiting: Option<Pin<Box<Sleep>>>,
    taken: Arc<Taken>,
}

impl Impatient {
    fn new(stream: Box<dyn Io>, patience: Duration, taken: Arc<Taken>) -> Self {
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
        waiting.as_mut().poll(cx).map(|()| Err(io::Error::new(io::ErrorKind::TimedOut, "the client reads no more")))
    }
}

impl AsyncRead for Impatient {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Impatient {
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

    /// Fails a test that hangs; nothing is asserted about less.
    const IN_TIME: Duration = Duration::from_secs(30);

    struct Served {
        addr: SocketAddr,
        closing: CancellationToken,
        task: tokio::task::JoinHandle<()>,
    }

    /// Answers `/endless` without end, `/events` with an event each 10 ms, and all else at once.
    async fn served(patience: Patience) -> Served {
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
        let task = tokio::spawn(serve(listener, Security::default(), patience, closing.clone(), || {}, answer));
        Served { addr, closing, task }
    }

    async fn soon<T>(work: impl Future<Output = T>) -> T {
        tokio::time::timeout(IN_TIME, work).await.expect("this should have happened long ago")
    }

    async fn ask(served: &Served, head: &str) -> TcpStream {
        let mut stream = TcpStream::connect(served.addr).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        stream
    }

    async fn rest(stream: &mut TcpStream) -> String {
        let mut text = Vec::new();
        // A reset is an end as well.
        let _ = soon(stream.read_to_end(&mut text)).await;
        String::from_utf8_lossy(&text).into_owned()
    }

    const SHORT: Patience = Patience {
        connections: 2,
        for_probes: 1,
        head: Duration::from_millis(100),
        stalled: Duration::from_millis(100),
    };

    #[tokio::test]
    async fn a_client_that_does_not_finish_its_head_is_hung_up_on() {
        let served = served(SHORT).await;
        let mut slow = [ask(&served, "GET / HTTP/1.1\r\nhost: a\r\nx-").await, ask(&served, "").await];
        for stream in &mut slow {
            assert!(!rest(stream).await.contains("hello"));
        }
        served.closing.cancel();
        soon(served.task).await.unwrap();
    }

    #[tokio::test]
    async fn a_client_that_reads_nothing_is_hung_up_on() {
        let served = served(SHORT).await;
        let mut deaf = ask(&served, "GET /endless HTTP/1.1\r\nhost: a\r\n\r\n").await;
        // Nothing is read until the server has given up and ends: what was under way arrives, and then it is over,
        // although the answer had no end.
        served.closing.cancel();
        soon(served.task).await.unwrap();
        rest(&mut deaf).await;
    }

    #[tokio::test]
    async fn nobody_waits_for_a_place() {
        const PATIENT: Patience =
            Patience { head: Duration::from_secs(3600), stalled: Duration::from_secs(3600), ..SHORT };
        let served = served(PATIENT).await;
        let hello = async || {
            let mut stream = ask(&served, "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await;
            rest(&mut stream).await
        };
        // Those that ask nothing, or not all of it, give up their places.
        let mut idle = Vec::new();
        for _ in 0..20 {
            idle.push(ask(&served, "GET / HTTP/1.1\r\nx-").await);
            assert!(hello().await.ends_with("hello"));
        }
        // Those that are being answered do not; then there is another one.
        let mut readers = [ask(&served, EVENTS).await, ask(&served, EVENTS).await];
        for reader in &mut readers {
            assert!(soon(reader.read(&mut [0; 64])).await.unwrap() > 0);
        }
        for _ in 0..20 {
            idle.push(ask(&served, "GET / HTTP/1.1\r\nx-").await);
            assert!(hello().await.ends_with("hello, from a reserved place"));
        }
        for reader in &mut readers {
            assert!(soon(reader.read(&mut [0; 64])).await.unwrap() > 0, "still answered");
        }
        served.task.abort();
    }

    const EVENTS: &str = "GET /events HTTP/1.1\r\nhost: a\r\n\r\n";

    #[tokio::test]
    async fn a_stream_of_events_outlives_every_patience_and_ends_with_the_server() {
        let served =
            served(Patience { head: Duration::from_millis(50), stalled: Duration::from_millis(50), ..SHORT }).await;
        let mut reader = ask(&served, "GET /events HTTP/1.1\r\nhost: a\r\n\r\n").await;
        let mut text = String::new();
        let mut buffer = [0; 1024];
        // Forty events take far longer than each of the limits.
        while text.matches("event").count() < 40 {
            let length = soon(reader.read(&mut buffer)).await.unwrap();
            assert!(length > 0, "closed after {text}");
            text.push_str(&String::from_utf8_lossy(&buffer[..length]));
        }
        served.closing.cancel();
        assert!(!served.task.is_finished(), "it is still being answered");
        served.task.abort();
    }
}
