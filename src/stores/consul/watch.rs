//! Consul watches: a task sends blocking queries and feeds the stream that the reader polls.

use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::kv::{StoreError, StoreKind};
use annulus_core::rate::TokenBucket;
use tokio::time::Instant;

use super::ConsulBackend;
use super::client::{Block, Reply};
use super::connections::Purpose;
use super::hidden::Vanished;
use crate::stores::backend::{BackendError, Consistency};
use crate::stores::remote::feed::Feed;

/// Maximum wait of a blocking query.
const MAX_WAIT: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

/// How a response's index compares with the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IndexChange {
    /// The data changed, or this is the first response.
    Forward,
    /// Nothing changed.
    Same,
    /// The response came from a lagging server. Query the leader next.
    Behind,
    /// The leader's index decreased: Consul was restored from a snapshot or replaced, or it collected a tombstone.
    Back,
}

/// The watch's position in Consul's history.
#[derive(Debug, Default)]
pub(super) struct WatchPosition {
    /// The index of the last response, or 0 before the first.
    index: u64,
    /// Whether the next query is a blocking one. It is `false` after a failure, so that recovery is detected at once.
    /// Also, if Consul's index was reset during the failure, blocking on the old index would wait for the full timeout.
    block: bool,
    query_leader: bool,
}

impl WatchPosition {
    /// Returns the index to block on, if any.
    pub(super) fn wait_for(&self) -> Option<u64> {
        self.block.then_some(self.index)
    }

    pub(super) fn queries_leader(&self) -> bool {
        self.query_leader
    }

    /// Records a failed query.
    pub(super) fn failed(&mut self) {
        self.block = false;
    }

    /// Records the index of a response. A zero or missing index counts as 1, because a query with index 0 does not
    /// block.
    pub(super) fn on_response(&mut self, index: Option<u64>) -> IndexChange {
        let index = index.unwrap_or(0).max(1);
        let progress = match index.cmp(&self.index) {
            std::cmp::Ordering::Less if !self.query_leader => {
                self.block = false;
                self.query_leader = true;
                return IndexChange::Behind;
            }
            std::cmp::Ordering::Less => IndexChange::Back,
            std::cmp::Ordering::Equal => IndexChange::Same,
            std::cmp::Ordering::Greater => IndexChange::Forward,
        };
        *self = Self { index, block: true, query_leader: false };
        progress
    }
}

/// The delays between a watch's queries. The long delays of an outage do not carry over to the pauses after responses.
#[derive(Debug)]
pub(super) struct Delays {
    after_failure: Backoff,
    after_response: Backoff,
    /// The wait of a blocking query.
    wait: Duration,
}

impl Delays {
    pub(super) const fn new(wait: Duration) -> Self {
        Self { after_failure: BACKOFF, after_response: BACKOFF, wait }
    }

    /// Returns the backoff for the pause after a failed query.
    pub(super) const fn failed(&mut self) -> &mut Backoff {
        &mut self.after_failure
    }

    /// Returns the backoff for the pause after a response, if any. `blocked` is how long a blocking query took.
    pub(super) fn responded(&mut self, progress: IndexChange, blocked: Option<Duration>) -> Option<&mut Backoff> {
        match (progress, blocked) {
            (IndexChange::Behind, _) => Some(&mut self.after_response),
            (IndexChange::Same | IndexChange::Back, None) => None,
            // Avoid a busy loop if the server returns early without a change.
            (IndexChange::Same | IndexChange::Back, Some(time)) if time < self.wait / 2 => {
                Some(&mut self.after_response)
            }
            _ => {
                *self = Self::new(self.wait);
                None
            }
        }
    }
}

/// One query of a watch.
struct Query<'a> {
    backend: &'a ConsulBackend,
    feed: &'a Feed,
    consistency: Consistency,
    patience: Duration,
}

impl Query<'_> {
    async fn run(&self, block: Option<Block>, vanished: &mut Vanished) -> Result<Reply, BackendError> {
        let reply = match block {
            Some(block) => self.wait_for_change(block).await?,
            None => self.read().await?,
        };
        vanished.check(self.backend, self.feed, &reply.pairs).await?;
        Ok(reply)
    }

    async fn read(&self) -> Result<Reply, StoreError> {
        self.feed.begin_read();
        let _connection = self.backend.connections.acquire(Purpose::Watch, self.feed.target.name()).await?;
        self.send(None, self.patience).await
    }

    /// Sends a blocking query. Without a free connection, polls after the query's wait, at the same cost to Consul.
    async fn wait_for_change(&self, block: Block) -> Result<Reply, StoreError> {
        // Consul adds up to 1/16 of the wait as jitter.
        let limit = self.patience + block.wait + block.wait / 16;
        let Some(reservation) = self.backend.connections.reserve(&self.feed.target, limit) else {
            self.feed.sleep(block.wait).await;
            return self.read().await;
        };

        let mut blocking = std::pin::pin!(async {
            let reply = self.send(Some(block), limit).await;
            reservation.release();
            reply
        });
        loop {
            tokio::select! {
                biased;
                reply = &mut blocking => return reply,
                () = self.feed.read_needed() => {}
            }
            // The blocking query stays open, unless the read for the new readers finds a change.
            let reply = self.read().await?;
            if !self.feed.view().is_unchanged(&reply.pairs) {
                return Ok(reply);
            }
            self.feed.start_readers();
        }
    }

    async fn send(&self, block: Option<Block>, limit: Duration) -> Result<Reply, StoreError> {
        let read = self.backend.client.read(&self.feed.target, self.consistency, block);
        tokio::time::timeout(limit, read).await.unwrap_or_else(|_| Err(StoreError::timeout(StoreKind::Consul, limit)))
    }
}

pub(super) async fn run(backend: &ConsulBackend, feed: &Feed, patience: Duration) {
    let config = &backend.options;
    // Let each query block for at most half of `patience`, so that a lost leader is detected within `patience`.
    // Detection can take two queries, because Consul sets the leader headers before a query blocks.
    let wait = (config.http_client_timeout.min(patience) / 2).min(MAX_WAIT);
    let rate = config.watch_rate();
    let mut requests = TokenBucket::default();
    let mut delays = Delays::new(wait);
    let mut position = WatchPosition::default();
    let mut vanished = Vanished::default();
    let mut next_query = Instant::now();
    loop {
        // The read for a new reader is exempt from the rate limit, and must not delay later queries.
        let now = Instant::now();
        if let Some(rate) = rate.filter(|_| next_query <= now) {
            next_query = now + requests.acquire(now.into_std(), rate);
        }
        if next_query > now {
            feed.sleep(next_query - now).await;
        }

        let consistency = match backend.watch_consistency(&feed.target) {
            Consistency::Stale if position.queries_leader() => Consistency::Leader,
            configured => configured,
        };
        let block = position.wait_for().filter(|_| !feed.needs_read()).map(|index| Block { index, wait });
        let blocked_since = block.is_some().then(Instant::now);
        let query = Query { backend, feed, consistency, patience };
        let Reply { index, pairs } = match query.run(block, &mut vanished).await {
            Ok(reply) => reply,
            Err(error) => {
                feed.read_failed(&error);
                position.failed();
                feed.pause(delays.failed(), patience).await;
                continue;
            }
        };
        let progress = position.on_response(index);
        // A lower index alone does not prove a restore. A prefix's index includes the tombstones of deleted keys, and
        // decreases when Consul collects them. In that case the keys and their versions stay the same.
        if progress == IndexChange::Back && !feed.view().is_unchanged(&pairs) {
            feed.restored();
        }
        if progress != IndexChange::Behind {
            feed.snapshot(pairs);
        }
        if let Some(backoff) = delays.responded(progress, blocked_since.map(|since| since.elapsed())) {
            // A restore ends a blocking query early, with its old result. Blocking again would hide the lower index.
            position.block = false;
            feed.pause(backoff, patience).await;
        }
    }
}
