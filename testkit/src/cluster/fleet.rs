//! Nodes of one fleet in this process, over real sockets of the loopback interface, with short timings.

#![allow(dead_code, unreachable_pub, clippy::unwrap_used, reason = "every test uses its own part of this")]

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use annulus::config::{Config, RingConfig};
use annulus::kv::{StoreKind, StoreName};
use annulus::node::Members;
use annulus::ring::InstanceState;
use annulus::stores::memory::Memory;
use annulus::swim::MemberState;
use annulus::{Node, NodeBuilder, Operation, key_hash};

pub use crate::cluster::runtime_file::{FLIPPED, MIRROR, RuntimeFile, WIRED};
use crate::wait_until;

/// The ring of every fleet.
pub const RING: &str = "ingester";

/// The ring's key in every store.
pub const RING_KEY: &str = "collectors/ring";

/// A timeout that only a hang reaches, even on a busy machine. Tests assert nothing about shorter times.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// Waits until `condition` is true. On timeout, fails the test with a message that includes `what`.
pub async fn until(what: &str, condition: impl AsyncFnMut() -> bool) {
    assert!(wait_until(WAIT_TIMEOUT, condition).await, "timed out after {WAIT_TIMEOUT:?} waiting until {what}");
}

/// Like [`until`], but prints the last observed state on failure.
pub async fn until_with_state<T: std::fmt::Debug>(
    what: &str,
    seen: impl Fn() -> T,
    condition: impl AsyncFnMut() -> bool,
) {
    assert!(
        wait_until(WAIT_TIMEOUT, condition).await,
        "timed out after {WAIT_TIMEOUT:?} waiting until {what}: {:?}",
        seen()
    );
}

/// A configuration with short timings, for a node with this number, counted from 1.
pub fn config(number: usize) -> Config {
    let ms = |millis| Some(Duration::from_millis(millis));
    let mut config = Config::default();
    config.node.id = id(number);
    config.node.zone = format!("zone-{}", ["a", "b", "c"][(number - 1) % 3]);
    config.node.address = format!("127.0.0.1:{}", 20_000 + number);
    let memberlist = &mut config.memberlist;
    memberlist.bind_addr = vec![IpAddr::V4(Ipv4Addr::LOCALHOST)];
    memberlist.bind_port = 0;
    memberlist.gossip_interval = ms(50);
    memberlist.probe_interval = ms(300);
    memberlist.probe_timeout = ms(150);
    memberlist.suspicion_mult = Some(3);
    memberlist.pull_push_interval = ms(5_000);
    memberlist.leave_timeout = Duration::from_secs(5);
    config.kv.store = StoreKind::Memberlist;
    config.kv.consul.watch_rate_limit = 0.0;
    config.rings = vec![RingConfig::named(RING).with(|ring| {
        ring.key = "ring".into();
        ring.replication_factor = 3;
        ring.num_tokens = 64;
        ring.heartbeat_period = Duration::from_secs(1);
        ring.heartbeat_timeout = Duration::from_secs(5);
        ring.min_ready_duration = Duration::ZERO;
    })];
    config.runtime_config.period = Duration::from_millis(100);
    config.http.listen = String::new();
    config
}

/// The id of a node.
pub fn id(number: usize) -> String {
    format!("node-{number}")
}

/// Configures a multi store with this primary and secondary.
pub fn two_stores(config: &mut Config, primary: StoreKind, secondary: StoreKind) {
    config.kv.store = StoreKind::Multi;
    config.kv.multi.primary = primary;
    config.kv.multi.secondary = secondary;
}

type Customise = Box<dyn Fn(usize, &mut Config) + Send + Sync>;

/// The nodes of one fleet and their shared state.
pub struct Fleet {
    /// The store of `kv.store: inmemory`.
    pub memory: Memory,
    /// The nodes in start order, excluding those removed with `take`.
    pub nodes: Vec<Node>,
    customise: Customise,
}

impl Fleet {
    /// Creates an empty fleet. `customise` is called with the number and configuration of each node that starts.
    pub fn empty(customise: impl Fn(usize, &mut Config) + Send + Sync + 'static) -> Self {
        Self { memory: Memory::new(), nodes: Vec::new(), customise: Box::new(customise) }
    }

    /// Starts nodes 1 to `count` and waits until each sees all of them, as members and in the ring.
    pub async fn start(count: usize, customise: impl Fn(usize, &mut Config) + Send + Sync + 'static) -> Self {
        let mut fleet = Self::empty(customise);
        for number in 1..=count {
            fleet.add(number).await;
        }
        fleet.complete().await;
        fleet
    }

    /// Returns the configuration for a new node with this number. Its seeds are the fleet's current nodes.
    pub fn config(&self, number: usize) -> Config {
        let mut config = config(number);
        config.memberlist.join_members =
            self.nodes.iter().filter_map(Node::gossip_addr).map(|addr| addr.to_string()).collect();
        (self.customise)(number, &mut config);
        config
    }

    /// Returns a builder for a new node with this number, using the fleet's configuration and in-memory store.
    pub fn builder(&self, number: usize) -> NodeBuilder {
        let config = self.config(number);
        Node::builder(config).memory_store(self.memory.clone())
    }

    /// Starts a node.
    pub async fn add(&mut self, number: usize) -> Node {
        let node = self.builder(number).start().await.unwrap_or_else(|error| panic!("node {number}: {error}"));
        self.nodes.push(node.clone());
        node
    }

    /// Removes a node from the list. It keeps running until it is stopped or its last handle is dropped.
    pub fn take(&mut self, id: &str) -> Node {
        let place = self.nodes.iter().position(|node| node.id() == id).expect("a node of this fleet");
        self.nodes.remove(place)
    }

    /// Restarts a node gracefully with gossip as its only store, as in the last step of a migration.
    pub async fn tear_down(&mut self, number: usize) -> Node {
        let report = self.take(&id(number)).leave().await;
        assert!(report.unfinished.is_empty(), "{report:?}");
        let mut config = self.config(number);
        config.kv.store = StoreKind::Memberlist;
        config.migration.teardown = true;
        let node = Node::builder(config).start().await.unwrap();
        self.nodes.push(node.clone());
        node
    }

    /// Waits until every node sees exactly the listed nodes as healthy and ACTIVE, with the same tokens. Nodes that
    /// gossip must also see them as members.
    pub async fn complete(&self) {
        let count = self.nodes.len();
        for node in &self.nodes {
            until_with_state(
                &format!("the ring of {} has {count} instances", node.id()),
                || ring_text(node),
                async || is_complete(node, count),
            )
            .await;
            if node.gossip_addr().is_some() {
                until_with_state(
                    &format!("{} has {count} members", node.id()),
                    || live_members(node),
                    async || live_members(node).len() == count,
                )
                .await;
            }
        }
        until("all see the same ring", async || {
            let mut digests = self.nodes.iter().map(|node| node.ring(RING).unwrap().snapshot().digest());
            let first = digests.next();
            digests.all(|digest| Some(digest) == first)
        })
        .await;
    }

    /// Waits until `store` is the primary on every node and the switch is complete.
    pub async fn primary(&self, store: impl Into<StoreName>) {
        let store: StoreName = store.into();
        for node in &self.nodes {
            until_with_state(
                &format!("{} reads {store}", node.id()),
                || node.migration(),
                async || {
                    node.migration().is_some_and(|status| status.primary == store && status.pending_flip.is_none())
                },
            )
            .await;
        }
    }

    /// Waits until every node has mirroring enabled, has finished its backfill and has delivered its queued writes.
    pub async fn mirrored(&self) {
        // Under a workload on a busy machine, the queue may never be empty. It then suffices that all its writes are
        // much newer than this call.
        let begun = tokio::time::Instant::now();
        let is_newer = |age_ms| Duration::from_millis(age_ms) + Duration::from_secs(10) < begun.elapsed();
        for node in &self.nodes {
            until_with_state(
                &format!("the mirror of {} is complete", node.id()),
                || node.migration(),
                async || {
                    node.migration().is_some_and(|status| {
                        let is_delivered = status.outbox_len == 0 || is_newer(status.oldest_outbox_age_ms);
                        status.mirror_enabled && status.backfill.verified && is_delivered
                    })
                },
            )
            .await;
        }
    }

    /// Waits until every node has written two more heartbeats and its latest heartbeat has succeeded.
    pub async fn wait_for_heartbeats(&self) {
        let own = |node: &Node| node.ring(RING).unwrap().own().unwrap();
        // Take all baselines first, so that the waits overlap.
        let before: Vec<u64> = self.nodes.iter().map(|node| own(node).heartbeats).collect();
        for (node, before) in self.nodes.iter().zip(before) {
            let goes_on = async || own(node).heartbeats >= before + 2 && own(node).last_error.is_none();
            until_with_state(&format!("heartbeats of {} go on", node.id()), || own(node), goes_on).await;
        }
    }

    /// Calls `look` on every node repeatedly for `time`.
    pub async fn poll_for(&self, time: Duration, look: impl Fn(&Node)) {
        let end = tokio::time::Instant::now() + time;
        while tokio::time::Instant::now() < end {
            self.nodes.iter().for_each(&look);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Checks for `time` that no node loses an instance and that lookups succeed.
    pub async fn assert_stable_for(&self, time: Duration) {
        self.poll_for(time, |node| {
            assert!(is_complete(node, self.nodes.len()), "{}: {:?}", node.id(), ring_text(node));
            node.ring(RING).unwrap().get(key_hash("any"), Operation::Write).unwrap();
        })
        .await;
    }

    /// Stops all nodes at once, without leaving.
    pub async fn stop(self) {
        for node in &self.nodes {
            node.stop().await;
        }
    }
}

/// Whether a node's ring has exactly this many instances, all healthy and ACTIVE.
pub fn is_complete(node: &Node, count: usize) -> bool {
    let snapshot = node.ring(RING).unwrap().snapshot();
    snapshot.instances().len() == count
        && snapshot.instances().iter().all(|instance| {
            instance.state == InstanceState::Active
                && snapshot.is_healthy(&instance.id, Operation::Write)
                && !instance.tokens.is_empty()
        })
}

/// Summarises a node's ring for failure messages.
pub fn ring_text(node: &Node) -> Vec<String> {
    let snapshot = node.ring(RING).unwrap().snapshot();
    let text = |instance: &annulus::ring::RingInstance| {
        format!("{} {} healthy={}", instance.id, instance.state, snapshot.is_healthy(&instance.id, Operation::Write))
    };
    snapshot.instances().iter().map(text).collect()
}

/// The ids of the instances in a node's ring.
pub fn ring_ids(node: &Node) -> Vec<String> {
    node.ring(RING).unwrap().snapshot().instances().iter().map(|instance| instance.id.to_string()).collect()
}

/// Returns the names of a node's alive and suspect members.
pub fn live_members(node: &Node) -> Vec<String> {
    names(&node.members(), |state| matches!(state, MemberState::Alive | MemberState::Suspect))
}

/// The state of a member as a node sees it.
pub fn member_state(node: &Node, name: &str) -> Option<MemberState> {
    node.members().list.iter().find(|member| member.name.to_string() == name).map(|member| member.state)
}

fn names(members: &Arc<Members>, wanted: impl Fn(MemberState) -> bool) -> Vec<String> {
    members.list.iter().filter(|member| wanted(member.state)).map(|member| member.name.to_string()).collect()
}

/// Tokens and registration time by instance id. Together they identify an instance.
pub type Identities = BTreeMap<String, (Arc<[u32]>, i64)>;

/// See [`Identities`].
pub fn identities(node: &Node) -> Identities {
    let snapshot = node.ring(RING).unwrap().snapshot();
    let identity = |instance: &annulus::ring::RingInstance| {
        (instance.id.to_string(), (instance.tokens.clone(), instance.registered_timestamp))
    };
    snapshot.instances().iter().map(identity).collect()
}

/// Records every node's view, for later comparison.
pub fn all_identities(fleet: &Fleet) -> Vec<Identities> {
    fleet.nodes.iter().map(identities).collect()
}

/// Asserts that every node sees the same instances as in `before`, with the same tokens and registration times.
pub fn assert_same_identities(fleet: &Fleet, before: &[Identities]) {
    for (node, before) in fleet.nodes.iter().zip(before) {
        assert_eq!(identities(node), *before, "instance identities changed, seen from {}", node.id());
    }
}

/// Restarts of one actor so far.
pub fn restarts(node: &Node, actor: &str) -> u64 {
    node.actors().iter().find(|status| status.name == actor).map_or(0, annulus::node::ActorStatus::total_restarts)
}

/// Formats an address for `join_members`.
pub fn seed(addr: SocketAddr) -> Vec<String> {
    vec![addr.to_string()]
}
