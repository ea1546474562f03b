//! Keeps outgoing one-way streams within the limits of their receiver.
//!
//! A message that exceeds a packet has a stream of its own, and a peer closes the streams that exceed its limits. Such
//! messages therefore queue for each peer. Streams that expect a response, such as probes, never wait here.
//!
//! A writer repeats its request until it is confirmed. A *direct* message, which is meant for this peer alone, is
//! therefore skipped while an equal one is queued. Otherwise repetitions would fill a slow queue.
//!
//! With `transport: udp`, an Annulus node responds with [`RECEIPT`] to each stream that it accepts. Streams without a
//! receipt are throttled, because the peer runs memberlist or is rejecting them. Above that rate, direct messages wait
//! and broadcasts are dropped, because the peer also gets those from relays and repairs.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::rate::{Rate, TokenBucket};
use annulus_core::swim::{ContactError, ContactErrorKind};
use annulus_core::wire::compact::is_compact;
use annulus_core::wire::{PacketOptions, StreamDecoder, StreamMessage, StreamSide};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use crate::transport::ByteBudget;

/// The response to a one-way stream, ASCII's ACK. memberlist ignores it. It is not authenticated,
/// and does not confirm a write.
pub(super) const RECEIPT: &[u8] = &[6];

/// Maximum open one-way streams to a peer. It accepts 16 streams, which leaves four for requests.
const MAX_OPEN: usize = 12;

/// The rate of streams without a receipt.
const WITHOUT_RECEIPT: Rate = Rate { per_second: 45.0, burst: 225 };

/// Maximum time in the queue.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// Maximum time for which a stream counts as open. Streams that hang in a partition must not block others after it.
const MAX_TURN: Duration = Duration::from_secs(1);

/// Maximum queued bytes for a peer.
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// Maximum queued messages for a peer.
const MAX_QUEUED: usize = 1024;

/// The queues of the peers that have recently been sent a one-way stream.
#[derive(Default)]
pub(super) struct OneWayQueues(Mutex<BTreeMap<SocketAddr, Arc<PeerQueue>>>);

impl OneWayQueues {
    /// Returns the queue of a peer. Before it adds one, it removes those that are equivalent to new ones.
    pub(super) fn of(&self, peer: SocketAddr) -> Arc<PeerQueue> {
        let mut queues = self.0.lock();
        if !queues.contains_key(&peer) {
            let now = Instant::now().into_std();
            queues.retain(|_, queue| Arc::strong_count(queue) > 1 || !queue.pace.lock().is_full(now, WITHOUT_RECEIPT));
        }
        queues.entry(peer).or_default().clone()
    }
}

/// The one-way streams to one peer.
pub(super) struct PeerQueue {
    turns: Semaphore,
    waiting: ByteBudget,
    pace: Mutex<TokenBucket>,
    /// The direct messages that had to wait, until their turn ends.
    direct: Mutex<BTreeSet<Bytes>>,
}

/// An entry of [`PeerQueue::direct`], removed on drop.
struct Listed<'a> {
    queue: &'a PeerQueue,
    message: Bytes,
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.queue.direct.lock().remove(&self.message);
    }
}

/// Returns the message in an encoded stream, if it is direct. Equal messages differ once they are encrypted.
fn direct_message(stream: &[u8], options: &PacketOptions) -> Option<Bytes> {
    let mut decoder = StreamDecoder::new(options, StreamSide::Accepted);
    decoder.feed(stream).ok()?;
    match decoder.poll().ok()?? {
        StreamMessage::User(message) if is_compact(&message) => Some(message),
        _ => None,
    }
}

impl Default for PeerQueue {
    fn default() -> Self {
        Self {
            turns: Semaphore::new(MAX_OPEN),
            waiting: ByteBudget::new(MAX_QUEUED_BYTES),
            pace: Mutex::default(),
            direct: Mutex::default(),
        }
    }
}

impl PeerQueue {
    /// Runs `send` when the peer can accept another stream. `send` writes `stream`, which was encoded with `options`,
    /// and returns whether the peer accepts a high rate.
    pub(super) async fn in_turn(
        &self,
        stream: &[u8],
        options: &PacketOptions,
        send: impl Future<Output = Result<bool, ContactError>>,
    ) -> Result<(), ContactError> {
        let overloaded = || ContactError::new(ContactErrorKind::Other, "too many messages are queued for this peer");
        let direct = LazyCell::new(|| direct_message(stream, options));
        let must_wait = self.turns.available_permits() == 0;
        let listed = match must_wait.then(|| direct.as_ref()).flatten() {
            Some(message) if !self.direct.lock().insert(message.clone()) => return Ok(()),
            message => message.map(|message| Listed { queue: self, message: message.clone() }),
        };
        let turn = self.wait_for_turn(stream.len()).await.ok_or_else(overloaded)?;

        let now = Instant::now().into_std();
        if !self.pace.lock().try_acquire(now, WITHOUT_RECEIPT) {
            if direct.is_none() {
                return Err(overloaded());
            }
            let delay = self.pace.lock().acquire(now, WITHOUT_RECEIPT);
            sleep(delay).await;
        }

        let mut send = pin!(send);
        let early = timeout(MAX_TURN, &mut send).await;
        drop(turn);
        drop(listed);
        let accepts_high_rate = match early {
            Ok(sent) => sent?,
            Err(_) => send.await?,
        };
        if accepts_high_rate {
            *self.pace.lock() = TokenBucket::default();
        }
        Ok(())
    }

    async fn wait_for_turn(&self, len: usize) -> Option<SemaphorePermit<'_>> {
        let mut place = self.waiting.permit();
        if !place.try_grow(len.clamp(MAX_QUEUED_BYTES / MAX_QUEUED, MAX_QUEUED_BYTES)) {
            return None;
        }
        timeout(MAX_WAIT, self.turns.acquire()).await.ok()?.ok()
    }
}
