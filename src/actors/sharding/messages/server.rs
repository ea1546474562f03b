//! Accepts peers' connections on a table's message port, and dispatches their requests.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use annulus_core::sharding::Input;
use annulus_core::sharding::frame::{Frame, MAX_MESSAGE, MAX_TRACE_CONTEXT, Request, Verb};
use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connection::{Connection, HANDSHAKE_TIMEOUT, unexpected_frame};
use super::outbox::{Outbox, response};
use super::sockets::Listener;
use super::{Exchange, Fault, Kind, departure};
use crate::actors::sharding::slice::when_woken;
use crate::actors::sharding::table::Table;
use crate::transport::Stream;

const MAX_CONNECTIONS: usize = 4096;

/// How long a closing connection waits for the peer to read the last frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves the port until the node has left the table and its shards' states are collected, or until the table ends.
pub(super) async fn run(table: Arc<Table>, exchange: Arc<Exchange>, listener: Listener, incarnation: u64) {
    let connections = TaskTracker::new();
    let closing = CancellationToken::new();
    let accept = async {
        let mut incoming = listener.incoming;
        while let Some((stream, from)) = incoming.next().await {
            if connections.len() < MAX_CONNECTIONS {
                let outbox = Outbox::new(exchange.settings.max_bytes);
                let session = Session {
                    table: table.clone(),
                    exchange: exchange.clone(),
                    outbox,
                    incarnation,
                    closing: closing.clone(),
                };
                exchange.spawn(connections.track_future(async move {
                    if let Err(error) = session.run(stream, from).await {
                        tracing::debug!(%from, %error, "a message connection ended");
                    }
                }));
            }
        }
    };
    tokio::select! {
        biased;
        () = table.ended.cancelled() => {}
        () = departure::run(&table, &exchange) => {}
        () = accept => {}
    }
    closing.cancel();
    connections.close();
    connections.wait().await;
}

/// The server's side of one connection.
struct Session {
    table: Arc<Table>,
    exchange: Arc<Exchange>,
    outbox: Arc<Outbox>,
    incarnation: u64,
    closing: CancellationToken,
}

impl Session {
    async fn run(self, stream: Box<dyn Stream>, from: SocketAddr) -> io::Result<()> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let handshake = async {
            let mut connection = Connection::new(self.exchange.sockets.accept(stream, from, deadline).await?);
            let verdict = connection.receive(0, |frame| self.check(frame)).await?;
            connection.send(response(0, verdict.as_ref().map(|()| b"".as_slice()))).await?;
            verdict.map(|()| connection).map_err(|fault| io::Error::other(fault.text.into_owned()))
        };
        let mut connection = timeout_at(deadline, handshake).await??;
        let mut trace_context = Vec::new();
        tokio::select! {
            biased;
            () = when_woken(self.closing.cancelled()) => {}
            failed = poll_fn(|cx| self.poll(&mut connection, &mut trace_context, cx)) => return failed,
        }
        timeout(CLOSE_TIMEOUT, self.close(connection)).await?
    }

    fn check(&self, hello: Frame<'_>) -> Result<(), Fault> {
        match hello {
            Frame::Hello(_, label) if !self.exchange.sockets.accepts(label) => {
                Err(Fault::fixed(Kind::Refused, "the cluster labels differ; compare memberlist.cluster_label"))
            }
            Frame::Hello(incarnation, _) if incarnation == self.incarnation => Ok(()),
            _ => Err(Fault::fixed(Kind::Unavailable, "the port belongs to another process or table")),
        }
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
        while !self.outbox.is_full() {
            match connection.next_frame(MAX_MESSAGE)? {
                Some(Frame::Request(Request { verb: Verb::TRACE_CONTEXT, payload, .. })) => {
                    if payload.len() <= MAX_TRACE_CONTEXT {
                        payload.clone_into(trace_context);
                    }
                }
                Some(Frame::Request(request)) => {
                    if let Err(fault) = self.dispatch(&request, trace_context) {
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

    fn dispatch(&self, request: &Request<'_>, trace_context: &[u8]) -> Result<(), Fault> {
        let Exchange { settings, mailboxes, .. } = &*self.exchange;
        let mut state = None;
        match request.verb {
            Verb::ASK | Verb::TELL => {
                let mailbox =
                    mailboxes.get(request.shard as usize).filter(|one| one.is_open()).ok_or(Fault::IN_TRANSIT)?;
                let unknown = Fault::fixed(Kind::UnknownMessage, "no handler is registered for this name");
                let span = |name| self.table.remote_span(request.shard, request.verb, name, trace_context);
                settings.handlers.by_name(request.name).ok_or(unknown)?.receive(
                    request,
                    mailbox,
                    &self.outbox,
                    &span,
                )?;
            }
            Verb::PING => {}
            _ => state = Some(self.serve_state(request)?),
        }
        if request.verb != Verb::ASK {
            self.outbox.respond(request.id, Ok(state.as_deref().unwrap_or_default()));
        }
        Ok(())
    }

    fn serve_state(&self, request: &Request<'_>) -> Result<Bytes, Fault> {
        let now = self.table.clock.now();
        let reply = self.table.machine.lock().serve_state(now, request.verb, request.shard, request.payload);
        if matches!(request.verb, Verb::CONFIRM_STATE | Verb::CONFIRM_LOAN | Verb::DISCARD_STATE | Verb::REPORT_STATE) {
            self.table.send(Input::StatesChanged);
        }
        reply.map_err(|reason| Fault::new(Kind::Unsupported, reason))
    }

    /// Sends the last responses, and lets the peer repeat its other requests elsewhere.
    async fn close(&self, mut connection: Connection) -> io::Result<()> {
        let is_complete = self.outbox.has_all_responses();
        poll_fn(|cx| connection.poll_write(cx, |cx, into| self.outbox.take(cx, into))).await?;
        if is_complete {
            connection.send(Frame::Close).await?;
            // Closing a socket with unread input resets it, which can destroy the frames that were just sent.
            while connection.receive(MAX_MESSAGE, |_| ()).await.is_ok() {}
        }
        Ok(())
    }
}
