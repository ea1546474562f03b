//! The fleet that a seed draws, and the configuration of its nodes.

use std::time::Duration;

use annulus::config::{Config, StoreName};
use annulus::ring::LookupStrategy;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::Seconds;

/// The name of the central store.
pub(super) const SERVER: &str = "alpha";
pub(super) const ZONES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Store {
    Gossip,
    Central,
}

impl Store {
    pub(super) fn name(self) -> StoreName {
        let name = match self {
            Self::Gossip => "memberlist",
            Self::Central => SERVER,
        };
        name.parse().unwrap()
    }

    pub(super) fn other(self) -> Self {
        match self {
            Self::Gossip => Self::Central,
            Self::Central => Self::Gossip,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) seed: u64,
    /// The store that the nodes read at first.
    pub(super) primary: Store,
    /// Whether the nodes also write to the other store, and can flip to it.
    pub(super) mirrors: bool,
    /// The number of nodes that join the ring. They have the lowest numbers.
    pub(super) instances: usize,
    /// Also counts a node that only reads the ring, if there is one.
    pub(super) nodes: usize,
    pub(super) zone_aware: bool,
    pub(super) strategy: LookupStrategy,
    /// The heartbeat timeouts after which an instance is forgotten.
    pub(super) auto_forget: Option<Seconds>,
    pub(super) unregisters: bool,
    pub(super) period: Seconds,
    pub(super) timeout: Seconds,
    pub(super) min_ready: Seconds,
    /// Whether a cut refuses and resets connections. Otherwise they hang.
    pub(super) cuts_reject: bool,
}

impl Setup {
    /// Of four consecutive seeds, two have the ring in gossip, one in a central store, and one in both.
    pub(super) fn of(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mirrors = seed % 4 == 3;
        let is_central = seed % 4 == 1 || (mirrors && rng.random());
        let instances = rng.random_range(3..=6);
        let period = if seed % 9 == 8 { 15 } else { 5 };
        Self {
            seed,
            primary: if is_central { Store::Central } else { Store::Gossip },
            mirrors,
            instances,
            nodes: instances + usize::from(rng.random_bool(0.25)),
            zone_aware: rng.random_bool(0.4),
            strategy: if rng.random_bool(0.15) { LookupStrategy::Dskit } else { LookupStrategy::default() },
            auto_forget: rng.random_bool(0.5).then_some(2),
            unregisters: rng.random_bool(0.7),
            period,
            timeout: 4 * period,
            min_ready: if rng.random() { period } else { 0 },
            cuts_reject: rng.random_bool(0.3),
        }
    }

    pub(super) fn uses(&self, store: Store) -> bool {
        self.mirrors || self.primary == store
    }

    /// Returns whether lookups skip an instance whose member is dead or has left.
    pub(super) fn heeds_members(&self) -> bool {
        !self.uses(Store::Central) && self.strategy != LookupStrategy::Dskit
    }

    /// Returns the documented timeout of a request to the central store.
    pub(super) fn request_timeout(&self) -> Seconds {
        ((self.timeout + 2) / 3).min(10)
    }

    pub(super) fn configure(&self, number: usize, config: &mut Config) {
        config.node.zone = format!("zone-{}", number % ZONES);
        if self.mirrors {
            config.kv.set_multi(self.primary.name(), self.primary.other().name());
        } else {
            config.kv.set_store(self.primary.name());
        }

        let ring = &mut config.rings[0];
        ring.join = number < self.instances;
        ring.num_tokens = 4;
        ring.zone_awareness_enabled = self.zone_aware;
        ring.lookup_strategy = self.strategy;
        ring.auto_forget_unhealthy_periods = self.auto_forget.unwrap_or(0) as u32;
        ring.unregister_on_shutdown = self.unregisters;
        ring.heartbeat_period = duration(self.period);
        ring.heartbeat_timeout = duration(self.timeout);
        ring.min_ready_duration = duration(self.min_ready);

        // The timers that heal a split keep their default ratio to the heartbeat timeout. Probes keep their defaults.
        let gossip = &mut config.memberlist;
        gossip.rejoin_interval = duration(self.timeout / 2);
        gossip.pull_push_interval = Some(duration(self.timeout / 2));
        gossip.max_join_backoff = duration(self.timeout);
    }
}

pub(super) fn duration(seconds: Seconds) -> Duration {
    Duration::from_secs(seconds.try_into().unwrap())
}

/// Returns a node's id, which is also its name in gossip.
pub(super) fn id(number: usize) -> String {
    format!("node-{number}")
}
