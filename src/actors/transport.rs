//! The transport actor: moves bytes between the sockets and the membership actor.
//!
//! Packets go inward in batches through a bounded queue that drops the oldest, never through a mailbox, so a flood
//! cannot starve timers. Outward they do not come by here at all: a socket takes a packet at once or never, so the
//! membership actor hands it over itself, which halves the wake-ups of an idle node. Each accepted stream is served by
//! its own task under a deadline.

use std::io;
use std::net::SocketAddr;
use std::panic::resume_unwind;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Recipient, ResponseFuture, Supervised,
    WrapFuture,
};
use annulus_core::swim::{ContactError, ContactErrorKind};
use annulus_core::wire::stream::MAX_STREAM;
use annulus_core::wire::{StreamMessage, StreamSide, WireError, encode_reply};
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

use super::keys::WireOptions;
use super::protocol::{OpenStream, StreamRequest, drillable};
use super::strangers::Strangers;
use super::streams::{self, StreamCounts};
use crate::env::Env;
use crate::task;
use crate::transport::io::ReadLimits;
use crate::transport::{ByteBudget, PacketQueue, Transport};

/// Packets taken from the socket at a time.
const BATCH: usize = 64;

/// While so many streams are being answered, half of what the transport allows, the next one waits in the listener's
/// backlog for a moment. Where hundreds join at once, they would otherwise be accepted before the first is answered,
/// and most be refused. It is no more than a moment: those who send nothing must not keep others out.
const CROWD: u64 = 64;
const CROWD_PAUSE: Duration = Duration::from_millis(1);

/// What the transport actor works with. Outlives it, so a restart does not rebind.
pub(crate) struct TransportShared {
    pub(crate) env: Env,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) queue: Arc<PacketQueue>,
    pub(crate) wire: Arc<WireOptions>,
    /// Longest exchange on an accepted stream.
    pub(crate) stream_timeout: Duration,
    /// Answers the streams of others.
    pub(crate) requests: OnceLock<Recipient<StreamRequest>>,
    /// What all streams together may hold in memory.
    pub(crate) budget: ByteBudget,
    pub(crate) streams: Arc<StreamCounts>,
    pub(crate) strangers: Arc<Strangers>,
}

pub(crate) struct TransportActor {
    shared: Arc<TransportShared>,
}

impl TransportActor {
    pub(crate) fn new(shared: Arc<TransportShared>) -> Self {
        Self { shared }
    }

    /// Runs a loop as a task of its own: an actor polls all its futures whenever one of them wakes it, and here that is
    /// with every packet. The task ends with the actor's life, and its panic is the actor's. So is its error, unless
    /// the transport was closed because the node is ending: without the loop the node would be deaf, and show itself
    /// running.
    fn attend(&self, work: impl Future<Output = io::Error> + 'static, ctx: &mut Context<Self>) {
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
        self.attend(receive(self.shared.clone()), ctx);
        self.attend(accept(self.shared.clone()), ctx);
    }
}

impl Supervised for TransportActor {
    // Sockets and queue outlive it; `started` reads from them again.
    fn restarting(&mut self, _: &mut Self::Context) {}
}

drillable!(TransportActor);

impl Handler<OpenStream> for TransportActor {
    type Result = ResponseFuture<Result<Option<StreamMessage>, ContactError>>;

    fn handle(&mut self, exchange: OpenStream, _: &mut Self::Context) -> Self::Result {
        let shared = self.shared.clone();
        Box::pin(async move {
            let deadline = tokio::time::Instant::now() + exchange.timeout;
            let io = async {
                let mut stream = shared.transport.connect(exchange.to, deadline).await?;
                streams::write(&mut stream, &exchange.bytes).await?;
                if !exchange.expect_reply {
                    streams::until_taken(&mut stream).await;
                    return Ok(None);
                }
                // We asked: the answer may take until the deadline to begin.
                let limits = ReadLimits { first_byte: exchange.timeout, ..ReadLimits::new(deadline, MAX_STREAM) };
                let mut permit = shared.budget.permit();
                let options = shared.wire.options();
                streams::read(&mut stream, &options, StreamSide::Dialed, &limits, &mut permit)
                    .await
                    .map(|(_, message)| Some(message))
                    .map_err(|unread| unread.error)
            };
            match tokio::time::timeout_at(deadline, io).await {
                Ok(result) => result.map_err(|error: streams::StreamError| error.contact()),
                Err(_) => {
                    let text = format!("no response within {:?}", exchange.timeout);
                    Err(ContactError::new(ContactErrorKind::Timeout, text))
                }
            }
        })
    }
}

/// Why it ended: `NotConnected` when the transport was closed.
async fn receive(shared: Arc<TransportShared>) -> io::Error {
    let mut batch = Vec::new();
    loop {
        if let Err(error) = shared.transport.recv_packets(&mut batch, BATCH).await {
            return error;
        }
        for packet in batch.drain(..) {
            shared.queue.push(packet);
        }
    }
}

/// As [`receive`].
async fn accept(shared: Arc<TransportShared>) -> io::Error {
    loop {
        if shared.streams.active() >= CROWD {
            tokio::time::sleep(CROWD_PAUSE).await;
        }
        let (stream, from) = match shared.transport.accept().await {
            Ok(accepted) => accepted,
            Err(error) => return error,
        };
        let (shared, active) = (shared.clone(), shared.streams.begin());
        task::spawn_local(async move {
            let _active = active;
            let timeout = shared.stream_timeout;
            match tokio::time::timeout(timeout, serve(&shared, stream, from)).await {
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

/// Reads the request, lets the membership actor answer it, writes the answer. A peer of our own cluster whose request
/// cannot be read is answered with the reason, as by memberlist: its operator sees there that a key is missing. Under
/// another label a stream is closed in silence: who has the wrong label learns nothing from us.
async fn serve(
    shared: &TransportShared,
    mut stream: Box<dyn crate::transport::Stream>,
    from: SocketAddr,
) -> Result<(), streams::StreamError> {
    let limits = ReadLimits::new(tokio::time::Instant::now() + shared.stream_timeout, MAX_STREAM);
    let mut permit = shared.budget.permit();
    let options = shared.wire.options();
    let read = streams::read(&mut stream, &options, StreamSide::Accepted, &limits, &mut permit).await;
    let (label, message) = match read {
        Ok(request) => request,
        Err(unread) => {
            if let Some(error) = unread.error.wire() {
                if let WireError::WrongLabel { got } = error {
                    shared.wire.foreign_stream(got);
                }
                shared.strangers.refused(from, error);
            }
            if let Some((label, complaint)) = unread.complaint() {
                let complaint = StreamMessage::Error(complaint);
                let complaint = encode_reply(&complaint, &options, label, &mut shared.env.rng());
                // It may have hung up already.
                let _ = streams::write(&mut stream, &complaint).await;
            }
            return Err(unread.error);
        }
    };
    let Some(requests) = shared.requests.get() else { return Ok(()) };
    let answer = requests.send(StreamRequest { from, label, message }).await;
    if let Ok(Some(bytes)) = answer {
        streams::write(&mut stream, &bytes).await?;
    }
    Ok(())
}

#[cfg(test)]
#[path = "transport_tests.rs"]
mod tests;
