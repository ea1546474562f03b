//! What outlives a ring watcher: the ring as lookups see it, and the time by which it is judged.

use std::sync::{Arc, OnceLock};

use actix::Recipient;
use annulus_core::kv::{SharedStore, StoreKind, Watch};
use annulus_core::ring::{ClockOffset, Desc, HealthClock, LookupStrategy, RingOptions, Sightings, Snapshot};
use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::routed::RoutedCounts;
use crate::actors::events::EventHub;
use crate::actors::members::Members;
use crate::actors::multi::Shadow;
use crate::actors::protocol::{Judge, Observed};
use crate::env::Env;

/// Where a ring is followed.
pub(crate) enum RingSource {
    /// The node's store.
    Store(SharedStore),
    /// The store of a migration that is not primary. Nothing is reported of it: the ring's users read the other one.
    Shadow(Arc<Shadow>),
}

impl RingSource {
    pub(super) fn watch(&self, key: &str) -> Watch {
        match self {
            Self::Store(store) => store.watch_key(key),
            Self::Shadow(shadow) => shadow.watch_key(key),
        }
    }
}

/// What outlives the actor.
pub(crate) struct RingShared {
    pub(crate) env: Env,
    /// The ring's name in configuration, metrics and URLs.
    pub(crate) name: String,
    /// Its key in the store, prefix included.
    pub(crate) key: String,
    pub(crate) source: RingSource,
    pub(crate) snapshot: Arc<ArcSwap<Snapshot>>,
    /// Counts the snapshots, for those who wait for the next one.
    pub(crate) published: watch::Sender<u64>,
    pub(crate) events: EventHub,
    health_clock: Mutex<HealthClock>,
    /// When heartbeats that are dated ahead were first seen.
    pub(crate) sightings: Mutex<Sightings>,
    /// The id of our own instance; `None` when we only read this ring.
    pub(crate) own: Option<String>,
    /// Requests that the host routes by this ring.
    pub(crate) routed: RoutedCounts,
    /// Where what the ring tells about our clock is kept, for those who date what others judge.
    pub(crate) clock: ClockOffset,
    /// Keeps our own instance, and wants to see the ring too. Empty when we only read this ring.
    pub(crate) heartbeat: OnceLock<Recipient<Observed>>,
    /// The members of the gossip cluster. Empty where there is none.
    pub(crate) members: OnceLock<Arc<ArcSwap<Members>>>,
    /// The watcher itself, for those who know something about the store's writes.
    pub(crate) watcher: OnceLock<Recipient<Judge>>,
}

impl RingShared {
    pub(crate) fn new(
        name: String,
        key: String,
        options: &RingOptions,
        health_clock: HealthClock,
        source: RingSource,
        events: EventHub,
        (own, clock): (Option<String>, ClockOffset),
    ) -> Arc<Self> {
        let (env, empty) = (events.env().clone(), Desc::default());
        let snapshot = Snapshot::build(&empty, options, env.now().unix);
        let is_in_gossip = matches!(&source, RingSource::Store(store) if store.kind() == StoreKind::Memberlist);
        let heeds_deaths = is_in_gossip && options.lookup_strategy == LookupStrategy::Annulus;
        Arc::new(Self {
            env,
            name,
            key,
            source,
            snapshot: Arc::new(ArcSwap::from_pointee(snapshot)),
            published: watch::Sender::new(0),
            events,
            health_clock: Mutex::new(health_clock),
            sightings: Mutex::new(if heeds_deaths { Sightings::heeding_deaths() } else { Sightings::default() }),
            own,
            routed: RoutedCounts::default(),
            clock,
            heartbeat: OnceLock::new(),
            members: OnceLock::new(),
            watcher: OnceLock::new(),
        })
    }

    /// What is known of the store's health, to ask or to add to.
    pub(crate) fn health_clock(&self) -> MutexGuard<'_, HealthClock> {
        self.health_clock.lock()
    }
}
