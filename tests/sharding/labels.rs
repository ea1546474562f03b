//! Changes of the cluster label, which must not separate the message ports of one ring.

use std::cell::RefCell;
use std::rc::Rc;

use annulus::Config;
use annulus::config::{StoreKind, StoreName};
use annulus::sharding::MessageErrorKind;
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend};

use super::counters::SECOND;
use super::journal::{Append, actors, builder, keys, keys_on, problem, start};

type Round = fn(&mut Config);

fn label(config: &mut Config, sent: &str, accepted: &[&str]) {
    config.memberlist.cluster_label = sent.to_owned();
    config.memberlist.accepted_labels = accepted.iter().map(|label| (*label).to_owned()).collect();
}

/// Starts three nodes with the first configuration, and restarts them one at a time with each further one. After each
/// restart, every node must reach every shard, and no shard may have lost its state.
fn roll_out(cluster: ClusterBuilder, rounds: &[Round]) {
    let current = Rc::new(RefCell::new(rounds[0]));
    let round = current.clone();
    let cluster = cluster.configure(move |_, config| round.borrow()(config));
    let mut cluster =
        cluster.service(|node, _| async move { drop(actors(builder(&node)).start().await.unwrap()) }).start();
    let mut appended = 0;
    let mut append_everywhere = |cluster: &Cluster| {
        cluster.advance(20 * SECOND);
        for node in cluster.nodes() {
            let table = node.shard_tables().remove(0);
            appended += 1;
            for key in keys(&table) {
                assert_eq!(cluster.run(table.ask(key, Append(0))), Ok(appended), "from {}", node.id());
            }
            assert_eq!(problem(node, "shard_state_lost").or(problem(node, "sharding_degraded")), None);
            assert!((0..3).all(|number| !keys_on(&table, number).is_empty()));
        }
    };
    append_everywhere(&cluster);
    for round in &rounds[1..] {
        current.replace(*round);
        for number in 0..3 {
            assert_eq!(cluster.leave(number), [""; 0]);
            cluster.restart(number);
            append_everywhere(&cluster);
        }
    }
}

#[test]
fn a_missing_label_is_refused_while_gossip_is_the_primary() {
    // Node 1 accepts everything, so the two learn of each other through it.
    let cluster = Cluster::builder(3).configure(|number, config| match number {
        0 => label(config, "prod", &[]),
        1 => label(config, "prod", &[""]),
        _ => label(config, "", &["prod"]),
    });
    let cluster = cluster.start();
    let [table] = start(&cluster, |table| table);
    let router = cluster.run(builder(cluster.node(2)).start_router()).unwrap();
    cluster.advance(40 * SECOND);
    let error = cluster.run(router.ask(keys(&table)[0], Append(0))).unwrap_err();
    assert_eq!(error.kind(), MessageErrorKind::Refused, "{error}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn the_first_restart_of_a_migration_and_its_reversal_keep_every_state() {
        let wired = |config: &mut Config| {
            config.kv.set_multi("central".parse::<StoreName>().unwrap(), StoreKind::Memberlist);
            config.migration.enabled = true;
            label(config, "prod.example", &[]);
        };
        roll_out(Cluster::builder(3).backend("central", MemoryBackend::default()), &[|_| {}, wired, |_| {}]);
    }

    #[test]
    fn the_rounds_that_add_and_change_a_label_in_gossip_keep_every_state() {
        roll_out(
            Cluster::builder(3),
            &[
                |_| {},
                |config| config.memberlist.cluster_label_verification_disabled = true,
                |config| {
                    label(config, "old", &[]);
                    config.memberlist.cluster_label_verification_disabled = true;
                },
                |config| label(config, "old", &[]),
                |config| label(config, "old", &["new"]),
                |config| label(config, "new", &["old"]),
                |config| label(config, "new", &[]),
            ],
        );
    }
}
