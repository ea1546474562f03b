//! The node's time, tasks, network and ring, as the procedures see them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::StoreKind;
use annulus_core::ring::{Desc, InstanceState};
use annulus_core::rows::Rule;
use annulus_core::rows::decisions::upkeep::Standing;
use annulus_core::rows::model::message::{Request, Response, Target};
use annulus_core::rows::procedures::{Host, Rows};
use annulus_core::rows_status::RowsStatus;
use futures_util::future::{BoxFuture, join};
use futures_util::{FutureExt as _, TryFutureExt as _};
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::registry::RingRows;
use crate::actors::heartbeat::shared::HeartbeatShared;
use crate::actors::instances::InstanceActors;
use crate::actors::membership::seed_tracker::{SeedOutcome, SeedStatus};
use crate::actors::membership::shared::JoinState;
use crate::actors::ring::watcher::shared::RingShared;
use crate::actors::sharding::registry::Registry;
use crate::task::Spawner;

/// What a test leaves out.
#[derive(Clone, Default)]
pub(crate) struct Omitted {
    pub(crate) rules: Vec<Rule>,
    pub(crate) background_comparison: bool,
}

pub(super) struct NodeHost {
    pub(super) node: Arc<Registry>,
    pub(super) ring: Arc<RingShared>,
    /// `None` on a gateway.
    pub(super) instance: Option<Arc<HeartbeatShared>>,
    pub(super) actors: InstanceActors,
    /// Spawns on the application's runtime.
    pub(super) spawner: Spawner,
    pub(super) rng: Mutex<StdRng>,
    pub(super) omitted: Omitted,
    /// Whether the snapshot has had the fleet's ring.
    pub(super) has_read_ring: AtomicBool,
    pub(super) registry: Weak<RingRows>,
}

impl NodeHost {
    /// Wakes the procedures when the ring has been read, and when it or this node's entry changes. Never returns.
    pub(super) async fn follow_ring(&self, rows: &Rows) {
        let first_read = async {
            let mut published = self.ring.published.subscribe();
            while !self.has_read_ring.load(Ordering::Acquire) && !self.has_fleets_ring().await {
                let _ = published.changed().await;
            }
            self.has_read_ring.store(true, Ordering::Release);
            rows.wake();
        };
        // The ring is published at least once a second.
        let changes = async {
            let mut published = self.ring.published.subscribe();
            let mut digest = None;
            let mut standing = Standing::Inactive;
            loop {
                let next_digest = Some(self.ring.snapshot.load().digest());
                let next_standing = self.standing();
                if next_digest != digest || next_standing != standing {
                    rows.wake();
                }
                digest = next_digest;
                standing = next_standing;
                let _ = published.changed().await;
            }
        };
        join(first_read, changes).await;
    }

    /// Returns whether the snapshot has every instance that the store has now, and the store is the fleet's.
    async fn has_fleets_ring(&self) -> bool {
        if self.is_cut_off() {
            return false;
        }
        let Ok(entry) = self.node.store.get(&self.ring.key).await else { return false };
        let stored = entry.as_ref().and_then(|entry| entry.value.downcast_ref::<Desc>());
        let snapshot = self.ring.snapshot.load();
        stored.is_none_or(|stored| stored.live().all(|(id, _)| snapshot.desc().instances.get(&**id).is_some()))
    }

    /// Returns `true` if the ring is in gossip, and the node has seeds but no state from the fleet. Its ring then has
    /// only itself, which would look like a fleet without a layout.
    fn is_cut_off(&self) -> bool {
        let node = &self.node;
        let primary = node.mirror.as_ref().map_or_else(|| node.store.name(), |mirror| mirror.status.load().primary);
        let Some((_, gossip)) = node.gossip.as_ref().filter(|_| primary == StoreKind::Memberlist) else { return false };
        if *gossip.joined.borrow() != JoinState::Done {
            return true;
        }
        let seeds = gossip.seed_status();
        let is_own = |seed: &SeedStatus| seed.is(SeedOutcome::Ourselves);
        let is_alone = !gossip.has_seeds() || (!seeds.is_empty() && seeds.iter().all(is_own));
        let has_joined = seeds.iter().any(|seed| !is_own(seed) && seed.last_success_ms_ago.is_some());
        let snapshot = self.ring.snapshot.load();
        let has_other_instance = snapshot.desc().live().any(|(id, _)| self.ring.own.as_deref() != Some(&**id));
        // A peer's state holds a permit until it has been merged.
        let is_merging = gossip.states.has_permits();
        !is_alone && (is_merging || !(has_joined || has_other_instance))
    }
}

impl Host for NodeHost {
    fn now(&self) -> Now {
        self.node.env.now()
    }

    fn random(&self) -> u64 {
        self.rng.lock().random()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        tokio::time::sleep(duration).boxed()
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        drop(self.spawner.clone().spawn(work));
    }

    fn send(&self, to: &Target, request: Request, timeout: Duration) -> BoxFuture<'static, Result<Response, String>> {
        self.actors.send_rows(to, request, timeout).map_err(|error| error.cause().to_owned()).boxed()
    }

    fn ring(&self) -> Option<BTreeSet<String>> {
        let ids = || self.ring.snapshot.load().desc().live().map(|(id, _)| id.to_string()).collect();
        self.has_read_ring.load(Ordering::Acquire).then(ids)
    }

    fn standing(&self) -> Standing {
        let lifecycle = self.instance.as_ref().map(|instance| instance.durable.lock());
        let Some(lifecycle) = lifecycle.as_deref().and_then(Option::as_ref) else { return Standing::Inactive };
        let entry = lifecycle.entry();
        let is_excluded = self.ring.snapshot.load().options().excluded_zones.iter().any(|zone| **zone == *entry.zone);
        if entry.read_only || is_excluded {
            Standing::Drained
        } else if entry.state == InstanceState::Active && !entry.tokens.is_empty() {
            Standing::Active {
                zone: entry.zone.to_string(),
                addr: entry.addr.to_string(),
                tokens: entry.tokens.to_vec(),
            }
        } else {
            Standing::Inactive
        }
    }

    fn publish(&self, status: RowsStatus) {
        if let Some(registry) = self.registry.upgrade() {
            registry.report(&self.ring, &status);
        }
    }

    fn warn(&self, text: &str) {
        tracing::warn!(ring = self.ring.name, "{text}");
    }

    fn is_traced(&self) -> bool {
        self.actors.is_traced()
    }

    fn omits_background_comparison(&self) -> bool {
        self.omitted.background_comparison
    }

    fn omits(&self, rule: Rule) -> bool {
        self.omitted.rules.contains(&rule)
    }
}
