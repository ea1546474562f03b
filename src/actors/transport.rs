//! The transport actor: moves bytes between the sockets and the membership actor.
//!
//! Inbound packets pass in batches through a bounded queue that drops the oldest, never through a mailbox, so a flood
//! cannot starve timers. Outbound packets bypass this actor: sending never blocks, so the membership actor sends them
//! itself, which halves the wake-ups of an idle node. Each accepted stream is served by its own task with a deadline.

pub(crate) mod framing;
mod mismatch;
mod one_way;
pub(crate) mod streams;
pub(crate) mod tls;
pub(crate) mod transfer;
mod watches;

use std::io;
use std::net::SocketAddr;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Recipient, ResponseFuture, Supervised,
    WrapFuture,
};
use annulus_core::kv::gossip::transfer::is_transfer;
use annulus_core::swim::{ContactError, ContactErrorKind};
use annulus_core::wire::compact::is_watch;
use annulus_core::wire::grafana::Connection;
use annulus_core::wire::stream::MAX_STREAM;
use annulus_core::wire::{ProcessTag, StreamMessage, StreamSide, WireError, encode_reply};
use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::one_way::{OneWayQueues, RECEIPT};
use self::streams::{Received, StreamCounts};
use self::watches::AcceptedWatches;
use super::membership::keys::WireOptions;
use super::membership::rejected_peers::RejectedPeers;
use super::protocol::{OpenStream, StreamRequest, TransferRequest, drillable};
use crate::actors::membership::members::Members;
use crate::config::TransportKind;
use crate::env::Env;
use crate::task;
use crate::transport::io::{ReadError, ReadLimits};
use crate::transport::{ByteBudget, PacketQueue, Transport};

/// Maximum packets read from the socket at a time.
const MAX_BATCH: usize = 64;

/// Once this many streams are active (half the transport's limit), each further accept is delayed by
/// `BUSY_ACCEPT_DELAY`. Otherwise, when hundreds of nodes join at once, most would be accepted and then rejected for
/// exceeding the limit before the first is served. The delay is short so that idle connections cannot lock others out.
const BUSY_STREAMS: u64 = 64;
const BUSY_ACCEPT_DELAY: Duration = Duration::from_millis(1);

/// State that survives restarts of the actor, so that a restart does not rebind the sockets.
pub(crate) struct TransportShared {
    pub(crate) env: Env,
    pub(crate) transport: Arc<dyn Transport>,
    /// The address at which the members reach this node.
    pub(crate) advertised: SocketAddr,
    pub(crate) members: Arc<ArcSwap<Members>>,
    /// The configured transport, used to detect peers with the other transport. `None` with TLS, because the handshake
    /// fails before such a mismatch can be detected.
    pub(crate) plaintext: Option<TransportKind>,
    /// This process's tag. Streams with another one are dropped.
    pub(crate) tag: Option<ProcessTag>,
    pub(crate) queue: Arc<PacketQueue>,
    pub(crate) wire: Arc<WireOptions>,
    /// Timeout for an exchange on an accepted stream.
    pub(crate) stream_timeout: Duration,
    /// Handles requests on inbound streams.
    pub(crate) requests: Recipient<StreamRequest>,
    /// Handles the requests of value transfers.
    pub(crate) transfers: Recipient<TransferRequest>,
    /// The memory budget shared by all streams.
    pub(crate) budget: ByteBudget,
    pub(crate) streams: Arc<StreamCounts>,
    pub(crate) rejected_peers: Arc<RejectedPeers>,
    /// Cancelled when this node starts to leave the cluster.
    pub(crate) leaving: CancellationToken,
}

impl TransportShared {
    /// Returns whether one-way streams get a [`RECEIPT`]. With `transport: tcp`, every peer accepts a high rate.
    fn uses_receipts(&self) -> bool {
        self.plaintext == Some(TransportKind::Udp)
    }
}

pub(crate) struct TransportActor {
    one_way: OneWayQueues,
    shared: Arc<TransportShared>,
}

impl TransportActor {
    pub(crate) fn new(shared: Arc<TransportShared>) -> Self {
        Self { one_way: OneWayQueues::default(), shared }
    }

    /// Runs an I/O loop as a separate task. Inside the actor it would be costly, because an actor polls all its futures
    /// on every wake-up, and every packet causes one. The task is aborted when the actor stops.
    ///
    /// If the loop panics or fails, the actor restarts; otherwise the node would appear to run but receive nothing.
    /// There is no restart if the transport was closed for shutdown.
    fn spawn_io_loop(&self, work: impl Future<Output = io::Error> + 'static, ctx: &mut Context<Self>) {
        let task = AbortOnDropHandle::new(task::spawn_local(work));
        ctx.spawn(task.into_actor(self).map(|ended, _, ctx| match ended.map_err(JoinError::try_into_panic) {
            Err(Ok(panic)) => resume_unwind(panic),
            Ok(error) if error.kind() != io::ErrorKind::NotConnected => {
                tracing::error!(%error, "the transport failed; restarting its actor");
                ctx.stop();
            }
            Ok(_) | Err(Err(_)) => {}
        }));
    }
}

impl Actor for TransportActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.spawn_io_loop(receive(self.shared.clone()), ctx);
        self.spawn_io_loop(accept(self.shared.clone()), ctx);
    }
}

impl Supervised for TransportActor {
    // The sockets and the queue survive the restart; `started` resumes reading.
    fn restarting(&mut self, _: &mut Self::Context) {}
}

drillable!(TransportActor);

impl Handler<OpenStream> for TransportActor {
    type Result = ResponseFuture<Result<Option<StreamMessage>, ContactError>>;

    fn handle(&mut self, exchange: OpenStream, _: &mut Self::Context) -> Self::Result {
        let shared = self.shared.clone();
        if exchange.expect_reply {
            return Box::pin(async move { request(&shared, &exchange).await });
        }
        let queue = self.one_way.of(exchange.to);
        Box::pin(async move {
            queue.in_turn(&exchange.bytes, &shared.wire.options(), send(&shared, &exchange)).await?;
            Ok(None)
        })
    }
}

/// Sends a request on a new stream, and returns the response.
async fn request(shared: &TransportShared, exchange: &OpenStream) -> Result<Option<StreamMessage>, ContactError> {
    let deadline = tokio::time::Instant::now() + exchange.timeout;
    let io = async {
        let mut stream = shared.transport.connect(exchange.to, deadline).await?;
        streams::write(&mut stream, &exchange.bytes).await?;
        // On an outbound stream, allow the whole exchange timeout for the first byte of the response.
        let limits = ReadLimits { first_byte: exchange.timeout, ..ReadLimits::new(deadline, MAX_STREAM) };
        let mut permit = shared.budget.permit();
        let options = shared.wire.options();
        streams::read(&mut stream, &options, StreamSide::Dialed, &limits, &mut permit)
            .await
            .map(|received| Some(received.message))
            .map_err(|unread| unread.error)
    };
    let result = tokio::time::timeout_at(deadline, io).await.map_err(|_| timed_out(exchange))?;
    let result = result.map_err(|error: streams::StreamError| error.contact());
    // A process closes a stream with another tag, which says nothing about its transport.
    if ProcessTag::in_header(&exchange.bytes).is_some() {
        return result;
    }
    mismatch::check(shared, exchange.to, &result, deadline).await.map_or(result, Err)
}

/// Sends a one-way message on a new stream, and returns whether the peer accepts streams at a high rate.
async fn send(shared: &TransportShared, exchange: &OpenStream) -> Result<bool, ContactError> {
    let deadline = tokio::time::Instant::now() + exchange.timeout;
    let io = async {
        let mut stream = shared.transport.connect(exchange.to, deadline).await?;
        streams::write(&mut stream, &exchange.bytes).await?;
        Ok(streams::wait_for_close(&mut stream).await == RECEIPT || !shared.uses_receipts())
    };
    let result = tokio::time::timeout_at(deadline, io).await.map_err(|_| timed_out(exchange))?;
    result.map_err(|error: streams::StreamError| error.contact())
}

fn timed_out(exchange: &OpenStream) -> ContactError {
    ContactError::new(ContactErrorKind::Timeout, format!("no response within {:?}", exchange.timeout))
}

/// Receives packets until an error occurs, and returns it. `NotConnected` means that the transport was closed.
async fn receive(shared: Arc<TransportShared>) -> io::Error {
    let mut batch = Vec::new();
    loop {
        if let Err(error) = shared.transport.recv_packets(&mut batch, MAX_BATCH).await {
            return error;
        }
        for packet in batch.drain(..) {
            shared.queue.push(packet);
        }
    }
}

/// Accepts streams until an error occurs, like [`receive`].
async fn accept(shared: Arc<TransportShared>) -> io::Error {
    let (watches, _close_watches) = AcceptedWatches::new(shared.leaving.clone());
    loop {
        if shared.streams.active() >= BUSY_STREAMS {
            tokio::time::sleep(BUSY_ACCEPT_DELAY).await;
        }
        let (stream, from) = match shared.transport.accept().await {
            Ok(accepted) => accepted,
            Err(error) => return error,
        };
        let active = shared.streams.begin();
        let shared = shared.clone();
        let watches = watches.clone();
        task::spawn_local(async move {
            let _active = active;
            let timeout = shared.stream_timeout;
            match tokio::time::timeout(timeout, serve(&shared, watches, stream, from)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    shared.streams.refuse(error.reason());
                    tracing::debug!(%from, %error, "stream refused");
                }
                Err(_) => {
                    shared.streams.refuse("deadline");
                    tracing::debug!(%from, ?timeout, "stream timed out");
                }
            }
        });
    }
}

/// Reads a request, passes it to the membership or gossip actor and writes the response.
///
/// If a request with an accepted label cannot be decoded, the error is sent back, as in memberlist, so that the peer's
/// operator can see that a key is missing, for example. A stream with a foreign label is closed without a response.
async fn serve(
    shared: &TransportShared,
    watches: AcceptedWatches,
    mut stream: Box<dyn crate::transport::Stream>,
    from: SocketAddr,
) -> Result<(), streams::StreamError> {
    let limits = ReadLimits::new(tokio::time::Instant::now() + shared.stream_timeout, MAX_STREAM);
    let mut permit = shared.budget.permit();
    let options = shared.wire.options();
    let read = streams::read(&mut stream, &options, StreamSide::Accepted, &limits, &mut permit).await;
    let Received { tag, label, message } = match read {
        Ok(request) => request,
        Err(unread) => {
            // A peer with `transport: tcp` starts each connection with a byte that never starts a request of
            // `transport: udp`. Report the transport mismatch instead of a misleading decoding error.
            let is_framed = unread.first_byte.is_some_and(|first| Connection::by(first).is_ok());
            if shared.plaintext == Some(TransportKind::Udp) && is_framed {
                shared.rejected_peers.uses_tcp(from);
            } else if let Some(error) = unread.error.wire() {
                if let WireError::WrongLabel { got } = error {
                    shared.wire.foreign_stream(got);
                }
                shared.rejected_peers.refused(from, error);
            }
            if let Some((label, complaint)) = unread.error_reply() {
                let complaint = StreamMessage::Error(complaint);
                let complaint = encode_reply(&complaint, &options, label, &mut shared.env.rng());
                // The peer may have closed the connection already.
                let _ = streams::write(&mut stream, &complaint).await;
            }
            return Err(unread.error);
        }
    };
    let is_for_another = tag.is_some() && tag != shared.tag;
    if is_for_another {
        // The membership core makes one exception, for a ping.
        let StreamMessage::Ping(_) = message else { return Err(streams::StreamError::ForAnotherProcess) };
        let ack =
            shared.requests.send(StreamRequest { from, label, message, is_for_another }).await.unwrap_or_default();
        return streams::write(&mut stream, &ack.ok_or(streams::StreamError::ForAnotherProcess)?).await;
    }
    let is_user_message = matches!(message, StreamMessage::User(_));
    let answer = match message {
        StreamMessage::User(request) if is_watch(&request) => match shared.is_direct(from) {
            true => return watches.hold(stream),
            false => Some(watches::STILL_RUNNING.clone()),
        },
        StreamMessage::User(request) if is_transfer(&request) => transfer::respond(shared, &label, request).await,
        message => {
            let request = StreamRequest { from, label, message, is_for_another };
            let response = shared.requests.send(request).await.unwrap_or_default();
            if is_user_message && response.is_none() && shared.uses_receipts() {
                // A memberlist peer has closed the connection already.
                let _ = streams::write(&mut stream, &Bytes::from_static(RECEIPT)).await;
            }
            response
        }
    };
    // A small request yields a whole page or many updates, which a slow reader keeps in memory.
    if is_user_message && !permit.try_grow(answer.as_ref().map_or(0, Bytes::len)) {
        return Err(ReadError::Overloaded.into());
    }
    if let Some(bytes) = answer {
        streams::write(&mut stream, &bytes).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
