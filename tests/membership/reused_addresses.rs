//! Another cluster takes a dead member's address. Nothing crosses over and the dialling stops, but a split still heals.
//! `whole_product/address_swaps.rs` has the seeded histories.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use annulus::Node;
use annulus::config::{Config, Secret, TransportKind};
use annulus::testing::Cluster;
use annulus_testkit::certificates::{Authority, MemberFiles};
use annulus_testkit::checks::json_map::{set_entry, values};
use annulus_testkit::cluster::fleet::{config, live_members, until};
use annulus_testkit::metric_value;
use annulus_testkit::peers::loopback::Loopback;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn the_new_owner_of_a_dead_members_address_is_left_alone() {
    let is_reused = Rc::new(Cell::new(false));
    let is_neighbour = is_reused.clone();
    let builder = Cluster::builder(3).configure(move |_, config| {
        config.memberlist.cluster_label = if is_neighbour.get() { "staging" } else { "shop" }.to_owned();
        config.memberlist.join_members.truncate(if is_neighbour.get() { 0 } else { 2 });
    });
    let mut cluster = builder.start();
    cluster.kill(2);
    cluster.advance(2 * MINUTE);
    is_reused.set(true);
    cluster.restart(2);
    let is_alarmed = || cluster.run(async { cluster.node(2).problems() }).iter().any(|one| one.code == "foreign_label");
    cluster.until("the neighbour is dialled", is_alarmed);

    cluster.advance(5 * MINUTE);
    assert!(!is_alarmed());
}

/// Replaces node 2 of the cluster `shop` by node 2 of the cluster `logs`, on real sockets.
async fn take_over_an_address(customise: impl Fn(&mut Config)) {
    const PORT: u16 = 7946;
    let [shop_seed, logs_seed, reused] = [(); 3].map(|()| Loopback::lease());
    let start = async |cluster: &'static str, number: usize, home: &Loopback, seed: &Loopback| {
        let mut config = config(number);
        let memberlist = &mut config.memberlist;
        memberlist.bind_addr = vec![home.ip()];
        memberlist.bind_port = PORT;
        memberlist.join_members = vec![seed.port(PORT).to_string()];
        memberlist.cluster_label = "x".repeat(255);
        memberlist.encryption_keys = vec![Secret::new("AAECAwQFBgcICQoLDA0ODw==")];
        memberlist.rejoin_interval = Duration::from_secs(1);
        customise(&mut config);
        Node::builder(config).meta(cluster).start().await.unwrap()
    };
    let shop = start("shop", 1, &shop_seed, &shop_seed).await;
    let logs = start("logs", 1, &logs_seed, &logs_seed).await;
    let crashed = start("shop", 2, &reused, &shop_seed).await;
    set_entry(&shop, "customers", "ada", 1).await;
    until("the shop has two nodes", async || values(&crashed).get("customers").await.is_ok_and(|map| map.is_some()))
        .await;

    crashed.stop().await;
    let successor = start("logs", 2, &reused, &logs_seed).await;
    let refused = |kind: &str| {
        metric_value(&successor.metrics(), &format!("annulus_{kind}_refused_total{{reason=\"for_another_process\"}}"))
    };
    until("the shop has lost its node", async || live_members(&shop).len() == 1).await;
    let streams = refused("streams");
    until("the shop has dialled it again", async || refused("streams") > streams && refused("packets") > 0.0).await;

    for (node, cluster) in [(&shop, "shop"), (&logs, "logs"), (&successor, "logs")] {
        assert!(node.members().list.iter().all(|member| member.meta == cluster));
        assert_eq!(values(node).get("customers").await.unwrap().is_some(), cluster == "shop");
        assert!(node.labels().unwrap().refused.is_empty());
    }
    for node in [shop, logs, successor] {
        node.stop().await;
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_split_by_a_hasty_label_rollout_heals_even_if_the_seed_is_gone() {
        for is_seed_gone in [false, true] {
            let starts = Cell::new(0);
            let builder = Cluster::builder(3).configure(move |number, config| {
                // Node 2 enforces the new label at its first restart, and accepts the old one again at its second.
                let restarts = if number == 2 { starts.replace(starts.get() + 1) } else { 0 };
                config.memberlist.cluster_label = if restarts == 0 { "old" } else { "new" }.to_owned();
                config.memberlist.cluster_label_verification_disabled = restarts != 1;
                config.memberlist.join_members.truncate(1);
            });
            let mut cluster = builder.start();
            if is_seed_gone {
                cluster.leave(0);
            }
            for _ in 0..2 {
                cluster.kill(2);
                cluster.restart(2);
                cluster.advance(5 * MINUTE);
            }
            cluster.complete();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_namesake_with_the_same_label_and_key_gets_nothing_on_any_transport() {
        let files = MemberFiles::of(&Authority::new("template"));
        tokio::join!(
            take_over_an_address(|_| ()),
            take_over_an_address(|config| config.memberlist.transport = TransportKind::Tcp),
            take_over_an_address(|config| {
                files.apply(config);
                "members".clone_into(&mut config.memberlist.tls_server_name);
            }),
        );
    }
}
