//! State that survives restarts of a ring watcher: the snapshot used by lookups, and the health clock.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use actix::Recipient;
use annulus_core::kv::{SharedStore, StoreKind, Watch};
use annulus_core::ring::health::merge_detector::MergeDetector;
use annulus_core::ring::health::verdict::{HealthMonitor, RingVerdict};
use annulus_core::ring::name::{NameGuard, RingName};
use annulus_core::ring::{ClockOffset, Desc, HealthClock, LookupStrategy, RingOptions, Sightings, Snapshot};
use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};

use super::route_counts::RouteCounts;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::membership::members::Members;
use crate::actors::migration::multi_store::Shadow;
use crate::actors::protocol::{RefreshHealth, RingObserved};
use crate::actors::ring::published::Published;
use crate::env::Env;
use crate::task::watch;

/// The store from which a ring is read.
pub(crate) enum RingSource {
    /// The node's store.
    Store(SharedStore),
    /// The secondary store of a migration. Its ring raises no problems, because lookups use the primary.
    Shadow(Arc<Shadow>),
}

impl RingSource {
    /// Returns whether the ring is stored only in gossip.
    pub(super) fn is_gossip(&self) -> bool {
        matches!(self, Self::Store(store) if store.name() == StoreKind::Memberlist)
    }

    pub(super) fn watch(&self, key: &str) -> Watch {
        match self {
            Self::Store(store) => store.watch_key(key),
            Self::Shadow(shadow) => shadow.watch_key(key),
        }
    }
}

/// State that survives restarts of the actor.
pub(crate) struct RingShared {
    pub(crate) env: Env,
    /// The ring's name in configuration, metrics and URLs.
    pub(crate) name: String,
    /// The ring's key in the store, including the prefix.
    pub(crate) key: String,
    pub(crate) source: RingSource,
    pub(crate) snapshot: Arc<Published<Snapshot>>,
    /// Incremented on each publication, so that tasks can wait for the next snapshot.
    pub(crate) published: watch::Sender<u64>,
    /// Whether the snapshot comes from a read of the store. Until then it is empty.
    pub(crate) is_read: AtomicBool,
    pub(crate) events: EventHub,
    health_clock: Mutex<HealthClock>,
    pub(super) monitor: Mutex<HealthMonitor>,
    pub(super) merge_detector: Mutex<MergeDetector>,
    pub(super) sightings: Mutex<Sightings>,
    /// Follows the stored ring's name, if the ring has the default key.
    pub(super) name_guard: Option<Mutex<NameGuard>>,
    /// The id of this node's instance; `None` if the node only reads this ring.
    pub(crate) own: Option<String>,
    /// The configured interval between heartbeats.
    pub(super) heartbeat_period: Duration,
    /// Counts of requests that the application routes by this ring.
    pub(crate) routed: RouteCounts,
    /// Counts of the asks to and from this ring's instances.
    #[cfg(feature = "messages")]
    pub(crate) asks: crate::actors::instances::traffic::RingTraffic,
    /// The local clock's offset from the other nodes' clocks, estimated from the ring's heartbeats. Used to correct
    /// timestamps that peers will evaluate.
    pub(crate) clock: ClockOffset,
    /// The heartbeat actor, which also receives each ring. `None` if the node only reads this ring.
    pub(crate) heartbeat: Option<Recipient<RingObserved>>,
    /// The gossip members. `None` if the node does not gossip.
    pub(crate) members: Option<Arc<ArcSwap<Members>>>,
    /// Signals that a member has died, left or returned. `None` if lookups do not depend on that.
    pub(super) departures: Option<watch::Receiver<()>>,
    /// The watcher itself, so that the heartbeat actor can trigger a health evaluation.
    pub(crate) watcher: Recipient<RefreshHealth>,
}

/// A ring watcher's connections to the rest of the node. See the fields of the same names in [`RingShared`].
pub(crate) struct RingLinks {
    /// The name to compare with the stored ring's, if the ring has the default key.
    pub(crate) checked_name: Option<RingName>,
    pub(crate) own: Option<String>,
    pub(crate) heartbeat_period: Duration,
    /// The setting `memberlist.removal_window`.
    pub(crate) removal_window: Duration,
    /// Whether the ring's instances are the owners in one of the node's partition rings.
    pub(crate) owns_partitions: bool,
    pub(crate) clock: ClockOffset,
    pub(crate) heartbeat: Option<Recipient<RingObserved>>,
    pub(crate) members: Option<Arc<ArcSwap<Members>>>,
    pub(crate) departures: Option<watch::Receiver<()>>,
    pub(crate) watcher: Recipient<RefreshHealth>,
}

impl RingShared {
    pub(crate) fn new(
        name: String,
        key: String,
        options: &RingOptions,
        health_clock: HealthClock,
        source: RingSource,
        events: EventHub,
        links: RingLinks,
    ) -> Arc<Self> {
        let RingLinks {
            checked_name,
            own,
            heartbeat_period,
            removal_window,
            owns_partitions,
            clock,
            heartbeat,
            members,
            departures,
            watcher,
        } = links;
        let env = events.env().clone();
        let empty = Desc::default();
        let snapshot = Snapshot::build(&empty, options, env.now().unix);
        let heeds_deaths = source.is_gossip() && options.lookup_strategy == LookupStrategy::Annulus;
        let sightings = match heeds_deaths {
            true => Sightings::with_gossip_deaths(options.heartbeat_timeout),
            false => Sightings::default(),
        };
        let mut monitor = HealthMonitor::new(name.clone(), key.clone(), own.clone(), env.now());
        monitor.set_owns_partitions(owns_partitions);
        Arc::new(Self {
            env,
            name,
            key,
            source,
            snapshot: Arc::new(Published::new(snapshot)),
            published: watch::Sender::new(0),
            is_read: AtomicBool::new(false),
            events,
            health_clock: Mutex::new(health_clock),
            monitor: Mutex::new(monitor),
            merge_detector: Mutex::new(MergeDetector::new(removal_window)),
            sightings: Mutex::new(sightings),
            name_guard: checked_name.map(|name| Mutex::new(NameGuard::new(name))),
            own,
            heartbeat_period,
            routed: RouteCounts::default(),
            #[cfg(feature = "messages")]
            asks: Default::default(),
            clock,
            heartbeat,
            members,
            departures: departures.filter(|_| heeds_deaths),
            watcher,
        })
    }

    /// Locks the health clock, which tracks the store's availability.
    pub(crate) fn health_clock(&self) -> MutexGuard<'_, HealthClock> {
        self.health_clock.lock()
    }

    /// Returns whether the store is unreachable or accepts no heartbeats.
    pub(super) fn has_outage(&self) -> bool {
        self.health_clock().stopped_for().is_some()
    }

    /// Records the concerns about the data on the ring, for the following verdicts.
    #[cfg(feature = "messages")]
    pub(crate) fn set_concerns(&self, concerns: Vec<annulus_core::ring::health::verdict::Concern>) {
        self.monitor.lock().set_concerns(concerns);
    }

    /// Returns whether the data on the ring affected the last verdict.
    pub(crate) fn has_concerns(&self) -> bool {
        self.monitor.lock().has_concerns()
    }

    /// Returns the overall health assessment of the ring's current snapshot.
    pub(crate) fn verdict(&self) -> RingVerdict {
        let snapshot = self.snapshot.load_full();
        let now = self.env.now();
        let outage = self.has_outage();
        self.monitor.lock().verdict(&snapshot, outage, now)
    }
}
