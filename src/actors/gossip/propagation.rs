//! Measures how long gossip takes to reach this node. The measurement uses beacons, timestamped values that nodes write
//! periodically, in a format compatible with dskit's.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::beacons::{Arrival, BEACONS_KEY, BeaconTracker, Beacons};
use annulus_core::kv::{CasAction, SharedStore, Value};
use futures_util::StreamExt;
use parking_lot::Mutex;
use rand::RngExt as _;

use crate::actors::diagnostics::exit::Exit;
use crate::config::PropagationTrackerConfig;
use crate::env::Env;
use crate::histogram::{Histogram, REQUESTS};
use crate::task::watch;

/// A node's propagation delay measurements.
pub(crate) struct Propagation {
    env: Env,
    own: String,
    config: PropagationTrackerConfig,
    /// Interval between beacons; `None` while they are disabled.
    interval: watch::Sender<Option<Duration>>,
    tracker: Mutex<BeaconTracker>,
    /// Propagation delays of other nodes' beacons.
    pub(crate) delays: Histogram,
    /// Number of beacons that this node wrote.
    pub(crate) published: AtomicU64,
}

impl Propagation {
    pub(crate) fn new(env: Env, own: &str, config: &PropagationTrackerConfig) -> Arc<Self> {
        let tracker = BeaconTracker::new(own, config.beacon_interval, config.beacon_lifetime, env.now());
        let tracker = Mutex::new(tracker);
        let delays = Histogram::new(REQUESTS);
        let interval = watch::Sender::new(config.enabled.then_some(config.beacon_interval));
        let own = own.to_owned();
        let config = config.clone();
        Arc::new(Self { env, own, config, interval, tracker, delays, published: AtomicU64::new(0) })
    }

    /// Returns the current measurements, or `None` while beacons are disabled.
    pub(crate) fn arrival(&self, now: Now) -> Option<Arrival> {
        let is_measured = self.interval.borrow().is_some();
        is_measured.then(|| self.tracker.lock().arrival(now))
    }

    /// Sets the beacon interval that a guided migration needs, or resets it with `None`.
    ///
    /// `beside_others` is whether some members run other software, which may not support beacons. If so, beacons are
    /// written only if the configuration enables them.
    pub(crate) fn set_migration_interval(&self, wanted: Option<Duration>, beside_others: bool) {
        let configured = self.config.enabled.then_some(self.config.beacon_interval);
        let interval = wanted.filter(|_| self.config.enabled || !beside_others).into_iter().chain(configured).min();
        if *self.interval.borrow() == interval {
            return;
        }
        if let Some(interval) = interval {
            *self.tracker.lock() = BeaconTracker::new(&self.own, interval, self.config.beacon_lifetime, self.env.now());
        }
        self.interval.send_replace(interval);
    }

    /// Measures the beacons of other nodes until the node ends. With `writes`, also writes beacons.
    pub(crate) async fn track(
        self: Arc<Self>,
        store: SharedStore,
        writes: bool,
        mut exit: watch::Receiver<Option<Exit>>,
    ) {
        let write = async {
            let mut intervals = self.interval.subscribe();
            loop {
                let interval = intervals.borrow_and_update().filter(|_| writes);
                tokio::select! {
                    biased;
                    _ = intervals.changed() => {}
                    () = self.write_every(interval, &store) => {}
                }
            }
        };
        let read = async {
            let mut changes = store.watch_key(BEACONS_KEY);
            while let Some(change) = changes.next().await {
                let Some(beacons) = change.entry.as_ref().and_then(|entry| entry.value.downcast_ref::<Beacons>())
                else {
                    continue;
                };
                self.record_delays(beacons);
            }
        };
        tokio::select! {
            biased;
            _ = async { tokio::join!(write, read) } => {}
            _ = exit.wait_for(Option::is_some) => {}
        }
    }

    async fn write_every(self: &Arc<Self>, interval: Option<Duration>, store: &SharedStore) {
        let Some(interval) = interval else { return std::future::pending().await };
        // Start at a random offset; otherwise nodes that start together would all find no beacon and write one.
        let first = interval.mul_f64(self.env.rng().random());
        tokio::time::sleep(first).await;
        loop {
            // A node cannot measure the delay of its own beacon, so let another node write the next one. Pausing for at
            // least two intervals after a write achieves that: the beacon becomes stale in the first interval, and
            // every other node checks it during the second.
            let pause = if self.write(store).await { 2.0 + 0.5 * self.env.rng().random::<f64>() } else { 1.0 };
            tokio::time::sleep(interval.mul_f64(pause)).await;
        }
    }

    /// Writes a beacon if one is due, and returns whether it was due.
    async fn write(self: &Arc<Self>, store: &SharedStore) -> bool {
        let before = self.published.load(Ordering::Relaxed);
        let this = self.clone();
        let id = self.env.rng().random::<u64>().max(1);
        let callback = move |known: Option<&Value>| {
            let known = known.and_then(Value::downcast_ref::<Beacons>).cloned().unwrap_or_default();
            let next = this.tracker.lock().renew(this.env.now(), &known, id);
            next.map_or(CasAction::Keep, |next| {
                this.published.fetch_add(u64::from(next.beacons.contains_key(&id)), Ordering::Relaxed);
                CasAction::Write(Value::new(next))
            })
        };
        if let Err(error) = store.cas(BEACONS_KEY, Box::new(callback)).await {
            tracing::debug!(%error, "could not write a propagation beacon");
        }
        self.published.load(Ordering::Relaxed) > before
    }

    fn record_delays(&self, beacons: &Beacons) {
        let delays = self.tracker.lock().observe(self.env.now(), beacons);
        delays.into_iter().for_each(|delay| self.delays.observe(delay));
    }
}
