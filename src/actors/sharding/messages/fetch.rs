//! Fetches a shard's state from the node that has it.
//!
//! Chunks travel on a connection of their own, so that messages do not queue behind them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use annulus_core::payload::to_payload;
use annulus_core::sharding::frame::Verb;
use annulus_core::sharding::transfer::{CHUNK, Manifest, Position, Query, Receipt, WINDOW};
use annulus_core::sharding::{Failure, SearchStep, Source, State};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::call::RETRY;
use super::{Exchange, Fault, Kind};
use crate::actors::messages::link::Outgoing;
use crate::actors::sharding::run::Run;
use crate::actors::sharding::table::Table;

/// The interval at which a fetch checks whether its peer still exists.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The downloads in progress, by the incarnation of their peer.
#[derive(Default)]
pub(super) struct Downloads(Mutex<BTreeMap<u64, Weak<Download>>>);

/// The part that all fetches from one peer share.
struct Download {
    window: Semaphore,
    /// When the peer last sent a part of a state.
    progress_at: Mutex<Instant>,
}

impl Downloads {
    fn join(&self, source: &Source) -> Arc<Download> {
        let mut downloads = self.0.lock();
        downloads.retain(|_, download| download.strong_count() > 0);
        let entry = downloads.entry(source.endpoint.incarnation).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let download = Arc::new(Download { window: Semaphore::new(WINDOW), progress_at: Instant::now().into() });
            *entry = Arc::downgrade(&download);
            download
        })
    }
}

/// The result of a fetch.
pub(super) struct Fetched {
    pub(super) state: State,
    /// The peer that waits to learn whether the state was decoded.
    pub(super) report_to: Option<Source>,
}

impl From<State> for Fetched {
    fn from(state: State) -> Self {
        Self { state, report_to: None }
    }
}

/// A state that a peer has begun to send.
struct Opened {
    source: Source,
    manifest: Manifest,
    bytes: Vec<u8>,
}

/// The search for one run's state.
pub(super) struct Fetch<'a> {
    pub(super) table: &'a Arc<Table>,
    pub(super) exchange: &'a Arc<Exchange>,
    pub(super) run: &'a Run,
}

impl Fetch<'_> {
    /// Returns `None` if the state did not arrive, and its lender takes the shard back.
    pub(super) async fn state(&self) -> Option<Fetched> {
        let found = tokio::select! {
            biased;
            found = self.find() => found,
            () = self.return_when_stalled() => return None,
        };
        match found {
            Ok(fetched) => Some(fetched),
            Err(_) if self.return_state() => None,
            Err(fault) => Some(State::Err(fault.text.into_owned()).into()),
        }
    }

    fn return_state(&self) -> bool {
        self.table.machine.lock().return_state(self.run.shard)
    }

    /// Completes when a borrowed state was returned, because its lender has stopped sending.
    async fn return_when_stalled(&self) {
        let lender = self.table.machine.lock().lender(self.run.shard);
        let Some(lender) = lender else { return std::future::pending().await };
        let download = self.exchange.downloads.join(&lender);
        let is_stalled = || download.progress_at.lock().elapsed() >= lender.patience;
        sleep(lender.patience).await;
        while !(is_stalled() && self.return_state()) {
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn find(&self) -> Result<Fetched, Fault> {
        let mut search = self.table.machine.lock().plan_search(self.run.shard, self.run.epoch, &self.run.origin);
        loop {
            let step = self.table.machine.lock().continue_search(&mut search);
            let now = Instant::now();
            let responses = match step {
                SearchStep::AskPrevious(source, query) => {
                    let deadline = now + source.patience;
                    vec![self.insist(&source, deadline, || self.open(&source, &query, deadline)).await]
                }
                SearchStep::AskPeers(sources, query) => {
                    let attempts: Vec<_> =
                        sources.iter().map(|source| self.open(source, &query, now + source.patience)).collect();
                    join_all(attempts).await
                }
                SearchStep::Finish(Ok(bytes)) => return Ok(State::Ok(bytes).into()),
                SearchStep::Finish(Err(cause)) => return Err(Fault::new(Kind::Unavailable, cause)),
            };
            let failure = |fault: Fault| Failure { kind: fault.kind, text: fault.text.into_owned() };
            let chosen = search.choose(responses.into_iter().map(|response| response.map_err(failure)));
            if let Some(opened) = chosen {
                return self.complete(opened).await;
            }
        }
    }

    async fn open(&self, source: &Source, query: &Query, deadline: Instant) -> Result<Opened, Fault> {
        let reply = self.request(source, Verb::OPEN_STATE, query, deadline).await?;
        let (manifest, first) = Manifest::decode(&reply).map_err(|error| Fault::new(Kind::BadReply, error))?;
        Ok(Opened { source: source.clone(), manifest, bytes: first.to_vec() })
    }

    /// Reads the rest of a state, and confirms its arrival.
    async fn complete(&self, opened: Opened) -> Result<Fetched, Fault> {
        let Opened { source, manifest, mut bytes } = opened;
        if bytes.len() < manifest.size {
            self.download(&source, &manifest, &mut bytes).await?;
        }

        // Keep the state first, because this run can be cancelled after the peer has freed its copy.
        let state = manifest.lost.map_or_else(|| Ok(Bytes::from(bytes)), Err);
        self.table.machine.lock().keep_state(self.table.clock.now(), self.run.shard, state.clone());
        let receipt = self.table.machine.lock().receipt(self.run.shard, &source, manifest.id);
        let deadline = Instant::now() + self.table.handoff_timeout;
        match self.insist(&source, deadline, || self.confirm(&source, manifest.id, receipt, deadline)).await {
            Err(fault) if !self.table.machine.lock().may_use_unconfirmed(fault.kind) => Err(fault),
            _ => Ok(Fetched { state, report_to: manifest.wants_report.then_some(source) }),
        }
    }

    async fn confirm(
        &self,
        source: &Source,
        id: u64,
        receipt: Option<Receipt>,
        deadline: Instant,
    ) -> Result<Vec<u8>, Fault> {
        match receipt {
            Some(receipt) => self.request(source, Verb::CONFIRM_LOAN, &receipt, deadline).await,
            None => self.request(source, Verb::CONFIRM_STATE, &id, deadline).await,
        }
    }

    async fn download(&self, source: &Source, manifest: &Manifest, bytes: &mut Vec<u8>) -> Result<(), Fault> {
        let download = self.exchange.downloads.join(source);
        *download.progress_at.lock() = Instant::now();
        let offsets = (bytes.len()..manifest.size).step_by(CHUNK);
        let _window = download.window.acquire_many(offsets.len().min(WINDOW) as u32).await;

        let read = |offset| self.read(source, &download, Position { id: manifest.id, offset });
        let mut chunks = stream::iter(offsets).map(read).buffered(WINDOW);
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk?;
            if chunk.len() != CHUNK.min(manifest.size - bytes.len()) {
                return Err(Fault::fixed(Kind::BadReply, "a chunk of the state has the wrong size"));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(())
    }

    /// Reads one chunk. Fails when the peer has sent no chunk of any state for the handoff timeout.
    async fn read(&self, source: &Source, download: &Download, position: Position) -> Result<Vec<u8>, Fault> {
        let give_up_at = || *download.progress_at.lock() + self.table.handoff_timeout;
        // The request outlasts the others in the window, however slowly they arrive.
        let deadline = Instant::now() + self.table.handoff_timeout * WINDOW as u32;
        let stalled = async {
            while Instant::now() < give_up_at() {
                tokio::time::sleep_until(give_up_at()).await;
            }
            format!("instance {} sent no part of it within handoff_timeout", source.endpoint.peer.id)
        };
        let attempt = || self.request(source, Verb::READ_STATE, &position, deadline);
        let chunk = tokio::select! {
            biased;
            chunk = self.insist(source, deadline, attempt) => chunk?,
            text = stalled => return Err(Fault::new(Kind::Timeout, text)),
        };
        *download.progress_at.lock() = Instant::now();
        Ok(chunk)
    }

    /// Reports to the previous owner whether its state was decoded.
    pub(super) async fn report(&self, source: &Source, failure: Option<String>) {
        let deadline = Instant::now() + self.table.handoff_timeout / 10;
        let _ = self.insist(source, deadline, || self.request(source, Verb::REPORT_STATE, &failure, deadline)).await;
    }

    /// Repeats an attempt after network errors, until the deadline passes or the peer's process ends.
    async fn insist<T, F>(&self, source: &Source, deadline: Instant, attempt: impl Fn() -> F) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Fault>>,
    {
        let mut attempts = std::pin::pin!(async {
            let mut backoff = RETRY;
            loop {
                match attempt().await {
                    Err(Fault { kind: Kind::Unavailable | Kind::Interrupted | Kind::Full, .. })
                        if Instant::now() < deadline => {}
                    result => return result,
                }
                sleep(backoff.next_delay()).await;
            }
        });
        loop {
            if let Ok(result) = timeout(CHECK_INTERVAL, &mut attempts).await {
                return result;
            }
            if self.table.machine.lock().has_ended(&source.endpoint) {
                let text = format!("instance {} ended before it had sent the state", source.endpoint.peer.id);
                return Err(Fault::new(Kind::Closed, text));
            }
        }
    }

    async fn request(
        &self,
        source: &Source,
        verb: Verb,
        body: &(impl Serialize + Sync),
        deadline: Instant,
    ) -> Result<Vec<u8>, Fault> {
        let payload = to_payload(body).map_err(|error| Fault::new(Kind::Encoding, error))?;
        let request = Outgoing::internal(verb, self.run.shard, deadline, payload);
        self.exchange.request(self.table, &source.endpoint.peer.id, request).await
    }
}
