//! etcd watches: read the current state, then stream changes from the next revision. Read again whenever an event may
//! have been lost.
//!
//! If a key was deleted and recreated in between, the new read reports only its latest value. That meets the watch
//! contract: the latest value is always delivered, but intermediate values may be skipped.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::kv::{StoreError, StoreKind, Watch};

use super::Shared;
use super::client::{Change, Position, WatchUpdate};
use crate::stores::remote::mailbox::{Sender, watch_task};
use crate::stores::remote::pause;
use crate::stores::remote::view::WatchView;
use crate::stores::target::Target;

const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Interval between full reads that catch changes which a server failed to report. etcd has had such bugs (etcd#18089,
/// etcd#19179).
const COMPARE_PERIOD: Duration = Duration::from_secs(60);

/// See [`watch_task`].
pub(super) fn start(shared: Arc<Shared>, target: Target) -> Watch {
    watch_task(shared.env.clone(), shared.watches.clone(), move |reader| async move {
        let keep = shared.config.left_timeout;
        let follower = Follower {
            view: WatchView::new(StoreKind::Etcd, target.clone(), shared.codecs.clone(), keep),
            place: WatchPosition::default(),
            backoff: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            out_of_reach: false,
            reader,
            target,
            shared,
        };
        follower.run().await;
    })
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
        let back = self.last.is_some_and(|last| last.cluster != at.cluster || last.revision > at.revision);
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

struct Follower {
    view: WatchView,
    place: WatchPosition,
    backoff: Backoff,
    out_of_reach: bool,
    reader: Sender,
    target: Target,
    shared: Arc<Shared>,
}

impl Follower {
    async fn run(mut self) {
        let name = self.target.name().clone();
        loop {
            match self.follow().await {
                Ok(never) => match never {},
                Err(RestartReason::History) => {
                    tracing::info!(target = &*name, "etcd compacted the watch's start revision; reading again");
                }
                Err(RestartReason::Stream(reason)) => {
                    tracing::info!(target = &*name, reason, "watch lost its stream from etcd; reading again");
                }
                Err(RestartReason::Store(error)) => {
                    if !std::mem::replace(&mut self.out_of_reach, true) {
                        tracing::warn!(target = &*name, %error, "watch cannot reach etcd; retrying");
                        self.view.out_of_reach().into_iter().for_each(|change| self.reader.send(change));
                    }
                }
            }
            pause(&mut self.backoff).await;
        }
    }

    /// Reads the current state, then streams changes until the watch must restart.
    async fn follow(&mut self) -> Result<std::convert::Infallible, RestartReason> {
        let shared = self.shared.clone();
        let start = self.read().await?.saturating_add(1);
        let mut reports = shared.client.watch(&self.target, start).await.map_err(RestartReason::Store)?;
        let mut compare = Box::pin(tokio::time::sleep(COMPARE_PERIOD));
        let patience = shared.config.watch_patience;
        let mut quiet = Box::pin(tokio::time::sleep(patience));
        loop {
            tokio::select! {
                report = reports.next() => {
                    let report = match report {
                        Ok(report) => report,
                        Err(error) => {
                            // A server without a leader ends the stream, and would then hold a full read for the whole
                            // request timeout. The probe detects that outage sooner.
                            self.probe(patience).await?;
                            return Err(RestartReason::Stream(error.to_string()));
                        }
                    };
                    match report {
                        WatchUpdate::Compacted => return Err(RestartReason::History),
                        WatchUpdate::Cancelled(reason) => {
                            // Accounts or permissions may have changed.
                            shared.client.forget_token().await;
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
    async fn probe(&mut self, patience: Duration) -> Result<(), RestartReason> {
        let name = self.target.name().clone();
        // The key need not exist, but it must not be empty.
        let key = if name.is_empty() { "0" } else { &*name };
        let late = StoreError::Timeout { store: StoreKind::Etcd, after: patience };
        let answer = tokio::time::timeout(patience, self.shared.client.revision_of(key)).await;
        let revision = answer.unwrap_or(Err(late)).map_err(RestartReason::Store)?.unwrap_or(0);
        self.reader.record_response(self.shared.env.now());
        match &self.target {
            // The stream missed a write. The probe may have reached a different server.
            Target::Key(key) if self.view.index_of(key) != revision => {
                Err(RestartReason::Stream("the watch stream missed a change".to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Reads the whole target and delivers any changes. Returns the revision of the read.
    async fn read(&mut self) -> Result<u64, RestartReason> {
        let reply = self.shared.client.read(&self.target).await.map_err(RestartReason::Store)?;
        let now = self.shared.env.now();
        self.reader.record_response(now);
        if self.place.read(reply.position) {
            tracing::warn!(
                target = &**self.target.name(),
                "etcd was restored or replaced; merging with the last known values"
            );
            self.view.index_went_back(now);
        }
        let was_unreachable = std::mem::take(&mut self.out_of_reach);
        if was_unreachable {
            tracing::info!(target = &**self.target.name(), "watch reconnected to etcd");
        }
        let news = self.view.found(reply.pairs, was_unreachable, now);
        news.into_iter().for_each(|change| self.reader.send(change));
        self.reader.retains(self.view.retained());
        Ok(reply.position.revision)
    }

    fn changed(&mut self, changes: Vec<Change>) {
        let now = self.shared.env.now();
        self.reader.record_response(now);
        for Change { key, pair, revision } in changes {
            if self.place.follows(revision)
                && let Some(news) = self.view.changed(&key, pair, now)
            {
                self.reader.send(news);
            }
            self.backoff.reset();
        }
        self.reader.retains(self.view.retained());
    }
}
