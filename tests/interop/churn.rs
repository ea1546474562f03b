//! Members of several programs join, leave, are killed and return for a minute. All views must then converge.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use annulus::Node;
use annulus_core::swim::SwimConfig;
use annulus_testkit::cluster::fleet::{self, live_members};
use annulus_testkit::peers::alertmanager::{self, Alertmanager};
use annulus_testkit::peers::core_node::CoreNode;
use annulus_testkit::peers::loopback::Loopback;
use annulus_testkit::peers::matrix::{Scenario, passed};
use annulus_testkit::peers::memberlist::{GoPeer, Library, Settings};
use annulus_testkit::peers::serf::{self, Serf};
use annulus_testkit::peers::until;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// The duration of the churn.
const CHURN: Duration = Duration::from_secs(60);
/// The maximum number of members.
const SIZE: usize = 10;
/// The port of members that restart at the same address. Each has its own IP address.
const PORT: u16 = 7946;

/// The kinds of member.
enum AnyPeer {
    Core(CoreNode),
    Node(Node),
    Go(GoPeer),
    Serf(Serf),
    Alertmanager(Alertmanager),
}

/// A running member.
struct Member {
    name: String,
    addr: SocketAddr,
    who: AnyPeer,
}

impl Member {
    fn new(name: impl Into<String>, addr: SocketAddr, who: AnyPeer) -> Self {
        Self { name: name.into(), addr, who }
    }

    async fn join(&self, seed: SocketAddr) {
        match &self.who {
            AnyPeer::Core(node) => node.join(seed).await.unwrap(),
            AnyPeer::Node(node) => drop(node.join(vec![seed]).await.unwrap()),
            AnyPeer::Go(peer) => peer.join(seed).await.unwrap(),
            AnyPeer::Serf(agent) => drop(agent.join(seed).unwrap()),
            // Alertmanager accepts seeds only at startup.
            AnyPeer::Alertmanager(_) => {}
        }
    }

    /// Waits until this member sees exactly these members as alive.
    async fn sees(&self, members: &[&Self]) {
        let mut names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        let what = format!("{} sees {names:?}", self.name);
        match &self.who {
            AnyPeer::Core(node) => drop(node.sees(&names).await),
            AnyPeer::Node(node) => drop(until(&what, async || live_members(node), |seen| *seen == names).await),
            AnyPeer::Go(peer) => drop(peer.sees(&names).await),
            AnyPeer::Serf(agent) => {
                let alive = async || -> Vec<String> {
                    agent.members().into_iter().filter(|member| member.1 == "alive").map(|member| member.0).collect()
                };
                until(&what, alive, |seen| *seen == names).await;
            }
            AnyPeer::Alertmanager(server) => {
                let addrs: Vec<_> = members.iter().map(|member| member.addr).collect();
                server.sees(&addrs).await;
            }
        }
    }

    async fn leave(self) {
        match self.who {
            AnyPeer::Core(node) => node.leave().await,
            AnyPeer::Node(node) => drop(node.leave().await),
            AnyPeer::Go(peer) => drop(peer.call("leave").await),
            AnyPeer::Serf(agent) => drop(agent.try_run(&["leave"]).unwrap()),
            AnyPeer::Alertmanager(mut server) => {
                server.process.terminate();
                until("it said goodbye and ended", async || (), |()| !server.process.is_running()).await;
            }
        }
    }

    async fn kill(self) {
        match self.who {
            AnyPeer::Core(node) => node.kill(),
            AnyPeer::Node(node) => node.stop().await,
            AnyPeer::Go(mut peer) => peer.process.kill(),
            AnyPeer::Serf(mut agent) => agent.process.kill(),
            AnyPeer::Alertmanager(mut server) => server.process.kill(),
        }
    }
}

/// Starts [`SIZE`] members, churns them for [`CHURN`], and waits until all views agree. `start` takes a member's number
/// and the address of a running member, if there is one.
///
/// Returns how long the views took to agree.
async fn churn(start: impl AsyncFn(usize, Option<SocketAddr>) -> Member) -> Duration {
    let mut members: Vec<Option<Member>> = Vec::new();
    for number in 0..SIZE {
        members.push(None);
        come(&mut members, number, &start).await;
    }

    // A fixed seed repeats the same sequence, apart from process and network timing.
    let mut random = StdRng::seed_from_u64(20_260_101);
    let begin = Instant::now();
    let mut left = 0;
    let mut killed = 0;
    let mut started = 0;
    while begin.elapsed() < CHURN {
        let number = random.random_range(0..SIZE);
        let there = members.iter().flatten().count();
        match members[number].take() {
            Some(member) if there <= 3 => members[number] = Some(member),
            Some(member) if random.random() => {
                left += 1;
                member.leave().await;
            }
            Some(member) => {
                killed += 1;
                member.kill().await;
            }
            None => {
                started += 1;
                come(&mut members, number, &start).await;
            }
        }
        tokio::time::sleep(Duration::from_millis(random.random_range(200..1_200))).await;
    }
    assert!(left > 0 && killed > 0 && started > 0, "{left} left, {killed} were killed, {started} started");

    let end = Instant::now();
    let alive: Vec<&Member> = members.iter().flatten().collect();
    for member in &alive {
        member.sees(&alive).await;
    }
    println!("churn: {left} left, {killed} were killed, {started} came; {} are there at the end", alive.len());
    end.elapsed()
}

async fn come(
    members: &mut [Option<Member>],
    number: usize,
    start: &impl AsyncFn(usize, Option<SocketAddr>) -> Member,
) {
    let seed = members.iter().flatten().next().map(|member| member.addr);
    let member = start(number, seed).await;
    if let Some(seed) = seed {
        member.join(seed).await;
    }
    members[number] = Some(member);
}

fn homes() -> [Loopback; SIZE] {
    std::array::from_fn(|_| Loopback::lease())
}

/// Starts a core node at its previous address.
fn core(name: &str, at: &Loopback, config: &SwimConfig, meta: impl Into<Bytes>) -> Member {
    let node = CoreNode::start(name, at.ip(), PORT, config.clone(), meta);
    Member::new(name, node.addr(), AnyPeer::Core(node))
}

/// Starts a whole node with the timings of [`Settings::fast`] at its previous address. The node configuration has no
/// setting for how soon another address may reclaim a dead member's name.
async fn whole_node(number: usize, name: &str, at: &Loopback) -> Member {
    let mut config = fleet::config(number + 1);
    config.node.id = name.to_owned();
    config.memberlist.bind_addr = vec![at.ip()];
    config.memberlist.bind_port = PORT;
    config.memberlist.gossip_interval = Some(Duration::from_millis(100));
    config.memberlist.probe_interval = Some(Duration::from_millis(500));
    config.memberlist.probe_timeout = Some(Duration::from_millis(200));
    config.memberlist.suspicion_mult = Some(4);
    let node = Node::builder(config).start().await.unwrap();
    let addr = node.gossip_addr().unwrap();
    Member::new(name, addr, AnyPeer::Node(node))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_minute_of_churn_with_memberlist_all_views_agree() {
    if Library::Hashicorp.program().is_none() || Library::Grafana.program().is_none() {
        return;
    }
    let homes = homes();
    let versions = std::sync::Mutex::new([String::new(), String::new()]);
    let config = SwimConfig {
        probe_interval: Duration::from_millis(500),
        probe_timeout: Duration::from_millis(200),
        gossip_interval: Duration::from_millis(100),
        push_pull_interval: Duration::from_secs(1),
        stream_timeout: Duration::from_secs(5),
        dead_reclaim_time: Duration::from_secs(1),
        ..SwimConfig::lan()
    };
    // These members restart on other ports, so a dead member's name must be reclaimable quickly.
    let settings = Settings::fast().with("dead-reclaim-time", "1s");
    // Half of the members are Annulus nodes.
    let took = churn(async |number, _| {
        let name = format!("member-{number}");
        let at = &homes[number];
        match number % 4 {
            0 => core(&name, at, &config, Bytes::new()),
            2 => whole_node(number, &name, at).await,
            odd => {
                let library = if odd == 1 { Library::Hashicorp } else { Library::Grafana };
                let peer = GoPeer::start(library, &name, at, settings.clone()).await.unwrap();
                versions.lock().unwrap()[odd / 2] = peer.version().to_owned();
                Member::new(name, peer.addr(), AnyPeer::Go(peer))
            }
        }
    })
    .await;
    for (library, version) in [Library::Hashicorp, Library::Grafana].into_iter().zip(&*versions.lock().unwrap()) {
        passed(library.peer(), version, Scenario::Churn, took);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_minute_of_churn_with_serf_all_views_agree() {
    let homes = homes();
    let versions = [serf::V09, serf::V010];
    if versions.iter().any(|version| version.program().is_none()) {
        return;
    }
    let took = churn(async |number, _| {
        let name = format!("member-{number}");
        let at = &homes[number];
        match number % 4 {
            0 | 2 => core(&name, at, &serf::swim_config(), serf::tags(&[("role", &name)])),
            odd => {
                let agent = Serf::start(versions[odd / 2], &name, at, PORT, &[]).await.unwrap();
                Member::new(name, agent.addr(), AnyPeer::Serf(agent))
            }
        }
    })
    .await;
    for version in versions {
        version.passed(Scenario::Churn, took);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_minute_of_churn_with_alertmanager_all_views_agree() {
    let homes = homes();
    let versions = [alertmanager::V025, alertmanager::V028, alertmanager::SID];
    if versions.iter().any(|version| version.program().is_none()) {
        return;
    }
    let took = churn(async |number, seed| {
        let name = format!("member-{number}");
        let at = &homes[number];
        match number {
            0 | 4 | 8 => core(&name, at, &alertmanager::swim_config(), Bytes::new()),
            2 | 6 => whole_node(number, &name, at).await,
            odd => {
                let seed: Vec<String> = seed.iter().map(|addr| format!("--cluster.peer={addr}")).collect();
                let server = Alertmanager::start(versions[odd / 2 % 3], at, &seed).await.unwrap();
                // Alertmanager generates a new name on each start.
                Member::new(server.name().await, server.addr(), AnyPeer::Alertmanager(server))
            }
        }
    })
    .await;
    for version in versions {
        version.passed(Scenario::Churn, took);
    }
}
