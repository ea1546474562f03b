//! Writes outbound packets, each over its own connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout, timeout_at};

use super::Shared;
use super::outbox::{Delivery, ReadyPacket};
use crate::task;
use crate::transport::Stream;
use crate::transport::counters::add;
use crate::transport::secure::{Dialed, Refusal};
use crate::transport::tcp;

/// How long to wait for the peer during a handshake, and again for it to close or reject the connection after the
/// write.
///
/// The peer is reachable by then but may be busy. Without TLS, the packet would simply wait in the peer's kernel
/// queues. A packet that took longer than this would be stale.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a writer for each packet that is ready. Each writer calls this again when it finishes.
pub(super) fn pump(shared: &Arc<Shared>, runtime: &Handle) {
    loop {
        let (job, too_old) = shared.outbox.lock().next(Instant::now());
        dropped(shared, too_old);
        let Some(job) = job else { return };
        task::spawn_on(
            runtime,
            deliver(shared.clone(), runtime.clone(), WriteGuard { shared: shared.clone(), job, outcome: None }),
        );
    }
}

/// Counts packets that were dropped without a delivery attempt.
pub(super) fn dropped(shared: &Shared, count: usize) {
    if count > 0 {
        add(&shared.counters.packets_dropped, count);
        shared.finished.notify_waiters();
    }
}

/// A packet being written. Releases its writer slot on drop, even if the task panics or is cancelled.
struct WriteGuard {
    shared: Arc<Shared>,
    job: ReadyPacket,
    outcome: Option<Delivery>,
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let outcome = self.outcome.unwrap_or(Delivery::NotAccepted);
        let gone = self.shared.outbox.lock().done(Instant::now(), &self.job, outcome);
        if outcome != Delivery::Written {
            add(&self.shared.tcp.packets_sent_errors, gone + 1);
            add(&self.shared.counters.packet_errors, gone + 1);
        }
        self.shared.finished.notify_waiters();
    }
}

async fn deliver(shared: Arc<Shared>, runtime: Handle, mut writing: WriteGuard) {
    // Connecting blocks the thread briefly. Yield first, so that a caller waiting for its store write to be
    // acknowledged can run before that.
    tokio::task::yield_now().await;
    writing.outcome = Some(write(&shared, &writing.job).await);
    drop(writing);
    pump(&shared, &runtime);
}

async fn write(shared: &Shared, job: &ReadyPacket) -> Delivery {
    let settings = &shared.settings;
    let Dialed { mut stream, settled } = match dial(shared, job.to).await {
        Ok(dialed) => dialed,
        Err(outcome) => return outcome,
    };
    // The advertised address is always set before the first packet is queued.
    let Some(from) = shared.advertised.get() else { return Delivery::NotAccepted };
    let frame = shared.framing.frame(*from, &job.packet);
    let write = async {
        stream.write_all(&frame).await?;
        add(&shared.tcp.sent_bytes, frame.len());
        add(&shared.counters.packets_out, 1);
        add(&shared.counters.packet_bytes_out, job.packet.len());
        // Closing the connection marks the end of the packet.
        stream.shutdown().await
    };
    let written = timeout_at(Instant::now() + settings.write_timeout, write).await;
    if !settled && is_refused(&mut stream).await {
        return Delivery::NotConnected;
    }
    if matches!(written, Ok(Ok(()))) { Delivery::Written } else { Delivery::NotAccepted }
}

/// Opens the connection for a packet. Retries once if the peer hangs up during the handshake, because a failure also
/// drops all other packets queued for that peer.
async fn dial(shared: &Shared, to: SocketAddr) -> Result<Dialed, Delivery> {
    let begun = Instant::now();
    let mut again = true;
    loop {
        let deadline = Instant::now() + shared.settings.dial_timeout;
        let Ok(stream) = tcp::connect(&shared.addrs, to, deadline).await else {
            return Err(Delivery::NotConnected);
        };
        match shared.secured(to, stream, Instant::now() + PEER_TIMEOUT).await {
            Ok(dialed) => return Ok(dialed),
            Err(error) if again && Refusal::is_silent_close(&error) && begun.elapsed() < PEER_TIMEOUT => again = false,
            Err(error) if Refusal::is(&error) => return Err(Delivery::NotConnected),
            Err(_) => return Err(Delivery::NotAccepted),
        }
    }
}

/// Returns whether the peer rejected the connection. With TLS 1.3, writing starts before the peer has verified the
/// client certificate. This read also receives the session ticket that makes the next handshake cheaper.
async fn is_refused(stream: &mut Box<dyn Stream>) -> bool {
    let verdict = timeout(PEER_TIMEOUT, stream.read_u8()).await;
    matches!(verdict, Ok(Err(error)) if Refusal::is(&error))
}
