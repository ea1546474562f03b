//! Keeps outgoing one-way streams within the limits of their receiver.
//!
//! A message that exceeds a packet has a stream of its own, and a peer closes the streams that exceed its limits. Such
//! messages therefore queue for each peer. Streams that expect a response, such as probes, never wait here.
//!
//! With `transport: udp`, releases up to 0.1.4 accept only 50 streams a second from a member. Later ones accept far
//! more, and show it by responding with [`RECEIPT`]. Only streams without a receipt count towards the lower rate.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::rate::{Rate, TokenBucket};
use annulus_core::swim::{ContactError, ContactErrorKind};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use crate::transport::ByteBudget;

/// The response to a one-way stream, ASCII's ACK. Earlier releases and memberlist ignore it. It is not authenticated,
/// and does not confirm a write.
pub(super) const RECEIPT: &[u8] = &[6];

/// Maximum open one-way streams to a peer. It accepts 16 streams, which leaves four for requests.
const MAX_OPEN: usize = 12;

/// The rate of streams without a receipt. It leaves a tenth of an earlier release's limit for requests.
const WITHOUT_RECEIPT: Rate = Rate { per_second: 45.0, burst: 225 };

/// Maximum time in the queue. Writers repeat their requests, so a longer queue would hold mostly repetitions.
const MAX_WAIT: Duration = Duration::from_secs(1);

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
}

impl Default for PeerQueue {
    fn default() -> Self {
        Self { turns: Semaphore::new(MAX_OPEN), waiting: ByteBudget::new(MAX_QUEUED_BYTES), pace: Mutex::default() }
    }
}

impl PeerQueue {
    /// Runs `send`, which streams `len` bytes, when the peer can accept another stream.
    pub(super) async fn in_turn<T>(&self, len: usize, send: impl Future<Output = T>) -> Result<T, ContactError> {
        let overloaded = || ContactError::new(ContactErrorKind::Other, "too many messages are queued for this peer");
        let turn = self.wait_for_turn(len).await.ok_or_else(overloaded)?;

        let delay = self.pace.lock().acquire(Instant::now().into_std(), WITHOUT_RECEIPT);
        if !delay.is_zero() {
            sleep(delay).await;
        }

        let mut send = pin!(send);
        let early = timeout(MAX_TURN, &mut send).await;
        drop(turn);
        Ok(match early {
            Ok(sent) => sent,
            Err(_) => send.await,
        })
    }

    /// Records that the peer accepts streams at a high rate.
    pub(super) fn reset_pace(&self) {
        *self.pace.lock() = TokenBucket::default();
    }

    async fn wait_for_turn(&self, len: usize) -> Option<SemaphorePermit<'_>> {
        let mut place = self.waiting.permit();
        if !place.try_grow(len.clamp(MAX_QUEUED_BYTES / MAX_QUEUED, MAX_QUEUED_BYTES)) {
            return None;
        }
        timeout(MAX_WAIT, self.turns.acquire()).await.ok()?.ok()
    }
}
