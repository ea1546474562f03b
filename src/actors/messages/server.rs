//! Accepts peers' connections on a message port, and dispatches their requests.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use annulus_core::sharding::frame::{Frame, MAX_TRACE_CONTEXT, Request, Verb};
use futures_util::StreamExt as _;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::access::Access;
use super::connection::{Connection, HANDSHAKE_TIMEOUT, MAX_TLS_AGE, unexpected_frame};
use super::outbox::Outbox;
use super::sockets::Listener;
use super::{Fault, Limits, Tasks};
use crate::actors::slice::when_woken;
use crate::transport::Stream;

const MAX_CONNECTIONS: usize = 4096;

/// How long a closing connection waits for the peer to read the last frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval at which an expired connection checks whether its last requests have been handled.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);

/// The receivers behind a port.
pub(crate) trait Service: Send + Sync + 'static {
    /// Fails unless this is the process that a peer's greeting names.
    fn identify(&self, wanted: u64) -> Result<(), Fault>;

    /// Returns the limits on the size of a request, and on the unsent responses of each connection.
    fn limits(&self) -> Limits;

    /// Queues a request, or responds to it. The server sends an error as the response.
    fn dispatch(&self, request: &Request<'_>, trace_context: &[u8], outbox: &Arc<Outbox>) -> Result<(), Fault>;
}

pub(crate) struct Server<S> {
    pub(crate) service: S,
    pub(crate) access: Access,
    pub(crate) tasks: Tasks,
}

impl<S: Service> Server<S> {
    /// Serves the port until `end` completes, and then closes its connections.
    pub(crate) async fn run(self, listener: Listener, end: impl Future<Output = ()>) {
        let server = Arc::new(self);
        let connections = TaskTracker::new();
        let closing = CancellationToken::new();
        let accept = async {
            let mut incoming = listener.incoming;
            while let Some((stream, from)) = incoming.next().await {
                if connections.len() < MAX_CONNECTIONS {
                    let outbox = Outbox::new(server.service.limits().max_bytes);
                    let session = Session { server: server.clone(), outbox, closing: closing.clone() };
                    server.tasks.spawn(connections.track_future(async move {
                        if let Err(error) = session.run(stream, from).await {
                            tracing::debug!(%from, %error, "a message connection ended");
                        }
                    }));
                }
            }
        };
        tokio::select! {
            biased;
            () = end => {}
            () = accept => {}
        }
        closing.cancel();
        connections.close();
        connections.wait().await;
    }
}

/// The server's side of one connection.
struct Session<S> {
    server: Arc<Server<S>>,
    outbox: Arc<Outbox>,
    closing: CancellationToken,
}

impl<S: Service> Session<S> {
    async fn run(self, stream: Box<dyn Stream>, from: SocketAddr) -> io::Result<()> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let handshake =
            self.server.access.accept(stream, from, deadline, |wanted| self.server.service.identify(wanted));
        let mut connection = timeout_at(deadline, handshake).await??;
        tokio::select! {
            biased;
            () = when_woken(self.closing.cancelled()) => {}
            served = self.serve(&mut connection) => served?,
        }
        timeout(CLOSE_TIMEOUT, self.close(connection)).await?
    }

    /// Serves requests until the connection fails, its key is removed, or the peer's certificate must be verified again.
    async fn serve(&self, connection: &mut Connection) -> io::Result<()> {
        let access = &self.server.access;
        let key_removed = access.key_removed(connection.key());
        let mut trace_context = Vec::new();
        tokio::select! {
            biased;
            () = when_woken(key_removed) => {}
            () = when_woken(sleep(MAX_TLS_AGE)), if access.sockets.uses_tls() => {}
            failed = poll_fn(|cx| self.poll(connection, &mut trace_context, cx)) => return failed,
        }
        poll_fn(|cx| self.poll_expired(connection, cx)).await?;
        let _ = timeout(CLOSE_TIMEOUT, self.await_responses()).await;
        Ok(())
    }

    fn poll(
        &self,
        connection: &mut Connection,
        trace_context: &mut Vec<u8>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        connection.has_ticked(cx)?;
        // Each further response wakes the task, as does the socket when it has room again.
        let _ = connection.poll_write(cx, |cx, into| self.outbox.take(cx, into))?;
        let max_message = self.server.service.limits().max_message;
        while !self.outbox.is_full() {
            match connection.next_frame(max_message)? {
                Some(Frame::Request(Request { verb: Verb::TRACE_CONTEXT, payload, .. })) => {
                    if payload.len() <= MAX_TRACE_CONTEXT {
                        payload.clone_into(trace_context);
                    }
                }
                Some(Frame::Request(Request { verb: Verb::PING, id, .. })) => self.outbox.respond(id, Ok(&[])),
                Some(Frame::Request(request)) => {
                    if let Err(fault) = self.server.service.dispatch(&request, trace_context, &self.outbox) {
                        self.outbox.respond(request.id, Err(&fault));
                    }
                    trace_context.clear();
                }
                Some(_) => return Poll::Ready(Err(unexpected_frame())),
                None => ready!(connection.poll_read(cx))?,
            }
        }
        Poll::Pending
    }

    /// Keeps an expired connection open for the responses to earlier requests. Returns when there are no more, or when
    /// the peer sends another request, which is not handled.
    fn poll_expired(&self, connection: &mut Connection, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        connection.has_ticked(cx)?;
        let _ = connection.poll_write(cx, |cx, into| self.outbox.take(cx, into))?;
        let max_message = self.server.service.limits().max_message;
        while !self.outbox.has_all_responses() && !self.outbox.is_full() {
            match connection.next_frame(max_message)? {
                Some(Frame::Request(Request { verb: Verb::PING, id, .. })) => self.outbox.respond(id, Ok(&[])),
                Some(_) => return Poll::Ready(Ok(())),
                None => ready!(connection.poll_read(cx))?,
            }
        }
        if self.outbox.has_all_responses() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    async fn await_responses(&self) {
        while !self.outbox.has_all_responses() {
            sleep(DRAIN_INTERVAL).await;
        }
    }

    /// Sends the last responses, and lets the peer repeat its other requests elsewhere.
    async fn close(&self, mut connection: Connection) -> io::Result<()> {
        let is_complete = self.outbox.has_all_responses();
        poll_fn(|cx| connection.poll_write(cx, |cx, into| self.outbox.take(cx, into))).await?;
        if is_complete {
            connection.send(Frame::Close).await?;
            let max_message = self.server.service.limits().max_message;
            // Closing a socket with unread input resets it, which can destroy the frames that were just sent.
            while connection.receive(max_message, |_| ()).await.is_ok() {}
        }
        Ok(())
    }
}
