//! Combines the processes and the observations into the stage of each ring and of the fleet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::input::{Process, ProcessRing, Program, Replication, Seed};
use super::inspection::{Endpoint, Inspection, Members, Ring};
use super::observation::{Findings, RingLog, Store, Timing};
use super::ownership::Replicas;
use super::stage::Stage;
use annulus_core::clock::Now;
use annulus_core::kv::StoreKind;
use annulus_core::migration::Peer;
use annulus_core::ring::{Desc, Placement};

/// An inspection, evaluated at one moment.
pub(super) struct Fleet<'a> {
    pub(super) endpoints: &'a BTreeMap<String, Endpoint>,
    /// The processes whose settings were read.
    pub(super) nodes: Vec<Node<'a>>,
    /// The processes to which only a seed leads. They are not among `endpoints` and `nodes`.
    pub(super) outsiders: Vec<Node<'a>>,
    pub(super) rings: Vec<RingView<'a>>,
    pub(super) members: Option<&'a Members>,
    pub(super) seeds: &'a BTreeMap<String, Seed>,
    pub(super) unqueried: &'a BTreeMap<String, String>,
    /// The range of stages in the rings that [count](RingView::counts).
    pub(super) stages: Option<Stages>,
    /// Whether the operator has selected some of the rings.
    pub(super) is_partial: bool,
}

/// The lowest and the highest stage in a group of processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stages {
    pub(super) low: Stage,
    pub(super) high: Stage,
}

/// A process whose settings were read.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    pub(super) url: &'a str,
    pub(super) process: &'a Process,
    pub(super) endpoint: &'a Endpoint,
}

/// A process in its role as an instance or a reader of one ring.
pub(super) struct User<'a> {
    pub(super) node: Node<'a>,
    pub(super) ring: &'a ProcessRing,
    pub(super) stage: Result<Stage, &'static str>,
}

/// One ring with its processes and findings.
pub(super) struct RingView<'a> {
    pub(super) key: &'a str,
    pub(super) name: &'a str,
    pub(super) replication: Option<Replicas>,
    pub(super) old_store: Option<StoreKind>,
    pub(super) users: Vec<User<'a>>,
    /// The stages of the users, or the inferred stage if the ring has no users.
    pub(super) stages: Option<Stages>,
    /// The median stage, which determines the expected content of the stores.
    pub(super) stage: Option<Stage>,
    /// Whether the ring counts towards the stage of the fleet. A ring that is entirely on memberlist does not count
    /// while others migrate, and an inferred stage does not count beside a reported one.
    pub(super) counts: bool,
    pub(super) primary: Store,
    pub(super) log: &'a RingLog,
    pub(super) timing: Timing,
    pub(super) findings: Findings<'a>,
}

impl<'a> Fleet<'a> {
    pub(super) fn of(inspection: &'a Inspection) -> Self {
        let endpoints = &inspection.processes;
        let nodes = Node::all(endpoints);
        let mut rings: Vec<_> = inspection.rings.iter().map(|(key, ring)| RingView::of(key, ring, &nodes)).collect();
        let rank =
            |ring: &RingView<'_>| ring.stages.map(|stages| (!ring.users.is_empty(), stages.low != Stage::Finished));
        let best = rings.iter().filter_map(rank).max();
        for ring in &mut rings {
            ring.counts = best.is_some() && rank(ring) == best;
        }
        let counted = rings.iter().filter(|ring| ring.counts).filter_map(|ring| ring.stages);
        let stages = Stages::of(counted.flat_map(|stages| [stages.low, stages.high]));
        Self {
            endpoints,
            nodes,
            outsiders: Node::all(&inspection.outsiders),
            rings,
            members: inspection.members.as_ref(),
            seeds: &inspection.seeds,
            unqueried: &inspection.unqueried,
            stages,
            is_partial: inspection.is_partial,
        }
    }

    /// Returns `true` if any counted process has reached `stage`.
    pub(super) fn has_reached(&self, stage: Stage) -> bool {
        self.stages.is_some_and(|stages| stages.high >= stage)
    }

    /// Returns `true` if the ring with this key is inspected.
    pub(super) fn has_ring(&self, key: &str) -> bool {
        self.rings.iter().any(|ring| ring.key == key)
    }

    /// Returns `true` if any of these members is in the observed gossip cluster. Two clusters may use the same names, so the
    /// address must be equal too.
    pub(super) fn has_any_member(&self, peers: &[Peer]) -> bool {
        let mut members = self.members.iter().flat_map(|members| members.latest.iter().flatten());
        members.any(|member| peers.iter().any(|peer| peer.name == member.name && peer.ip == member.ip))
    }

    /// Returns the name under which an outsider is blamed. Another cluster may use the same ids as the fleet.
    pub(super) fn outsider_name(&self, outsider: Node<'a>) -> &'a str {
        let is_taken = self.nodes.iter().any(|node| node.name() == outsider.name());
        if is_taken { outsider.url } else { outsider.name() }
    }

    /// Iterates over the users of all rings.
    pub(super) fn users(&self) -> impl Iterator<Item = &User<'a>> {
        self.rings.iter().flat_map(|ring| &ring.users)
    }

    /// Returns the name of the store that the fleet leaves.
    pub(super) fn old_store_name(&self) -> &'static str {
        old_store_name(self.rings.iter().find_map(|ring| ring.old_store))
    }
}

impl Stages {
    fn of(stages: impl Iterator<Item = Stage> + Clone) -> Option<Self> {
        Some(Self { low: stages.clone().min()?, high: stages.max()? })
    }

    /// Returns the highest stage if the processes are between stages.
    pub(super) fn moving_to(self) -> Option<Stage> {
        (self.low != self.high).then_some(self.high)
    }
}

impl<'a> Node<'a> {
    fn all(endpoints: &'a BTreeMap<String, Endpoint>) -> Vec<Self> {
        endpoints
            .iter()
            .filter_map(|(url, endpoint)| Some(Node { url, process: endpoint.process.as_ref().ok()?, endpoint }))
            .collect()
    }

    /// Iterates over the rings that the process's target uses, and those for which its metrics have a client.
    pub(super) fn rings(self) -> impl Iterator<Item = &'a ProcessRing> {
        let revealed = self.process.other_rings.iter().filter(move |ring| {
            self.endpoint.metrics().is_some_and(|metrics| {
                (ring.store == StoreKind::Multi && metrics.clients.iter().any(|client| client.is_of(&ring.spec.key)))
                    || metrics.store_clients.iter().any(|client| client.is_of(ring))
            })
        });
        self.process.rings.iter().chain(revealed)
    }

    /// Returns `true` if the process must be a gossip member.
    pub(super) fn gossips(self) -> bool {
        self.process.gossip.is_needed || self.rings().any(ProcessRing::has_gossip)
    }

    /// Returns whether the process runs memberlist for any purpose, or `None` if that takes metrics that are missing.
    pub(super) fn runs_memberlist(self) -> Option<bool> {
        if self.gossips() {
            return Some(true);
        }
        let metrics = self.endpoint.metrics()?;
        let has_client = metrics.store_clients.iter().any(|client| client.store == StoreKind::Memberlist);
        Some(has_client || metrics.gossip_members > 0)
    }

    /// Returns the host and port of the process's URL.
    pub(super) fn authority(self) -> &'a str {
        let rest = self.url.split_once("://").map_or(self.url, |(_, rest)| rest);
        let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
        authority.rsplit_once('@').map_or(authority, |(_, host)| host)
    }

    /// Returns the process's id in the first ring in which it registers.
    pub(super) fn instance(self) -> Option<&'a str> {
        self.process.rings.iter().find_map(|ring| ring.instance_id.as_deref())
    }

    /// Returns the name under which the process is blamed.
    pub(super) fn name(self) -> &'a str {
        self.instance().unwrap_or(self.url)
    }
}

impl<'a> User<'a> {
    /// Returns the name under which the process is blamed for this ring.
    pub(super) fn name(&self) -> &'a str {
        self.ring.instance_id.as_deref().unwrap_or_else(|| self.node.name())
    }

    pub(super) fn follows_runtime_file(&self) -> bool {
        self.node.process.follows_runtime_file(self.ring)
    }

    /// Returns `true` if the stage differs from the one at the start of the observation.
    pub(super) fn has_changed(&self) -> bool {
        let scrapes = self.node.endpoint.scrapes();
        scrapes.is_some_and(|(first, _)| Stage::of(self.node.process, self.ring, Some(first)) != self.stage)
    }
}

impl<'a> RingView<'a> {
    fn of(key: &'a str, ring: &'a Ring, nodes: &[Node<'a>]) -> Self {
        let mut users = Vec::<User<'a>>::new();
        for &node in nodes {
            users.extend(node.rings().filter(|ring| ring.spec.key == key).map(|ring| User {
                node,
                ring,
                stage: Stage::of(node.process, ring, node.endpoint.metrics()),
            }));
        }
        let log = &ring.log;
        let timing = ring.timing();
        let mut stages: Vec<_> = users.iter().filter_map(|user| user.stage.ok()).collect();
        if users.is_empty() {
            stages.extend(log.infer_stage());
        }
        stages.sort_unstable();
        let stage = stages.get(stages.len() / 2).copied();
        let primary = match stage {
            Some(Stage::Solo | Stage::Wired | Stage::Dual) => Store::Old,
            Some(Stage::Flipped | Stage::Sealed | Stage::Finished) => Store::Gossip,
            None => log.infer_primary(timing),
        };
        let names = [ring.given.name.as_str(), ring.configured.name.as_str()];
        let is_cortex = users.iter().any(|user| user.node.process.program == Program::Cortex);
        let placement = if is_cortex { Placement::Cortex } else { Placement::Dskit };
        let replication = ring.given.replication.or(ring.configured.replication);
        let replication =
            replication.map(|Replication { factor, zone_aware }| Replicas { factor, zone_aware, placement });
        Self {
            key,
            name: names.into_iter().find(|name| !name.is_empty()).unwrap_or(key),
            replication: replication.filter(|_| !log.is_partition_ring),
            old_store: ring.old_store,
            users,
            stages: Stages::of(stages.into_iter()),
            stage,
            counts: false,
            primary,
            log,
            timing,
            findings: log.findings(primary, timing),
        }
    }

    /// Returns the ring in the store that its processes read, unless the latest read failed.
    pub(super) fn primary_value(&self) -> Option<&'a Desc> {
        self.log.store(self.primary).value().ok()
    }

    pub(super) fn store_name(&self, store: Store) -> &'static str {
        match store {
            Store::Old => old_store_name(self.old_store),
            Store::Gossip => StoreKind::Memberlist.as_str(),
        }
    }

    /// Returns the stores that must be readable at the ring's stage.
    pub(super) const fn needed_stores(&self) -> &'static [Store] {
        match self.stage {
            Some(Stage::Solo) => &[Store::Old],
            Some(Stage::Sealed | Stage::Finished) => &[Store::Gossip],
            Some(Stage::Wired | Stage::Dual | Stage::Flipped) | None => &[Store::Old, Store::Gossip],
        }
    }

    /// Returns `true` if both stores are readable and the secondary takes part in the migration, or used to.
    pub(super) fn is_compared(&self) -> bool {
        self.stage.is_some_and(|stage| stage > Stage::Solo)
            && [Store::Old, Store::Gossip].into_iter().all(|store| self.log.store(store).value().is_ok())
    }

    /// Returns `true` if the secondary is readable and is expected to be a copy of the primary.
    pub(super) fn is_mirrored(&self) -> bool {
        self.is_compared() && self.stage.is_some_and(Stage::mirrors)
    }

    /// Returns `true` if a process replaces the ring in the old store with its own view of gossip.
    pub(super) fn is_mirrored_back(&self) -> bool {
        self.users.iter().any(|user| user.stage == Ok(Stage::Flipped))
    }

    /// Iterates over the ring's value in each readable store, with the primary first.
    pub(super) fn values(&self) -> impl Iterator<Item = &'a Desc> + use<'a> {
        [self.primary, self.primary.other()].map(|store| self.log.store(store).value()).into_iter().flatten()
    }

    /// Returns the ids of the queried processes that register in the ring.
    pub(super) fn queried_ids(&self) -> BTreeSet<&'a str> {
        self.users.iter().filter_map(|user| user.ring.instance_id.as_deref()).collect()
    }

    /// Returns the id and address of each live instance. A partition ring has none.
    pub(super) fn instances(&self) -> &[(&'a str, &'a str)] {
        if self.log.is_partition_ring { &[] } else { &self.findings.live }
    }

    /// Returns the id and address of each live instance that belongs to no known process.
    pub(super) fn unchecked(&self) -> Vec<(&'a str, &'a str)> {
        let known = self.queried_ids();
        self.instances().iter().copied().filter(|(id, _)| !known.contains(id)).collect()
    }

    /// Returns the delay until this ring needs another sample, or `None` if it needs none.
    pub(super) fn next_sample(&self, now: Now) -> Option<Duration> {
        let timing = self.timing;
        let found = &self.findings;
        let elapsed = now.mono.saturating_duration_since(self.log.start()?);
        if self.log.observed() < timing.window() {
            return Some(timing.interval().min(timing.window().saturating_sub(elapsed)));
        }
        // A store that has responded gets the chance to make up for failed reads.
        let is_incomplete = |store: &Store| {
            let log = self.log.store(*store);
            log.was_read() && (log.value().is_err() || log.observed() < timing.window())
        };
        let is_pending = self.needed_stores().iter().any(is_incomplete)
            || (!found.silent.is_empty() && !found.is_silence_confirmed)
            || (self.is_compared() && !found.suspects.is_empty())
            || (self.is_mirrored() && !(found.awaited.is_empty() && found.settling.is_empty()));
        (is_pending && self.log.observed() < timing.deadline()).then(|| timing.interval())
    }
}

fn old_store_name(kind: Option<StoreKind>) -> &'static str {
    kind.map_or("the old store", StoreKind::as_str)
}
