//! Tests the incident that cluster labels prevent. A seed dies, a node of another cluster gets its address, and the
//! survivors keep contacting that address. Both clusters store a ring under the same key, as two installations of one
//! program do.
//!
//! Two clusters each lose their first node, and each starts a new node at the address of the other's dead one. Without
//! labels the clusters merge, and with labels they stay apart. Each step of a label rollout must behave as the table in
//! docs/labels.md describes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use annulus::Node;
use annulus::config::{Config, MemberlistConfig};
use annulus::kv::StoreKind;
use annulus_core::test_support::label_step::Step;
use annulus_testkit::checks::json_map::{set_entry, values};
use annulus_testkit::cluster::fleet::{
    FLIPPED, Fleet, MIRROR, RING, RING_KEY, RuntimeFile, live_members, ring_text, two_stores, until, until_with_state,
};
use annulus_testkit::peers::loopback::Loopback;

/// All nodes gossip on one port, as pods do.
const PORT: u16 = 7946;

/// The number of refused packets and streams needed to conclude that nothing gets through.
const MANY: u64 = 20;

/// A test cluster. Its node 1 dies, and a newcomer then starts at the address of the other cluster's dead node 1.
struct Cluster {
    name: &'static str,
    /// The number of live nodes, both before node 1 dies and after the newcomer starts.
    size: usize,
    fleet: Fleet,
    _homes: Arc<Vec<Loopback>>,
}

impl Cluster {
    /// Creates two empty clusters. `customise` is called for each node with its cluster's name and its number.
    fn pair(size: usize, customise: impl Fn(&str, usize, &mut Config) + Clone + Send + Sync + 'static) -> (Self, Self) {
        let homes = Arc::new((0..2 * size).map(|_| Loopback::lease()).collect::<Vec<_>>());
        let ips: Vec<IpAddr> = homes.iter().map(Loopback::ip).collect();
        let (ours, theirs) = ips.split_at(size);
        let cluster = |name: &'static str, own: &[IpAddr], other: &[IpAddr]| {
            let at: Vec<IpAddr> = own.iter().chain(&other[..1]).copied().collect();
            let customise = customise.clone();
            let fleet = Fleet::empty(move |number, config| {
                config.node.id = format!("{name}-{number}");
                let memberlist = &mut config.memberlist;
                memberlist.bind_addr = vec![at[number - 1]];
                memberlist.bind_port = PORT;
                // Keep reconnecting to the original seeds.
                memberlist.rejoin_interval = Duration::from_secs(1);
                memberlist.pull_push_interval = Some(Duration::from_secs(1));
                customise(name, number, config);
            });
            Self { name, size, fleet, _homes: homes.clone() }
        };
        (cluster("a", ours, theirs), cluster("b", theirs, ours))
    }

    /// Starts all nodes but the newcomer, and writes a value.
    async fn start(&mut self) {
        for number in 1..=self.size {
            self.fleet.add(number).await;
        }
        self.fleet.complete().await;
        set_entry(&self.fleet.nodes[0], &self.key(), "owner", self.name).await;
    }

    /// Returns a key that only this cluster writes.
    fn key(&self) -> String {
        format!("belongs-to-{}", self.name)
    }

    fn id(&self, number: usize) -> String {
        format!("{}-{number}", self.name)
    }

    /// Returns the node that reuses the address of the other cluster's dead node, and so receives that cluster's
    /// gossip.
    fn newcomer(&self) -> &Node {
        self.fleet.nodes.last().unwrap()
    }

    /// Stops node 1 abruptly. It sends no leave message, and its instance stays in the ring.
    async fn lose_the_first(&mut self) -> Node {
        let node = self.fleet.take(&self.id(1));
        node.stop().await;
        node
    }

    /// Lists the members, instances and keys that have leaked from cluster `other` to `node`.
    async fn has_of(&self, node: &Node, other: &Self) -> Vec<String> {
        let mut has = foreign(node, other.name);
        if let Ok(Some(map)) = values(node).get(&other.key()).await {
            has.push(format!("the key {}: {:?}", other.key(), map.get("owner")));
        }
        has
    }

    /// Waits until every node has members, instances and keys of the other cluster.
    async fn is_invaded_by(&self, other: &Self) {
        for node in &self.fleet.nodes {
            let seen = Mutex::new(Vec::new());
            until_with_state(
                &format!("{} has members, instances and a key of {}", node.id(), other.name),
                || (seen.lock().unwrap().clone(), node.labels()),
                async || {
                    let has = self.has_of(node, other).await;
                    let kinds: BTreeSet<_> =
                        has.iter().map(|what| what.split(' ').nth(1).unwrap().to_owned()).collect();
                    *seen.lock().unwrap() = has;
                    kinds.len() == 3
                },
            )
            .await;
        }
    }

    /// Asserts that no node has data from the other cluster.
    async fn is_clean_of(&self, other: &Self) {
        for node in &self.fleet.nodes {
            let has = self.has_of(node, other).await;
            assert!(has.is_empty(), "{} has data from {}: {has:#?}", node.id(), other.name);
        }
    }

    /// Waits until the newcomer has refused many messages with this label.
    async fn refuses(&self, label: &str) {
        let node = self.newcomer();
        let refused = || node.labels().unwrap().refused.get(label).copied().unwrap_or_default();
        let before = refused();
        until_with_state(
            &format!("{} refuses the label {label:?}", node.id()),
            || node.labels(),
            async || refused() >= before + MANY,
        )
        .await;
        assert!(node.metrics().contains(&format!("annulus_foreign_label_total{{label=\"{label}\"}}")));
    }
}

/// Stops the first node of each cluster. Each cluster then starts a new node at the address of the other's stopped
/// node.
async fn swap_addresses(a: &mut Cluster, b: &mut Cluster) {
    let from_a = a.lose_the_first().await;
    let from_b = b.lose_the_first().await;
    for (cluster, freed) in [(&mut *a, &from_b), (b, &from_a)] {
        let node = cluster.fleet.add(cluster.size + 1).await;
        assert_eq!(node.gossip_addr(), freed.gossip_addr(), "the address is used again");
    }
}

/// Returns the members and instances known to `node` whose names start with the name of `cluster`.
fn foreign(node: &Node, cluster: &str) -> Vec<String> {
    let begin = format!("{cluster}-");
    let members = node.members().list.iter().map(|member| format!("the member {}", member.name)).collect::<Vec<_>>();
    let desc = node.ring(RING).unwrap().desc();
    let instances = desc.instances.keys().map(|id| format!("the instance {id}"));
    let all = members.into_iter().chain(instances);
    all.filter(|what| what.rsplit(' ').next().is_some_and(|name| name.starts_with(&begin))).collect()
}

/// Polls nodes continuously and records any data from another cluster.
struct Witness {
    tasks: Vec<tokio::task::JoinHandle<()>>,
    seen: Arc<Mutex<BTreeSet<String>>>,
}

impl Witness {
    fn new() -> Self {
        Self { tasks: Vec::new(), seen: Arc::default() }
    }

    fn watch(&mut self, nodes: &[Node], other: &'static str) {
        for node in nodes {
            let node = node.clone();
            let seen = self.seen.clone();
            self.tasks.push(tokio::spawn(async move {
                loop {
                    let has = foreign(&node, other).into_iter().map(|what| format!("{}: {what}", node.id()));
                    seen.lock().unwrap().extend(has);
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }));
        }
    }

    fn assert_nothing(self) {
        self.tasks.iter().for_each(tokio::task::JoinHandle::abort);
        let seen = self.seen.lock().unwrap();
        assert!(seen.is_empty(), "{seen:#?}");
    }
}

/// Configures a node of cluster "a", which migrates its ring from the store `from` to gossip.
fn migrates(config: &mut Config, from: StoreKind, runtime: &str) {
    two_stores(config, from, StoreKind::Memberlist);
    config.runtime_config.file = vec![runtime.to_owned()];
    config.rings[0].unregister_on_shutdown = false;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unlabelled_clusters_merge_on_a_reused_address_and_the_flip_exposes_foreign_instances() {
    let runtime = RuntimeFile::new(MIRROR);
    let path = runtime.path();
    let (mut a, mut b) = Cluster::pair(3, move |name, _, config| {
        if name == "a" {
            migrates(config, StoreKind::InMemory, &path);
        }
    });
    a.start().await;
    a.fleet.mirrored().await;
    b.start().await;
    swap_addresses(&mut a, &mut b).await;

    // The memberships have merged, and nodes that read gossip see both rings.
    for cluster in [&a, &b] {
        for node in &cluster.fleet.nodes {
            let what = format!("{} has the members of both clusters", node.id());
            until_with_state(&what, || live_members(node), async || live_members(node).len() == 6).await;
            assert!(node.labels().unwrap().refused.is_empty());
        }
    }
    b.is_invaded_by(&a).await;

    // Nodes that still read the old store see an unchanged ring. Only the parity check shows the problem.
    for node in &a.fleet.nodes {
        assert!(
            node.ring(RING).unwrap().desc().instances.keys().all(|id| id.starts_with("a-")),
            "{:?}",
            ring_text(node)
        );
        let seen = Mutex::new(None);
        until_with_state(
            "the comparison shows the strangers",
            || seen.lock().unwrap().clone(),
            async || {
                let report = node.parity().await.unwrap().unwrap();
                *seen.lock().unwrap() = Some(report.clone());
                let strangers = |id: &String| id.starts_with("b-");
                report.rings[RING_KEY].only_secondary.ids.iter().any(strangers)
                    && report.only_secondary.ids.iter().any(|key| key.contains(&b.key()))
                    && report.ownership_delta > 0.3
            },
        )
        .await;
        // A flip would make the other cluster's instances own keys, so the `parity` gate is closed.
        let closed = |gates: &[annulus::migration::Gate]| {
            gates.iter().any(|gate| gate.name == "parity" && !gate.open && gate.reason.contains("that inmemory lacks"))
        };
        until_with_state("the gate is closed", || node.migration(), async || closed(&node.migration().unwrap().gates))
            .await;
        assert!(!node.ring(RING).unwrap().forget("nobody").await.unwrap());
    }
    // An instance can be forgotten even if it is not in the primary's ring. Forget the dead foreign instance.
    let ring = a.fleet.nodes[0].ring(RING).unwrap();
    until("a stranger is forgotten", async || ring.forget("b-1").await.unwrap()).await;
    runtime.write(FLIPPED);
    // The operator disregards the gates that show the other cluster.
    for node in &a.fleet.nodes {
        let reasons = ["parity", "heartbeats", "members"].map(|gate| (gate.to_owned(), "a test".to_owned()));
        until("the flip waits", async || node.override_gates(reasons.clone().into()).await.is_ok()).await;
    }
    a.fleet.primary(StoreKind::Memberlist).await;
    a.is_invaded_by(&b).await;
    a.fleet.stop().await;
    b.fleet.stop().await;
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn labelled_clusters_stay_isolated_and_the_migration_completes_without_lost_writes() {
    use annulus_testkit::checks::workload::Workload;
    use annulus_testkit::servers::consul::Consul;

    let Some(mut consul) = Consul::start() else { return };
    let runtime = RuntimeFile::new(MIRROR);
    let path = runtime.path();
    let host = consul.host();
    let (mut a, mut b) = Cluster::pair(3, move |name, _, config| {
        config.memberlist.cluster_label = name.to_owned();
        if name == "a" {
            migrates(config, StoreKind::Consul, &path);
            config.kv.consul.host.clone_from(&host);
        }
    });
    a.start().await;
    b.start().await;
    let mut witness = Witness::new();
    let mut work = Workload::with_pause(&a.fleet.nodes, Some(Duration::from_millis(100)));
    a.fleet.mirrored().await;
    work.wait_for_progress().await;

    work.retire(a.fleet.nodes[0].id()).await;
    swap_addresses(&mut a, &mut b).await;
    witness.watch(&a.fleet.nodes, b.name);
    witness.watch(&b.fleet.nodes, a.name);
    for cluster in [&a, &b] {
        // Use a live node to remove the dead node 1 from the ring.
        assert!(cluster.fleet.nodes[0].ring(RING).unwrap().forget(&cluster.id(1)).await.unwrap());
        cluster.fleet.complete().await;
    }
    work.add(a.newcomer());

    // Each cluster keeps receiving the other's packets and streams, and reports that it refused them.
    a.refuses(b.name).await;
    b.refuses(a.name).await;
    for cluster in [&a, &b] {
        let other = if cluster.name == "a" { "b" } else { "a" };
        let status = cluster.newcomer().labels().unwrap();
        assert_eq!(status.sent.keys().collect::<Vec<_>>(), [cluster.name]);
        assert!(status.members.values().flatten().all(|label| label == cluster.name), "{status:?}");
        says_what_it_refused(cluster.newcomer(), other).await;
    }
    // An explicit push/pull in either direction exchanges no data.
    for (caller, called) in [(&a, &b), (&b, &a)] {
        for (node, to) in caller.fleet.nodes.iter().zip(&called.fleet.nodes) {
            let before = to.labels().unwrap().refused.get(caller.name).copied().unwrap_or_default();
            let refused = node.join(vec![to.gossip_addr().unwrap()]).await;
            assert!(refused.is_err(), "{} joined {}: {refused:?}", node.id(), to.id());
            until("the stream is counted", async || to.labels().unwrap().refused[caller.name] > before).await;
        }
    }
    a.is_clean_of(&b).await;
    b.is_clean_of(&a).await;

    // Cluster A continues its migration. Check that Consul and gossip hold the same instances and keys, which shows
    // that no data leaked in from cluster B. Then check that making gossip the primary store changes no owner.
    a.fleet.mirrored().await;
    for node in &a.fleet.nodes {
        until("both stores have the same instances and keys", async || {
            let report = node.parity().await.unwrap().unwrap();
            let ring = &report.rings[RING_KEY];
            report.only_primary.count + report.only_secondary.count == 0
                && ring.only_primary.count + ring.only_secondary.count == 0
                && report.replica_set_delta == 0.0
        })
        .await;
    }
    let before: Vec<_> = a.fleet.nodes.iter().map(|node| node.ring(RING).unwrap().snapshot()).collect();
    runtime.write(FLIPPED);
    a.fleet.primary(StoreKind::Memberlist).await;
    for (node, before) in a.fleet.nodes.iter().zip(&before) {
        assert_eq!(node.ring(RING).unwrap().snapshot().owners_changed(before), 0, "owners changed on {}", node.id());
    }
    work.wait_for_progress().await;
    a.refuses(b.name).await;
    a.is_clean_of(&b).await;

    // Finish the migration: restart each node with gossip only, without Consul.
    runtime.write("# nothing\n");
    for number in [2, 3, 4] {
        let node = a.fleet.take(&a.id(number));
        work.retire(node.id()).await;
        let report = node.leave().await;
        assert!(report.unfinished.is_empty(), "{report:?}");
        let mut config = a.fleet.config(number);
        config.kv.store = StoreKind::Memberlist;
        config.migration.teardown = true;
        let node = Node::builder(config).start().await.unwrap();
        a.fleet.nodes.push(node.clone());
        a.fleet.complete().await;
        witness.watch(std::slice::from_ref(&node), b.name);
        work.add(&node);
        work.wait_for_progress().await;
    }
    consul.stop();
    work.wait_for_progress().await;
    // Restarted nodes have forgotten the old address, but the others still send to it.
    a.refuses(b.name).await;
    let report = work.stop().await;
    report.assert_no_failures();
    report.assert_nothing_lost(&a.fleet.nodes).await;
    a.is_clean_of(&b).await;
    b.is_clean_of(&a).await;
    witness.assert_nothing();
    a.fleet.stop().await;
    b.fleet.stop().await;
}

/// Checks that the command line shows the refused label.
async fn says_what_it_refused(node: &Node, label: &str) {
    let server = annulus::http::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let url = format!("http://{}", server.local_addr());
    let serving = tokio::spawn(server.run(node.clone(), std::future::pending()));
    let status = tokio::task::spawn_blocking(move || {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_annulus"));
        command.args(["--node", &url, "label", "status"]).output().unwrap()
    });
    let status = status.await.unwrap();
    serving.abort();
    let text = String::from_utf8_lossy(&status.stdout);
    let wanted = format!("packets and streams with label {label}");
    assert!(status.status.success() && text.contains(&wanted), "{wanted} is not in {text} {status:?}");
}

use Step::{AcceptAll, AcceptNamed, Before, SendAll, SendNamed, Verify};

fn configure(step: Step, label: &str, memberlist: &mut MemberlistConfig) {
    memberlist.cluster_label = step.sends(label).to_owned();
    memberlist.cluster_label_verification_disabled = !step.verifies();
    memberlist.accepted_labels = step.also_accepts(label).map(str::to_owned).into_iter().collect();
}

/// Makes a node announce no process tag, like dskit. Only its label then protects it, which is the worst case.
fn without_tag(memberlist: &mut MemberlistConfig) {
    memberlist.compact_gossip = false;
    memberlist.own_types_to_all = true;
}

/// A test case: cluster A's step in the label rollout, and whether data leaks into A (`into_us`) or into B
/// (`into_them`).
struct Case {
    step: Step,
    into_us: bool,
    into_them: bool,
}

const fn case(step: Step, into_us: bool, into_them: bool) -> Case {
    Case { step, into_us, into_them }
}

/// Runs the cases with cluster B sending the label `other`. If `other` is `None`, B is at the same rollout step as A.
async fn at_each_step(cases: &[Case], other: Option<&'static str>) {
    for &Case { step, into_us, into_them } in cases {
        println!("{step:?} beside {other:?}");
        let (mut a, mut b) = Cluster::pair(2, move |name, _, config| {
            without_tag(&mut config.memberlist);
            match other {
                Some(label) if name == "b" => config.memberlist.cluster_label = label.to_owned(),
                _ => configure(step, name, &mut config.memberlist),
            }
        });
        a.start().await;
        b.start().await;
        swap_addresses(&mut a, &mut b).await;
        let sent_by_a = step.sends("a");
        let sent_by_b = other.unwrap_or_else(|| step.sends("b"));
        for (here, there, comes, label) in [(&a, &b, into_us, sent_by_b), (&b, &a, into_them, sent_by_a)] {
            if comes {
                here.is_invaded_by(there).await;
            } else {
                here.refuses(label).await;
            }
        }
        for (here, there, comes) in [(&a, &b, into_us), (&b, &a, into_them)] {
            if !comes {
                here.is_clean_of(there).await;
            }
        }
        a.fleet.stop().await;
        b.fleet.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn label_rollout_protects_an_unlabelled_neighbour_from_step_2_and_itself_from_step_3() {
    let cases = [
        case(Before, true, true),
        case(AcceptAll, true, true),
        case(AcceptNamed, true, true),
        case(SendAll, true, false),
        case(SendNamed, true, false),
        case(Verify, false, false),
    ];
    at_each_step(&cases, Some("")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn labelled_neighbour_is_always_safe_and_named_labels_protect_the_rollout_throughout() {
    let cases = [
        case(Before, false, false),
        case(AcceptAll, true, false),
        case(AcceptNamed, false, false),
        case(SendAll, true, false),
        case(SendNamed, false, false),
        case(Verify, false, false),
    ];
    at_each_step(&cases, Some("b")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_label_rollouts_with_named_labels_isolate_both_clusters_from_step_2() {
    let cases = [
        case(Before, true, true),
        case(AcceptAll, true, true),
        case(AcceptNamed, true, true),
        case(SendAll, true, true),
        case(SendNamed, false, false),
        case(Verify, false, false),
    ];
    at_each_step(&cases, None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_without_label_verification_exposes_the_whole_cluster() {
    // The local cluster is at the last step, except for the node that gets the reused address.
    let (mut a, mut b) = Cluster::pair(3, |name, number, config| {
        let step = if name == "a" && number == 4 { SendAll } else { Verify };
        without_tag(&mut config.memberlist);
        configure(step, name, &mut config.memberlist);
    });
    a.start().await;
    b.start().await;
    swap_addresses(&mut a, &mut b).await;
    b.refuses("a").await;
    // The one node that does not verify labels accepts B's data. It forwards that data with A's label, so the verifying
    // nodes accept it too.
    a.is_invaded_by(&b).await;
    b.is_clean_of(&a).await;
    a.fleet.stop().await;
    b.fleet.stop().await;
}
