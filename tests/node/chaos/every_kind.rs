//! Kills every kind of actor at each step of a guided migration, in virtual time. The nodes have disks, a partition
//! ring and shards that move. At the end they all lose power, and must still have every acknowledged write.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use annulus::config::PartitionRingConfig;
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use annulus::sharding::ShardRouter;
use annulus::stores::memory::Memory;
use annulus::testing::{Cluster, RING};
use annulus::{Fault, Node};
use annulus_testkit::cluster::fleet::{RuntimeFile, WIRED, restarts};
use annulus_testkit::cluster::guided;
use annulus_testkit::faults::device::SimulatedDevice;

use super::clients::{self, Clients, PARTITIONS};
use super::{actors, is_running};

const NODES: usize = 3;

/// Returns the kinds of actor that a node's startup code can spawn. The node itself lists only those that its settings
/// enable, so a new optional actor would go unnoticed.
fn kinds_in_the_source() -> BTreeSet<String> {
    let mut kinds = BTreeSet::from(["supervisor".to_owned()]);
    let system = annulus_testkit::root().join("src/actors/system");
    let mut paths = vec![system.with_extension("rs"), system];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if !path.ends_with("spawner.rs") {
            let text = fs::read_to_string(path).unwrap();
            let calls = text.split(".spawn(").skip(1).chain(text.split(".spawn_in(").skip(1));
            kinds.extend(calls.map(|arguments| kind(arguments.split('"').nth(1).expect("the actor's name"))));
        }
    }
    kinds
}

/// Removes the ring from an actor's name.
fn kind(name: &str) -> String {
    name.split('/').next().unwrap().to_owned()
}

fn start(directory: &Path, runtime: &RuntimeFile, devices: &[Arc<SimulatedDevice>]) -> Cluster {
    let directory = directory.to_owned();
    let runtime = runtime.path();
    let devices = devices.to_vec();
    let memory = Memory::default();
    let builder = Cluster::builder(NODES).without_sockets().configure(move |number, config| {
        guided::configure(config);
        config.migration.steady_for = Duration::from_secs(1);
        config.migration.shadow_lookups = 0.5;
        config.runtime_config.file = vec![runtime.clone()];
        config.node.data_dir = directory.join(number.to_string()).display().to_string();
        config.memberlist.durable = true;
        config.rings[0].num_tokens = 8;
        config.rings[0].heartbeat_period = Duration::from_secs(2);
        let partitions =
            PartitionRingConfig::named(PARTITIONS).with(|ring| ring.min_partition_owners_duration = Duration::ZERO);
        config.partition_rings = vec![partitions];
    });
    let builder = builder.devices(move |number| devices[number].clone());
    builder.build_with(move |_, builder| builder.memory_store(memory.clone())).start()
}

fn start_shards(cluster: &Cluster) -> Vec<ShardRouter> {
    let start = |number| cluster.spawn(number, wordcount::start(cluster.node(number).ring(RING).unwrap()));
    let routers: Vec<_> = (0..NODES).map(|number| cluster.run(start(number)).unwrap().unwrap()).collect();
    for router in &routers {
        cluster.run(router.settled()).unwrap();
    }
    routers
}

/// Kills these actors on these nodes at once, and waits until they run again.
fn kill(cluster: &Cluster, nodes: &[&Node], actors: &[String], fault: Fault) {
    let mut killed = Vec::new();
    for node in nodes {
        for actor in actors {
            let before = restarts(node, actor);
            node.drill(actor, fault).unwrap();
            killed.push(move || restarts(node, actor) > before && is_running(node, actor));
        }
    }
    cluster.until(&format!("{actors:?} run again after {fault:?}"), || killed.iter().all(|is_back| is_back()));
}

/// Returns the tokens of all instances, as each node sees them.
fn tokens(cluster: &Cluster) -> Vec<Arc<[u32]>> {
    let mut tokens = Vec::new();
    for node in cluster.nodes() {
        let snapshot = node.ring(RING).unwrap().snapshot();
        tokens.extend(snapshot.instances().iter().map(|instance| instance.tokens.clone()));
    }
    tokens
}

fn cut_power(cluster: &mut Cluster, devices: &[Arc<SimulatedDevice>]) {
    for device in devices {
        device.cut_power_after(0);
    }
    for (number, device) in devices.iter().enumerate() {
        cluster.kill(number);
        device.reboot();
    }
}

#[test]
fn crashes_of_every_kind_of_actor_during_a_guided_migration_lose_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = RuntimeFile::new(WIRED);
    let devices: Vec<_> = (0..NODES as u64).map(SimulatedDevice::new).collect();
    let mut cluster = start(directory.path(), &runtime, &devices);
    let routers = start_shards(&cluster);
    let nodes: Vec<_> = cluster.nodes().collect();
    let actors = actors(nodes[0]);
    let kinds: BTreeSet<_> = actors.iter().map(|actor| kind(actor)).collect();
    assert_eq!(kinds, kinds_in_the_source(), "this test's nodes must run every kind of actor");

    let tokens_before = tokens(&cluster);
    let clients = Clients::start(&cluster, &routers);
    for (round, goal) in Stage::ALL.into_iter().skip(1).enumerate() {
        let fault = if round % 2 == 0 { Fault::Panic } else { Fault::Stop };
        cluster.run(nodes[0].guide_strict(GuideOrder::to(goal))).unwrap();
        // One node loses all its actors at once, just as it begins to hand its shards over.
        let victim = round % NODES;
        let router = routers[victim].clone();
        let drain = cluster.spawn(victim, async move { router.drain().await });
        kill(&cluster, &[nodes[victim]], &actors, fault);
        for actor in actors.chunks(1) {
            kill(&cluster, &nodes, actor, fault);
        }
        cluster.run(drain).unwrap().unwrap();
        routers[victim].resume();
        guided::wait_for(&cluster, 0, goal);
        clients.wait_for_progress(&cluster);
    }
    let written = clients.stop(&cluster);
    clients::wait_for_writes(&cluster, &written);
    assert_eq!(tokens(&cluster), tokens_before);
    for node in &nodes {
        for actor in node.actors() {
            assert!(actor.restarts["panic"] >= 3 && actor.restarts["stop"] >= 2, "{actor:?}");
        }
        cluster.until("the node is ready", || cluster.run(async { node.ready().is_ok() }));
    }

    cut_power(&mut cluster, &devices);
    (0..NODES).for_each(|number| cluster.restart(number));
    cluster.complete();
    clients::wait_for_writes(&cluster, &written);
}
