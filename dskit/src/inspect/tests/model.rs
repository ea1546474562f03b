//! A model of dskit processes, of Consul and of gossip.
//!
//! As in dskit, a mirror write replaces the whole ring: in Consul it overwrites the value, and in gossip it merges the
//! entries and turns those that it lacks into tombstones. The inspector sees gossip with a delay.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::inspect::{
    GossipSettings, Inspection, Metrics, MultiClient, Process, ProcessRing, Program, Replication, Report, RingSpec,
    RingValue, RuntimeFile, Seed, SeedResponse, Stage, Storage, StoreBlock, StoreClient,
};
use annulus_core::clock::Now;
use annulus_core::kv::StoreKind::{Consul, Memberlist, Multi};
use annulus_core::migration::{Peer, PeerKind};
use annulus_core::ring::{Desc, Instance, InstanceState};

const TICK: Duration = Duration::from_millis(250);

/// The name, key and `kvstore` path of each ring.
pub(super) const RINGS: [(&str, &str, &str); 2] = [
    ("ingester", "collectors/ring", "ingester.lifecycler.ring.kvstore"),
    ("distributor", "collectors/distributor", "distributor.ring.kvstore"),
];

pub(super) const ROLES: [&str; 3] = ["distributor", "ingester", "querier"];

pub(super) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns a ring's block that selects the fleet's Consul.
pub(super) fn consul_block(path: &str) -> StoreBlock {
    StoreBlock { path: path.to_owned(), store: Consul, is_selected: true, has_default_address: false, is_ring: true }
}

#[derive(Clone)]
pub(super) struct Member {
    pub(super) id: String,
    ip: String,
    tokens: Arc<[u32]>,
    /// The stage of each ring.
    pub(super) stages: [Stage; 2],
    pub(super) state: InstanceState,
    pub(super) registers: bool,
    /// Whether the process's rings follow from its target.
    pub(super) has_known_rings: bool,
    /// `false` for a process that neither uses a store nor gossips, such as a query frontend.
    pub(super) uses_rings: bool,
    /// Whether a proxy accepts connections to the gossip port while it is closed.
    pub(super) has_sidecar: bool,
    pub(super) is_frozen: bool,
    /// Whether the process is alone in its own gossip cluster.
    pub(super) is_isolated: bool,
    /// Whether the other processes' seeds resolve to this process.
    pub(super) is_seed: bool,
    /// Whether the inspector reaches its limit on contacts before this seed.
    pub(super) is_over_limit: bool,
    /// The only item of `join_members`.
    pub(super) seed: &'static str,
    /// The bucket, or the directory if it starts with a slash.
    pub(super) storage: Option<&'static str>,
    /// The digest of the object store's endpoint.
    pub(super) server: u64,
    pub(super) zone: &'static str,
    /// Whether the inspector is given the process's URL.
    pub(super) is_given: bool,
    /// Whether the inspector finds the process through a seed, unless it is given.
    pub(super) is_outsider: bool,
    /// The share of mirror writes that fail.
    pub(super) failure_rate: f64,
    pub(super) label: &'static str,
    pub(super) verifies: bool,
    /// Whether the process's version has cluster labels.
    pub(super) has_labels: bool,
    pub(super) hash: &'static str,
    pub(super) reloads: bool,
    /// The runtime file, if it is not the one that leads to the process's stage.
    pub(super) runtime: Option<RuntimeFile>,
    /// The clients that belong to neither ring.
    pub(super) other_clients: Vec<StoreClient>,
    /// Changes the result of each scrape.
    pub(super) on_scrape: fn(Metrics) -> Result<Metrics, String>,
    due: Instant,
    /// The mirror writes and errors of each ring.
    counters: [(u64, u64); 2],
}

#[derive(Default)]
pub(super) struct Stores {
    pub(super) consul: Desc,
    pub(super) gossip: Desc,
    /// The recent values of `gossip`. The inspector sees the oldest.
    history: VecDeque<Desc>,
}

pub(super) struct World {
    pub(super) now: Now,
    pub(super) rng: SmallRng,
    pub(super) program: Program,
    /// A required role that no process runs.
    pub(super) missing_role: Option<&'static str>,
    /// Changes each process's configuration before the inspector reads it.
    pub(super) configure: fn(&mut Process),
    pub(super) members: Vec<Member>,
    pub(super) stores: [Stores; 2],
    pub(super) period: Duration,
    pub(super) timeout: Duration,
    pub(super) gossip_delay: Duration,
    /// How far the inspector's wall clock is ahead of the fleet's.
    pub(super) clock_error: Duration,
    pub(super) consul_fails: bool,
    pub(super) gossip_fails: bool,
    created: usize,
}

impl World {
    /// Returns three Mimir processes that have gone through all steps up to `stage`.
    pub(super) fn at(stage: Stage) -> Self {
        Self::new(0, 3, secs(5)).migrated_to(stage)
    }

    pub(super) fn new(seed: u64, members: usize, period: Duration) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let unix = Duration::from_millis(1_800_000_000_000 + rng.random_range(0..1000));
        let mut world = Self {
            now: Now { unix, ..Now::read() },
            rng,
            program: Program::Mimir,
            missing_role: None,
            configure: |_| {},
            members: Vec::new(),
            stores: Default::default(),
            period,
            timeout: secs(60),
            gossip_delay: secs(1),
            clock_error: Duration::ZERO,
            consul_fails: false,
            gossip_fails: false,
            created: 0,
        };
        for _ in 0..members {
            world.join(Stage::Solo);
        }
        world
    }

    pub(super) fn migrated_to(mut self, stage: Stage) -> Self {
        for next in super::STAGES.into_iter().filter(|next| *next <= stage) {
            for member in &mut self.members {
                member.stages = [next; 2];
            }
            self.run(self.period * 2 + self.gossip_delay + secs(1));
        }
        self
    }

    /// Starts a process, which registers with its first heartbeat.
    pub(super) fn join(&mut self, stage: Stage) -> &mut Member {
        let number = self.created;
        self.created += 1;
        let mut tokens: Vec<u32> = (0..4).map(|_| self.rng.random()).collect();
        tokens.sort_unstable();
        let due = self.now.mono + self.period.mul_f64(self.rng.random());
        self.members.push(Member {
            id: format!("i{number}"),
            ip: format!("10.0.0.{number}"),
            tokens: tokens.into(),
            stages: [stage; 2],
            state: InstanceState::Active,
            registers: true,
            has_known_rings: true,
            uses_rings: true,
            has_sidecar: false,
            is_frozen: false,
            is_isolated: false,
            is_seed: false,
            is_over_limit: false,
            seed: "gossip:7946",
            storage: Some("s3:ours"),
            server: 0,
            zone: "",
            is_given: true,
            is_outsider: false,
            failure_rate: 0.0,
            label: "prod",
            verifies: true,
            has_labels: true,
            hash: "a",
            reloads: true,
            runtime: None,
            other_clients: Vec::new(),
            on_scrape: Ok,
            due,
            counters: [(0, 0); 2],
        });
        self.members.last_mut().unwrap()
    }

    /// Starts a process that does not gossip, but is among the seeds.
    pub(super) fn join_idle_seed(&mut self) -> &mut Member {
        let member = self.join(Stage::Solo);
        member.registers = false;
        member.uses_rings = false;
        member.storage = None;
        member.is_seed = true;
        member
    }

    /// Unregisters and stops a process.
    pub(super) fn leave(&mut self, index: usize) {
        self.write(index, false);
        self.members.remove(index);
    }

    pub(super) fn run(&mut self, time: Duration) {
        for _ in 0..time.as_millis().div_ceil(TICK.as_millis()) {
            self.now = self.now + TICK;
            for index in 0..self.members.len() {
                let member = &mut self.members[index];
                if member.registers && !member.is_frozen && member.due <= self.now.mono {
                    member.due += if self.period.is_zero() { secs(86_400) } else { self.period };
                    self.write(index, true);
                }
            }
            for stores in &mut self.stores {
                stores.history.push_back(stores.gossip.clone());
                while TICK * (stores.history.len() as u32 - 1) > self.gossip_delay {
                    stores.history.pop_front();
                }
            }
        }
    }

    /// Writes a member's heartbeat to both rings, or removes its entries.
    pub(super) fn write(&mut self, index: usize, is_registered: bool) {
        let member = &mut self.members[index];
        let now = self.now.unix_secs();
        for (ring, stores) in self.stores.iter_mut().enumerate() {
            let stage = member.stages[ring];
            let reads_gossip = stage >= Stage::Flipped;
            let mut value = if reads_gossip { stores.gossip.clone() } else { stores.consul.clone() };
            let is_alone = reads_gossip && member.is_isolated;
            value.instances.retain(|id, one| !is_alone && !one.state.is_left() && **id != *member.id);
            if is_registered {
                let addr = format!("{}:9095", member.ip).into();
                let tokens = member.tokens.clone();
                value.instances.insert(
                    member.id.as_str().into(),
                    Instance {
                        addr,
                        timestamp: now,
                        tokens,
                        state: member.state,
                        zone: member.zone.into(),
                        ..Instance::default()
                    },
                );
            }
            let fails = stage.mirrors() && self.rng.random_bool(member.failure_rate);
            member.counters[ring].0 += u64::from(stage.mirrors());
            member.counters[ring].1 += u64::from(fails);
            let is_mirrored = stage.mirrors() && !fails;
            if (reads_gossip || is_mirrored) && !member.is_isolated {
                merge(&mut stores.gossip, &value, now);
            }
            if !reads_gossip || is_mirrored {
                stores.consul = value;
            }
        }
    }

    pub(super) fn process(&self, member: &Member) -> Process {
        let mut process = Process {
            program: self.program,
            rings: Vec::new(),
            other_rings: Vec::new(),
            blocks: Vec::new(),
            roles: ROLES.into_iter().filter(|role| Some(*role) != self.missing_role).map(str::to_owned).collect(),
            required_roles: ROLES.into(),
            storage: member.storage.map(|name| Storage {
                location: name.to_owned(),
                is_directory: name.starts_with('/'),
                server: member.server,
            }),
            gossip: GossipSettings {
                node_name: member.id.clone(),
                label: member.has_labels.then(|| member.label.to_owned()),
                verification_disabled: !member.verifies,
                seeds: (member.stages != [Stage::Solo; 2]).then(|| member.seed.to_owned()).into_iter().collect(),
                never_rejoins: false,
                is_needed: member.has_known_rings && member.stages != [Stage::Solo; 2],
            },
            has_runtime_file: true,
        };
        for ((name, key, path), stage) in RINGS.into_iter().zip(member.stages).filter(|_| member.uses_rings) {
            let mut ring = ProcessRing {
                spec: RingSpec {
                    name: name.to_owned(),
                    key: key.to_owned(),
                    heartbeat_period: Some(self.period),
                    heartbeat_timeout: Some(self.timeout),
                    replication: Some(Replication { factor: 2, zone_aware: false }),
                },
                path: path.to_owned(),
                instance_id: member.registers.then(|| member.id.clone()),
                unset_tokens_file: None,
                store: match stage {
                    Stage::Solo => Consul,
                    Stage::Finished => Memberlist,
                    _ => Multi,
                },
                prefix: "collectors/".to_owned(),
                addresses: vec!["consul:8500".to_owned()],
                primary: Some(Consul),
                secondary: Some(Memberlist),
                mirror_enabled: false,
            };
            if !process.follows_runtime_file(&ring) {
                ring.mirror_enabled = stage.mirrors();
                if stage >= Stage::Flipped {
                    (ring.primary, ring.secondary) = (ring.secondary, ring.primary);
                }
            }
            process.blocks.push(StoreBlock { is_selected: stage != Stage::Finished, ..consul_block(path) });
            let rings = if member.has_known_rings { &mut process.rings } else { &mut process.other_rings };
            rings.push(ring);
        }
        (self.configure)(&mut process);
        process
    }

    /// Adds the processes whose URLs are given, and scrapes them.
    pub(super) fn begin(&self) -> Inspection {
        let mut inspection = Inspection::new();
        for member in self.members.iter().filter(|member| member.is_given) {
            inspection.add_process(&member.url(), Ok(self.process(member)));
        }
        for member in self.members.iter().filter(|member| member.is_outsider && !member.is_given) {
            inspection.add_outsider(&member.url(), self.process(member), (member.on_scrape)(member.metrics()));
        }
        self.scrape(&mut inspection);
        inspection
    }

    pub(super) fn scrape(&self, inspection: &mut Inspection) {
        for member in &self.members {
            inspection.record_metrics(&member.url(), (member.on_scrape)(member.metrics()));
        }
    }

    pub(super) fn sample(&self, inspection: &mut Inspection) {
        let gossips = |member: &&Member| member.stages != [Stage::Solo; 2] && !member.is_isolated;
        let peer = |member: &Member| Peer {
            name: format!("{}-0badf00d", member.id),
            ip: member.ip.parse().ok(),
            kind: PeerKind::Foreign,
        };
        let peers: Vec<_> = self.members.iter().filter(gossips).map(peer).collect();
        let gossip_fails = self.gossip_fails || peers.is_empty();
        let label = self.members.first().map_or("", |member| member.label);
        inspection.record_members(label, if gossip_fails { Err("connection refused".to_owned()) } else { Ok(peers) });
        let seeds = self.members.iter().filter(|member| member.is_seed && !gossips(member) && !gossip_fails);
        let response = |member: &Member| match member.stages {
            _ if member.is_over_limit => SeedResponse::OverLimit,
            [Stage::Solo, Stage::Solo] if member.has_sidecar => SeedResponse::Rejected,
            [Stage::Solo, Stage::Solo] => SeedResponse::Unreachable,
            _ if member.label == label || !member.verifies => SeedResponse::Members(vec![peer(member)]),
            _ => SeedResponse::Rejected,
        };
        let seed = |member: &Member| Seed { response: response(member), processes: vec![member.url()] };
        inspection.record_seeds(seeds.map(|member| (format!("{}:7946", member.ip), seed(member))).collect());
        let read = |fails: bool, ring: Option<&Desc>| match ring.filter(|ring| !ring.instances.is_empty()) {
            _ if fails => Err("connection refused".to_owned()),
            Some(ring) => Ok(RingValue::Instances(ring.clone())),
            None => Ok(RingValue::Absent),
        };
        for ((_, key, _), stores) in RINGS.into_iter().zip(&self.stores) {
            let old = read(self.consul_fails, Some(&stores.consul));
            let gossip = read(gossip_fails, stores.history.front());
            inspection.record_ring(self.inspector_time(), key, old, gossip);
        }
    }

    /// Samples until the inspection is complete, and calls `event` with the number of each round before it.
    pub(super) fn observe(&mut self, inspection: &mut Inspection, mut event: impl FnMut(&mut Self, usize)) {
        for round in 0..1000 {
            event(self, round);
            self.sample(inspection);
            match inspection.next_sample(self.inspector_time()) {
                Some(delay) => self.watch(inspection, delay),
                None => return,
            }
        }
        panic!("the observation does not end");
    }

    /// Runs the fleet, and records the watched rings from Consul after each tick.
    fn watch(&mut self, inspection: &mut Inspection, time: Duration) {
        let watched = inspection.watched_rings();
        let end = self.now.mono + time;
        while self.now.mono < end {
            self.run(TICK);
            for ((_, key, _), stores) in RINGS.into_iter().zip(&self.stores) {
                if !self.consul_fails && watched.iter().any(|one| one == key) {
                    inspection.record_old_ring(key, RingValue::Instances(stores.consul.clone()));
                }
            }
        }
    }

    pub(super) fn inspect_during(&mut self, event: impl FnMut(&mut Self, usize)) -> Inspection {
        let mut inspection = self.begin();
        self.observe(&mut inspection, event);
        self.scrape(&mut inspection);
        while let Some(delay) = inspection.next_scrape() {
            self.run(delay);
            self.scrape(&mut inspection);
        }
        inspection
    }

    pub(super) fn inspect(&mut self) -> Report {
        self.inspect_during(|_, _| {}).report(&[])
    }

    fn inspector_time(&self) -> Now {
        Now { unix: self.now.unix + self.clock_error, ..self.now }
    }
}

impl Member {
    pub(super) fn url(&self) -> String {
        format!("http://{}:8080", self.ip)
    }

    pub(super) fn metrics(&self) -> Metrics {
        let primary = |stage| if stage >= Stage::Flipped { Memberlist } else { Consul };
        let rings = (0..RINGS.len()).filter(|ring| !matches!(self.stages[*ring], Stage::Solo | Stage::Finished));
        let client = |ring: usize| MultiClient {
            name: RINGS[ring].0.to_owned(),
            ring: Some(RINGS[ring].1.to_owned()),
            primary: primary(self.stages[ring]),
            mirror_enabled: self.stages[ring].mirrors(),
            writes: self.counters[ring].0,
            errors: self.counters[ring].1,
        };
        let store_clients = RINGS.into_iter().zip(self.stages).map(|((name, key, _), stage)| StoreClient {
            name: name.to_owned(),
            ring: Some(key.to_owned()),
            store: primary(stage),
            is_ha_tracker: false,
        });
        let stage = self.stages[0];
        let file = RuntimeFile { primary: Some(primary(stage)), mirror_enabled: Some(stage.mirrors()) };
        Metrics {
            clients: rings.map(client).collect(),
            store_clients: store_clients.filter(|_| self.uses_rings).chain(self.other_clients.clone()).collect(),
            gossip_members: match self.stages {
                [Stage::Solo, Stage::Solo] => 0,
                _ if self.is_isolated => 1,
                _ => 2,
            },
            runtime_hash: Some(self.hash.to_owned()),
            runtime_reload_ok: Some(self.reloads),
            runtime: Some(Ok(self.runtime.unwrap_or(file))),
        }
    }
}

/// Applies a local write to gossip: newer entries win, and missing entries become tombstones.
fn merge(gossip: &mut Desc, value: &Desc, now: i64) {
    let before = gossip.clone();
    for (id, one) in value.live() {
        if before.instances.get(id).is_none_or(|known| known.timestamp < one.timestamp) {
            gossip.instances.insert(id.clone(), one.clone());
        }
    }
    for (id, one) in before.live().filter(|(id, _)| !value.instances.contains_key(id)) {
        let tombstone = Instance { state: InstanceState::Left, timestamp: now, tokens: Arc::default(), ..one.clone() };
        gossip.instances.insert(id.clone(), tombstone);
    }
}
