//! The order of messages and of calls to the store. Other nodes act between any two, so that order is part of the rules.
//!
//! [`Rows`] is one node's part in one set of rows. Every node is a *caller*, whose record is only in memory. An instance
//! is also a *replica*, which acts only on the record that it has saved. A failing disk therefore stops no request.

mod compare;
mod count;
mod disk;
mod exchange;
mod follow;
mod gather;
mod host;
mod lifecycle;
mod observe;
mod operate;
mod pace;
mod patience;
mod pieces;
mod propose;
mod pull;
mod read;
mod recent;
mod replica;
mod serve;
mod sharing;
mod sweep;
mod tenants;
mod unreadable;
mod walk;
mod work;
mod write;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{Either, OptionFuture, join, select};
use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::host::{Host, Settings};
use self::patience::Patience;
pub use self::read::GroupRange;
use self::replica::Replica;
use self::sharing::Queues;
use super::decisions::survey::Survey;
use super::model::any_store::AnyStore;
use super::model::layout::DiskId;
use super::model::view::View;

/// One node's part in one set of rows. It outlives the tasks that run it.
pub struct Rows {
    host: Arc<dyn Host>,
    settings: Settings,
    /// `None` on a gateway.
    replica: Option<Arc<Replica>>,
    caller: Mutex<Caller>,
    queues: Mutex<Queues>,
    patience: Patience,
    /// Notified when the caller's record or survey has changed.
    changed: Notify,
    /// Notified when a survey would find something new.
    survey_due: Notify,
}

/// What a node knows about the fleet.
#[derive(Default)]
struct Caller {
    view: Option<Arc<View>>,
    survey: Arc<Survey>,
    /// When that survey ended.
    surveyed_at: Option<Instant>,
    /// The number of that survey.
    surveys_ended: u64,
    surveys_begun: u64,
    /// The members that have missed writes, and have not been told.
    missed: BTreeSet<DiskId>,
    /// The highest round of any ballot that this node has seen.
    round: u64,
}

impl Rows {
    /// Creates the part of a node that has no store.
    pub fn gateway(host: Arc<dyn Host>, settings: Settings) -> Arc<Self> {
        Self::new(host, settings, None)
    }

    /// Creates the part of the instance `id`. It reads the store's record, or gives the disk an id.
    ///
    /// # Errors
    /// Returns the reason why the store cannot be used.
    pub async fn instance(
        host: Arc<dyn Host>,
        settings: Settings,
        id: &str,
        store: Arc<dyn AnyStore>,
    ) -> Result<Arc<Self>, String> {
        let replica = Replica::open(host.clone(), id, store).await?;
        Ok(Self::new(host, settings, Some(replica)))
    }

    fn new(host: Arc<dyn Host>, settings: Settings, replica: Option<Arc<Replica>>) -> Arc<Self> {
        let caller = Caller { view: replica.as_ref().and_then(|replica| replica.view()), ..Caller::default() };
        Arc::new(Self {
            host,
            settings,
            replica,
            caller: Mutex::new(caller),
            queues: Mutex::default(),
            patience: Patience::default(),
            changed: Notify::new(),
            survey_due: Notify::new(),
        })
    }

    /// Surveys the fleet, proposes steps, and copies and removes rows. The future never ends. It may be dropped at any
    /// time, and another one started.
    pub async fn run(self: Arc<Self>) {
        let upkeep = self.replica.as_ref().map(|replica| join(self.work(replica), self.follow_logs(replica)));
        join(self.observe(), OptionFuture::from(upkeep)).await;
    }

    /// Starts the next survey soon. Call it when the ring has changed in more than heartbeats.
    pub fn wake(&self) {
        self.survey_due.notify_one();
    }

    /// Returns the id of this instance's disk.
    #[must_use]
    pub fn disk(&self) -> Option<DiskId> {
        self.replica.as_ref().map(|replica| replica.disk_id())
    }

    /// Returns the latest record that this node knows.
    #[must_use]
    pub fn view(&self) -> Option<Arc<View>> {
        self.caller.lock().view.clone()
    }

    fn survey(&self) -> Arc<Survey> {
        self.caller.lock().survey.clone()
    }

    /// Waits until `look` returns something.
    async fn until<T>(&self, look: impl Fn(&Caller) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = look(&self.caller.lock()) {
                return found;
            }
            changed.await;
        }
    }

    /// Returns `None` if `work` takes longer than `limit`.
    async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        match select(pin!(work), self.host.sleep(limit)).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    fn now(&self) -> Instant {
        self.host.now().mono
    }

    fn time_until(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.now())
    }

    /// Returns a random duration up to `longest`.
    fn jitter(&self, longest: Duration) -> Duration {
        longest * (self.host.random() % 1000) as u32 / 1000
    }
}
