//! etcd watches: read the current state, then stream changes from the next revision. Read again whenever an event may
//! have been lost.
//!
//! If a key was deleted and recreated in between, the new read reports only its latest value. That meets the watch
//! contract: the latest value is always delivered, but intermediate values may be skipped.

use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::kv::{StoreError, StoreName};

use super::client::{Change, Client, Position, WatchUpdate};
use crate::stores::remote::feed::Feed;
use crate::stores::target::Target;

const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Interval between full reads that catch changes which a server failed to report. etcd has had such bugs (etcd#18089,
/// etcd#19179).
const COMPARE_PERIOD: Duration = Duration::from_secs(60);

/// Runs one watch. It probes the server after `patience` without a response.
pub(super) async fn run(client: &Client, feed: &Feed, patience: Duration) {
    let backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    Follower { client, feed, patience, place: WatchPosition::default(), backoff }.run().await;
}

/// The watch's position in etcd's history.
#[derive(Debug, Default)]
pub(super) struct WatchPosition {
    last: Option<Position>,
    /// The revision of the last full read. Events up to it are redundant.
    read: u64,
}

impl WatchPosition {
    /// Records a full read. Returns whether etcd's history went backwards, which means that it was restored or
    /// replaced.
    pub(super) fn read(&mut self, at: Position) -> bool {
        let back = self.last.is_some_and(|last| !at.follows(last));
        self.last = Some(at);
        self.read = at.revision;
        back
    }

    /// Records an event's revision. Returns whether the event is newer than the last full read.
    pub(super) fn follows(&mut self, revision: u64) -> bool {
        if revision <= self.read {
            return false;
        }
        if let Some(last) = &mut self.last {
            last.revision = last.revision.max(revision);
        }
        true
    }
}

/// The reason why a watch must restart.
enum RestartReason {
    /// The revision to resume from was compacted.
    History,
    /// The stream broke, stalled or was cancelled by the server.
    Stream(String),
    /// A request to the store failed.
    Store(StoreError),
}

struct Follower<'a> {
    client: &'a Client,
    feed: &'a Feed,
    patience: Duration,
    place: WatchPosition,
    backoff: Backoff,
}

impl Follower<'_> {
    async fn run(mut self) {
        let name = self.feed.target.name().clone();
        loop {
            match self.follow().await {
                Ok(never) => match never {},
                Err(RestartReason::History) => {
                    tracing::info!(target = &*name, "etcd compacted the watch's start revision; reading again");
                }
                Err(RestartReason::Stream(reason)) => {
                    tracing::info!(target = &*name, reason, "watch lost its stream from etcd; reading again");
                }
                Err(RestartReason::Store(error)) => self.feed.failed(&error),
            }
            self.feed.pause(&mut self.backoff, self.patience).await;
        }
    }

    /// Reads the current state, then streams changes until the watch must restart.
    async fn follow(&mut self) -> Result<std::convert::Infallible, RestartReason> {
        let start = self.read().await?.saturating_add(1);
        let mut reports = self.client.watch(&self.feed.target, start).await.map_err(RestartReason::Store)?;
        let mut compare = Box::pin(tokio::time::sleep(COMPARE_PERIOD));
        let patience = self.patience;
        let mut quiet = Box::pin(tokio::time::sleep(patience));
        #[expect(clippy::disallowed_methods, reason = "no branch may starve another, and etcd is never simulated")]
        loop {
            tokio::select! {
                report = reports.next() => {
                    match report.map_err(|error| RestartReason::Stream(error.to_string()))? {
                        WatchUpdate::Compacted => return Err(RestartReason::History),
                        WatchUpdate::Cancelled(reason) => {
                            // Accounts or permissions may have changed.
                            self.client.forget_token().await;
                            return Err(RestartReason::Stream(reason));
                        }
                        WatchUpdate::Changes(changes) => self.changed(changes),
                    }
                    quiet.as_mut().reset(tokio::time::Instant::now() + patience);
                }
                () = &mut quiet => {
                    self.probe(patience).await?;
                    quiet.as_mut().reset(tokio::time::Instant::now() + patience);
                }
                () = self.feed.read_needed() => {
                    self.read().await?;
                }
                () = &mut compare => {
                    self.read().await?;
                    self.backoff.reset();
                    compare.as_mut().reset(tokio::time::Instant::now() + COMPARE_PERIOD);
                }
            }
        }
    }

    /// Probes the server after an idle period. A stream from a hung server stays open far longer than the heartbeat
    /// timeout.
    async fn probe(&self, patience: Duration) -> Result<(), RestartReason> {
        let name = self.feed.target.name().clone();
        // etcd rejects an empty key, so probe a dummy key if the watched prefix is empty. It need not exist.
        let key = if name.is_empty() { "0" } else { &*name };
        let late = StoreError::Timeout { store: StoreName::ETCD, after: patience };
        let answer = tokio::time::timeout(patience, self.client.revision_of(key)).await;
        let revision = answer.unwrap_or(Err(late)).map_err(RestartReason::Store)?.unwrap_or(0);
        // The stream can miss a write if the probe reached a different server.
        if matches!(&self.feed.target, Target::Key(key) if self.feed.view().index_of(key) != revision) {
            return Err(RestartReason::Stream("the watch stream missed a change".to_owned()));
        }
        self.feed.changed([]);
        Ok(())
    }

    /// Reads the whole target and delivers any changes. Returns the revision of the read.
    async fn read(&mut self) -> Result<u64, RestartReason> {
        self.feed.begin_read();
        let reply = self.client.read(&self.feed.target).await.map_err(RestartReason::Store)?;
        if self.place.read(reply.position) {
            self.feed.restored();
        }
        self.feed.snapshot(reply.pairs);
        Ok(reply.position.revision)
    }

    fn changed(&mut self, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.backoff.reset();
        }
        let unseen = changes.into_iter().filter(|change| self.place.follows(change.revision));
        self.feed.changed(unseen.map(|change| (change.key, change.pair)));
    }
}
