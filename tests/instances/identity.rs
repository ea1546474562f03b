//! A message reaches the named instance or no actor, and is handled at most once.

use std::collections::BTreeSet;

use annulus::config::{StoreName, TokenStrategy};
use annulus::sharding::MessageErrorKind::*;
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus_core::ring::Instance;
use annulus_core::test_support::seeds::seeds;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::replica::{Do, Fleet, Push, SECOND, failure};

const REUSED: &str = "10.0.0.2:80";

#[test]
fn another_instance_at_a_reused_address_gets_nothing() {
    let cluster = Cluster::builder(2).configure(|number, config| {
        if number == 2 {
            config.node.address = REUSED.to_owned();
        }
    });
    let (mut cluster, fleet) = Fleet::start(cluster);
    cluster.run(fleet.ask(0, 1, Push(vec![1]))).unwrap();
    cluster.kill(1);
    let successor = cluster.add();
    cluster.advance(2 * SECOND);

    let error = cluster.run(fleet.ask(0, 1, Push(vec![2]))).unwrap_err();
    assert!(error.to_string().contains("belongs to another instance") && !error.may_have_been_handled(), "{error}");
    cluster.run(fleet.ask(0, successor, Push(vec![3]))).unwrap();
    assert_eq!([fleet.handled(1), fleet.handled(successor)], [[1], [3]]);
}

/// The twin has the same ring, id, address and tokens, and may have registered in the same second.
#[test]
fn an_instance_of_a_twin_fleet_gets_nothing() {
    for is_same_second in [false, true] {
        let cluster = Cluster::builder(2).backend("prod", MemoryBackend::default());
        let cluster = cluster.backend("staging", MemoryBackend::default()).configure(move |number, config| {
            if number == 2 {
                config.kv.set_store("staging".parse::<StoreName>().unwrap());
                config.node.id = "node-1".to_owned();
                config.node.address = REUSED.to_owned();
            }
            config.node.zone = "a".to_owned();
            config.rings[0].token_generation_strategy = TokenStrategy::SpreadMinimizing;
            config.rings[0].spread_minimizing_zones = vec!["a".to_owned()];
        });
        let (mut cluster, fleet) = Fleet::start(cluster);
        cluster.kill(1);
        if !is_same_second {
            cluster.advance(2 * SECOND);
        }
        let twin = cluster.add();
        cluster.advance(2 * SECOND);
        let entry = |number| cluster.node(number).ring(RING).unwrap().snapshot().instance("node-1").cloned().unwrap();
        assert_eq!(entry(0).tokens, entry(twin).tokens);
        assert_eq!(entry(0) == entry(twin), is_same_second);

        let error = cluster.run(fleet.ask(0, 1, Push(vec![1]))).unwrap_err();
        assert!(error.to_string().contains("belongs to another instance"), "{error}");
        assert_eq!(cluster.run(fleet.ask(twin, 1, Do::List)).unwrap(), "[]");
    }
}

#[test]
fn a_restart_keeps_the_identity_in_the_entry_and_lookups_do_not_show_it() {
    let (mut cluster, _fleet) = Fleet::start(Cluster::builder(2).backend("central", MemoryBackend::default()));
    let ring = cluster.node(0).ring(RING).unwrap();
    let stored = || ring.snapshot().desc().instances.get("node-1").unwrap().versions.clone();
    let before = stored();
    assert!(before.contains_key(&Instance::IDENTITY_FEATURE));
    assert!(ring.snapshot().instance("node-1").unwrap().versions.is_empty());
    cluster.kill(1);
    cluster.restart(1);
    cluster.advance(20 * SECOND);
    assert_eq!(stored(), before);
}

#[test]
fn an_ask_whose_instance_crashes_is_not_sent_to_the_next_process() {
    let (mut cluster, fleet) = Fleet::start(Cluster::builder(2));
    let ask = cluster.spawn(0, fleet.ask(0, 1, Do::PushAndSleep(1, 5 * SECOND)));
    cluster.advance(SECOND);
    cluster.kill(1);
    cluster.restart(1);
    assert_eq!(failure(&cluster, async { ask.await.unwrap() }), (Interrupted, 0));
    cluster.complete();
    assert_eq!(cluster.run(fleet.ask(0, 1, Do::List)).unwrap(), "[1]");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn every_result_is_true_through_cuts_pauses_kills_and_leaves() {
        for seed in seeds(0..8) {
            let cluster = Cluster::builder(4).seed(seed);
            let cluster = if seed % 2 == 0 { cluster } else { cluster.backend("central", MemoryBackend::default()) };
            let (mut cluster, fleet) = Fleet::start(cluster);
            cluster.delay(&[0], &[1, 2, 3], SECOND / 50);
            let mut rng = StdRng::seed_from_u64(seed);
            let mut asks = Vec::new();
            let mut traffic = |cluster: &Cluster, rounds: u32| {
                for to in (0..rounds).flat_map(|_| 1..4) {
                    let ask = fleet.ask(0, to, Do::PushAndSleep(asks.len() as u64, SECOND / 5));
                    asks.push((to, cluster.spawn(0, ask)));
                    cluster.advance(SECOND / 10);
                }
            };
            for fault in 0..8 {
                let victim = rng.random_range(1..4);
                traffic(&cluster, 5);
                match fault % 4 {
                    0 => cluster.cut(&[0], &[victim]),
                    1 => cluster.pause(victim),
                    2 => cluster.kill(victim),
                    _ => drop(cluster.leave(victim)),
                }
                traffic(&cluster, rng.random_range(1..150));
                match fault % 4 {
                    0 => cluster.heal(),
                    1 => cluster.resume(victim),
                    _ => cluster.restart(victim),
                }
            }
            cluster.complete();
            cluster.advance(15 * SECOND);

            let mut kinds = BTreeSet::new();
            let handled: Vec<_> = (0..4).map(|number| fleet.handled(number)).collect();
            for (number, (to, ask)) in (0..).zip(asks) {
                let places: Vec<_> = (0..4)
                    .flat_map(|at| handled[at].iter().filter(move |one| **one == number).map(move |_| at))
                    .collect();
                match cluster.run(ask).unwrap() {
                    Ok(_) => assert_eq!(places, [to], "seed {seed}"),
                    Err(error) => {
                        let is_true = places.is_empty() || (places == [to] && error.may_have_been_handled());
                        assert!(is_true, "seed {seed}: handled on {places:?}: {error}");
                        kinds.insert(error.may_have_been_handled());
                    }
                }
            }
            assert_eq!(kinds.len(), 2, "seed {seed}: the faults caused errors of both kinds");
            (1..4).for_each(|to| cluster.run(fleet.ask(0, to, Push(Vec::new()))).unwrap());
        }
    }
}
