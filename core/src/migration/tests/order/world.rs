//! The time, the network and the stored data, which all running requests share.

use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::clock::Now;
use crate::kv::gossip::{GossipConfig, GossipStore};
use crate::kv::{Codecs, LwwMap, RecordCodec, StoreName, Value};
use crate::migration::tests::stores::Central;
use crate::migration::tests::world::secs;
use crate::migration::{Input, MultiConfig, Record};

pub(super) const KEY: &str = "app/key";
const RECORD_KEY: &str = "record";
pub(super) const NODES: usize = 3;

pub(super) type Map = LwwMap<u8>;

/// An input for the core of one node.
pub(super) struct Report {
    pub(super) node: usize,
    pub(super) input: Input,
}

/// Each part has its own lock, because a store runs callbacks that read the time and make reports.
pub(super) struct World {
    /// The settings that all nodes have in common.
    pub(super) config: MultiConfig,
    pub(super) codecs: Arc<Codecs>,
    pub(super) central: Mutex<[Central<Value>; 2]>,
    pub(super) keeps_tombstones: bool,
    /// Each node's copy, if side B is gossip.
    pub(super) gossip: Vec<Mutex<GossipStore>>,
    pub(super) reports: Mutex<Vec<Report>>,
    /// The log, for failures.
    pub(super) log: Mutex<Vec<String>>,
    /// When the request that was polled last can continue.
    pub(super) wakes_at: Mutex<Instant>,
    now: Mutex<Now>,
    rng: Mutex<SmallRng>,
}

impl World {
    pub(super) fn new(seed: u64, second: StoreName) -> Arc<Self> {
        let now = Now { unix: secs(1_800_000_000), ..Now::read() };
        let mut rng = SmallRng::seed_from_u64(seed);
        let codecs = Arc::new(Codecs::default());
        codecs.register("app/", Arc::new(Map::codec()));
        codecs.register_apart(RECORD_KEY, Arc::new(RecordCodec::<Record>::new("annulus.migration.record")));
        // Without prefixes, no backfill or repair can hide a difference.
        let config = MultiConfig {
            secondary: second,
            mirror_enabled: true,
            prefixes: Vec::new(),
            record_key: Some(RECORD_KEY.into()),
            ..MultiConfig::default()
        };
        let copies = if second == StoreName::MEMBERLIST { NODES } else { 0 };
        let copy = |_| Mutex::new(GossipStore::new(GossipConfig::default(), codecs.clone()));
        Arc::new(Self {
            config,
            gossip: (0..copies).map(copy).collect(),
            codecs,
            central: Mutex::new([Central::new(1), Central::new(1)]),
            keeps_tombstones: rng.random(),
            reports: Mutex::default(),
            log: Mutex::default(),
            wakes_at: Mutex::new(now.mono),
            now: Mutex::new(now),
            rng: Mutex::new(rng),
        })
    }

    pub(super) fn now(&self) -> Now {
        *self.now.lock()
    }

    pub(super) fn advance(&self, by: Duration) {
        let mut now = self.now.lock();
        *now = *now + by;
    }

    pub(super) fn random<T>(&self, draw: impl FnOnce(&mut SmallRng) -> T) -> T {
        draw(&mut self.rng.lock())
    }

    pub(super) fn report(&self, node: usize, input: Input) {
        self.reports.lock().push(Report { node, input });
    }

    pub(super) fn note(&self, line: String) {
        self.log.lock().push(line);
    }

    /// Waits for a random time, which is often long enough for several other requests.
    pub(super) async fn travel(&self) {
        let longest = self.random(|rng| [300, 300, 3000, 60_000][rng.random_range(0..4)]);
        let delay = Duration::from_micros(self.random(|rng| rng.random_range(10..longest)));
        *self.wakes_at.lock() = self.now().mono + delay;

        let mut has_waited = false;
        let wait = |_: &mut std::task::Context<'_>| match std::mem::replace(&mut has_waited, true) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        };
        std::future::poll_fn(wait).await;
    }
}
