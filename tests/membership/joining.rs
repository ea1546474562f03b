//! Checks that a node joins its cluster with the configured seeds, name and address, and reports a problem or exits if
//! it cannot. Runs mostly in virtual time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use annulus::config::Config;
use annulus::internal::transport::MemoryNetwork;
use annulus::ring::InstanceState;
use annulus::{Exit, Node};
use annulus_testkit::cluster::fleet::live_members;
use tokio::task::LocalSet;

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 7946))
}

fn config(host: u8, seeds: &[u8], change: impl FnOnce(&mut Config)) -> Config {
    let builder = Config::builder(format!("node-{host}")).address(format!("10.0.0.{host}:80")).ring("ring");
    let seeds = seeds.iter().map(|seed| addr(*seed).to_string());
    builder.join_members(seeds).with(change).build().unwrap()
}

fn start(network: &MemoryNetwork, host: u8, seeds: &[u8], change: impl FnOnce(&mut Config)) -> Node {
    let transport = Arc::new(network.endpoint(addr(host)));
    Node::builder(config(host, seeds, change)).transport(transport).start_local().unwrap()
}

fn fast(least: u32) -> impl Fn(&mut Config) {
    move |config| {
        config.memberlist.abort_if_cluster_fast_join_fails = true;
        config.memberlist.abort_if_cluster_fast_join_fails_min_nodes = least;
    }
}

/// Waits in virtual time.
async fn until(what: &str, condition: impl Fn() -> bool) {
    for _ in 0..3000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("not within five minutes: {what}");
}

/// Waits for the node to fail and returns the cause.
async fn cause(node: &Node) -> String {
    match tokio::time::timeout(Duration::from_secs(60), node.closed()).await {
        Ok(Exit::Failed { cause, .. }) => cause,
        other => panic!("the node did not fail: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn fast_join_aborts_the_node_when_too_few_seeds_respond() {
    let work = async {
        let network = MemoryNetwork::new();
        let first = start(&network, 1, &[1], fast(1));
        first.joined().await.unwrap();
        assert_eq!(live_members(&first).len(), 1, "the first node may be its own only seed");

        let alone = start(&network, 2, &[2, 8, 9], fast(1));
        let said = cause(&alone).await;
        assert!(said.contains("joined only 0 of the 1 seeds") && said.contains("10.0.0.9:7946"), "{said}");

        // Two seeds are required. The first node counts as one, and the joining node itself as the other.
        let second = start(&network, 3, &[1, 3, 9], fast(2));
        second.joined().await.unwrap();
        assert_eq!(live_members(&second).len(), 2);
        let third = start(&network, 4, &[1, 4, 9], fast(3));
        let said = cause(&third).await;
        assert!(
            said.contains("joined only 1 of the 3 seeds") && said.contains("abort_if_cluster_fast_join_fails"),
            "{said}"
        );
        for node in [first, second] {
            node.stop().await;
        }
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test(start_paused = true)]
async fn silent_seeds_do_not_delay_the_start_and_are_reported_later() {
    let work = async {
        let network = MemoryNetwork::new();
        let first = start(&network, 1, &[], |_| ());
        // These endpoints exist, but nothing reads from them.
        let _silent: Vec<_> = (10..30).map(|host| network.endpoint(addr(host))).collect();
        let began = tokio::time::Instant::now();
        let second = start(&network, 2, &(10..30).chain([1]).collect::<Vec<_>>(), |_| ());
        second.joined().await.unwrap();
        assert!(began.elapsed() <= Duration::from_secs(3), "{:?} of virtual time", began.elapsed());
        assert_eq!(live_members(&second).len(), 2);
        let reported = || second.problems().iter().any(|problem| problem.code == "seed_unreachable");
        until("the silent seeds are reported", reported).await;
        for node in [first, second] {
            node.stop().await;
        }
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_for_its_seeds_does_not_blame_the_store() {
    let work = async {
        let network = MemoryNetwork::new();
        let _silent = network.endpoint(addr(9));
        let node = start(&network, 1, &[9], |_| ());
        tokio::time::sleep(Duration::from_secs(39)).await;
        let error = node.ring("ring").unwrap().own().unwrap().last_error.clone().unwrap();
        assert!(error.contains("waiting for a seed"), "{error}");
        assert!(node.problems().iter().all(|problem| problem.code != "primary_refuses_writes"));
        node.stop().await;
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test(start_paused = true)]
async fn rejoin_seeds_are_contacted_after_the_initial_join() {
    let work = async {
        let network = MemoryNetwork::new();
        let later = |seeds: &'static [u8]| {
            move |config: &mut Config| {
                config.memberlist.rejoin_seed_nodes = seeds.iter().map(|seed| addr(*seed).to_string()).collect();
            }
        };
        let first = start(&network, 1, &[], |_| ());
        // The second node has no initial seeds. It starts alone, and finds the first through its seeds for rejoining.
        let second = start(&network, 2, &[], later(&[1]));
        until("the two find each other", || live_members(&first).len() == 2 && live_members(&second).len() == 2).await;
        assert_eq!(second.seeds().iter().map(|seed| seed.seed.clone()).collect::<Vec<_>>(), [addr(1).to_string()]);
        // After the first join, the node uses only its seeds for rejoining, not its initial seeds.
        let third = start(&network, 3, &[1], later(&[2]));
        until("the third has both", || live_members(&third).len() == 3).await;
        until("the seeds are those for later", || third.seeds()[0].address == Some(addr(2))).await;
        for node in [first, second, third] {
            node.stop().await;
        }
    };
    LocalSet::new().run_until(work).await;
}

#[tokio::test(start_paused = true)]
async fn randomized_node_name_changes_on_each_start_and_keeps_the_instance_id() {
    let work = async {
        let network = MemoryNetwork::new();
        let random = |config: &mut Config| config.memberlist.randomize_node_name = true;
        let first = start(&network, 1, &[], |_| ());
        let second = start(&network, 2, &[1], random);
        let name = second.gossip_name().to_owned();
        assert!(name.starts_with("node-2-") && name.len() == "node-2-".len() + 8, "{name}");
        let is_active = |node: &Node, id: &str| {
            let ring = node.ring("ring").unwrap().snapshot();
            ring.instance(id).is_some_and(|one| one.state == InstanceState::Active)
        };
        until("its instance has the name that it had", || is_active(&first, "node-2") && is_active(&second, "node-1"))
            .await;
        assert!(live_members(&first).contains(&name) && second.id() == "node-2");
        second.stop().await;

        // The restart does not wait for the previous process to be declared dead.
        let again = start(&network, 3, &[1], |config| {
            random(config);
            config.node.id = "node-2".to_owned();
        });
        assert_ne!(again.gossip_name(), name);
        until("it is a member", || live_members(&first).iter().any(|one| one == again.gossip_name())).await;
        // The node does not report its previous process as a duplicate.
        let told: Vec<_> = again.problems().into_iter().map(|problem| problem.code).collect();
        assert!(!told.iter().any(|code| *code == "name_taken" || *code == "unknown_ring"), "{told:?}");
        for node in [first, again] {
            node.stop().await;
        }
    };
    LocalSet::new().run_until(work).await;
}

#[test]
fn gossip_leaves_from_loopback_only_if_nothing_else_is_bound_and_then_warns() {
    let loopback = std::net::IpAddr::from([127, 0, 0, 1]);
    let private = addr(1).ip();
    let mut config = config(1, &[2], |config| config.memberlist.advertise_addr = private.to_string());
    let warns = |config: &Config| config.warnings().iter().any(|warning| warning.key == "memberlist.bind_addr");
    config.memberlist.bind_addr = vec![loopback, private];
    assert_eq!(config.memberlist.bind_addresses(), [private, loopback]);
    assert!(!warns(&config));
    config.memberlist.bind_addr = vec![loopback];
    assert!(warns(&config));
}

#[tokio::test]
async fn host_and_interface_names_are_resolved_at_startup() {
    let named = |change: &dyn Fn(&mut Config)| {
        Config::builder("n")
            .address(":9095")
            .bind([127, 0, 0, 1].into(), 0)
            .ring("ring")
            .with(|config| {
                config.memberlist.advertise_addr = "localhost".to_owned();
                change(config);
            })
            .build()
            .unwrap()
    };
    let node = Node::builder(named(&|_| ())).start().await.unwrap();
    assert_eq!(node.config().memberlist.advertise_addr, "127.0.0.1");
    assert_eq!(node.config().node.address, "127.0.0.1:9095");
    node.stop().await;

    let of_interface =
        named(&|config| config.node.instance_interface_names = vec!["nonesuch".to_owned(), "lo".to_owned()]);
    if cfg!(target_os = "linux") {
        let node = Node::builder(of_interface).start().await.unwrap();
        assert_eq!(node.config().node.address, "127.0.0.1:9095");
        node.stop().await;
    }
    let local = LocalSet::new().run_until(async { Node::builder(named(&|_| ())).start_local().map(drop) }).await;
    assert!(local.unwrap_err().to_string().contains("Node::start resolves"), "start_local does not resolve names");
}

#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn an_interface_list_that_ends_at_loopback_is_a_problem_unless_all_nodes_are_local() {
    let work = async {
        let network = MemoryNetwork::new();
        for (host, is_local) in [(1, false), (2, true)] {
            let node = start(&network, host, &[], |config| {
                config.node.address = ":9095".to_owned();
                config.node.instance_interface_names = vec!["nonesuch".to_owned(), "lo".to_owned()];
                if is_local {
                    config.memberlist.bind_addr = vec![[127, 0, 0, 1].into()];
                }
            });
            let problems = node.problems();
            let is_named = problems.iter().any(|problem| problem.subject == "node.instance_interface_names");
            assert_eq!(is_named, !is_local, "{problems:?}");
            node.stop().await;
        }
    };
    LocalSet::new().run_until(work).await;
}
