//! Checks that misconfigured fleets are reported, and that fleet views list each node once, in virtual time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use annulus::Node;
use annulus::config::{RingConfig, Secret};
use annulus::http::{Api, Method, in_process};
use annulus::node::Health;
use annulus::testing::{Cluster, MemoryBackend};
use annulus::wire::Key;
use annulus_core::ring::Placement;
use annulus_testkit::checks::problems::problem;
use annulus_testkit::page;
use http_body_util::BodyExt as _;
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);

fn is_healthy(cluster: &Cluster) -> bool {
    cluster.nodes().all(|node| node.verdict().health == Health::Healthy)
}

async fn overview(node: &Node) -> String {
    let mut request = in_process(Method::GET, "/", "").unwrap();
    request.headers_mut().insert("accept", "text/html".parse().unwrap());
    let body = Api::new(node.clone()).handle(request).await.into_body().collect().await.unwrap();
    String::from_utf8_lossy(&body.to_bytes()).into_owned()
}

#[test]
fn an_observer_with_other_settings_raises_the_problem_only_on_itself() {
    let builder = Cluster::builder(4).configure(|number, config| {
        if number == 3 {
            config.node.observer = true;
            config.rings[0].join = false;
            config.rings[0].replication_factor = 2;
        }
    });
    let cluster = builder.start();
    cluster.advance(10 * SECOND);
    let raised: Vec<bool> = cluster.nodes().map(|node| problem(node, "placement_differs").is_some()).collect();
    assert_eq!(raised, [false, false, false, true]);
}

#[test]
fn two_instances_behind_one_name_put_their_common_keys_at_risk() {
    let builder = Cluster::builder(5).backend("central", MemoryBackend::default());
    let mut cluster =
        builder.configure(|number, config| config.node.address = format!("host-{}:80", number.min(3))).start();
    cluster.advance(40 * SECOND);
    for node in cluster.nodes() {
        let text = problem(node, "shared_address").unwrap().text;
        let ring = node.verdict().rings.remove(0);
        assert!(text.starts_with("node-3 and node-4 have the same address, host-3:80,"), "{text}");
        assert!(ring.health == Health::Degraded && (0.2..0.4).contains(&ring.at_risk), "{ring:?}");
        assert!(node.ready().is_ok());
    }
    cluster.leave(4);
    cluster.until("the problem is cleared", || is_healthy(&cluster) && cluster.node(0).problems().is_empty());
}

#[test]
fn the_fleet_is_not_healthy_while_it_lists_a_node_as_unreachable() {
    let builder = Cluster::builder(5).configure(|_, config| config.memberlist.randomize_node_name = true);
    let mut cluster = builder.start();
    cluster.until("the fleet is healthy", || is_healthy(&cluster));
    cluster.kill(3);
    let node = cluster.node(0);
    cluster.until("the member is dead", || node.members().list.iter().any(|member| !member.is_live()));
    let fleet: Value = serde_json::from_str(&cluster.run(page(node, "/api/v1/fleet")).1).unwrap();
    assert_eq!(fleet["verdict"]["health"], "degraded");
    assert!(fleet["verdict"]["summary"].as_str().unwrap().contains("node-3 is unreachable"), "{fleet}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_reader_with_other_settings_is_named_until_it_is_corrected() {
        type Change = fn(&mut RingConfig);
        let cases: [(Change, &str); 4] = [
            (|ring| ring.replication_factor = 1, "replication_factor is 3 on this node, but 1"),
            (|ring| ring.zone_awareness_enabled = true, "zone_awareness_enabled is false on this node, but true"),
            (|ring| ring.placement = Placement::Cortex, "placement is dskit on this node, but cortex"),
            (|ring| ring.excluded_zones.truncate(1), "excluded_zones differs"),
        ];
        let harmless: Change = |ring| {
            ring.excluded_zones.reverse();
            ring.num_tokens = 7;
        };
        let change = Rc::new(Cell::new(harmless));
        let current = change.clone();
        let builder = Cluster::builder(3).configure(move |number, config| {
            config.node.zone = format!("zone-{number}");
            let ring = &mut config.rings[0];
            ring.excluded_zones = vec!["x".into(), "y".into()];
            if number == 3 {
                ring.name = "another-name".into();
                ring.join = false;
                current.get()(ring);
                config.share_ring_key("another-name");
            }
        });
        let mut cluster = builder.start();
        let reader = cluster.add();
        let redeploy = |cluster: &mut Cluster, next: Change| {
            change.set(next);
            cluster.leave(reader);
            cluster.restart(reader);
            cluster.advance(70 * SECOND);
        };
        for (wrong, expected) in cases {
            redeploy(&mut cluster, wrong);
            let text = |number| problem(cluster.node(number), "placement_differs").expect(expected).text;
            assert!(text(0).starts_with(&format!("{expected} on node-3.")), "{}", text(0));
            assert!(text(reader).contains("on node-0, node-1 and node-2."), "{}", text(reader));
            assert!(cluster.nodes().all(|node| node.ready().is_ok() && node.verdict().health == Health::Degraded));
        }
        redeploy(&mut cluster, harmless);
        cluster.until("the fleet is healthy", || is_healthy(&cluster));
    }

    #[test]
    fn fleet_views_list_each_node_once_before_and_long_after_its_death() {
        for (gossips, random_names) in [(true, false), (true, true), (false, false)] {
            let builder = Cluster::builder(5).configure(move |_, config| {
                config.memberlist.randomize_node_name = random_names;
                config.rings.push(RingConfig::named("second").with(|ring| ring.key = "second".into()));
                config.rings.iter_mut().for_each(|ring| {
                    ring.unregister_on_shutdown = false;
                    ring.num_tokens = 4;
                });
            });
            let mut cluster =
                if gossips { builder } else { builder.backend("central", MemoryBackend::default()) }.start();
            let states = |cluster: &Cluster| {
                let body = cluster.run(page(cluster.node(0), "/api/v1/fleet")).1;
                assert_eq!(body.contains("placement_unchecked"), !gossips, "{body}");
                let mut roster = serde_json::from_str::<Value>(&body).unwrap()["roster"].as_array().unwrap().clone();
                roster.sort_by_key(|node| node["id"].to_string());
                let ids: Vec<_> = roster.iter().map(|node| node["id"].as_str().unwrap()).collect();
                assert_eq!(ids, ["node-0", "node-1", "node-2", "node-3", "node-4"], "{body}");
                roster.iter().map(|node| node["state"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
            };
            assert_eq!(states(&cluster), ["responding", "alive", "alive", "alive", "alive"]);
            cluster.leave(3);
            cluster.kill(4);
            for step in 0..80 {
                cluster.advance(3 * SECOND);
                let states = states(&cluster);
                assert_eq!(states[..3], ["responding", "alive", "alive"]);
                assert!(!gossips || step < 5 || states[3..].iter().all(|state| state != "alive"), "{step}: {states:?}");
            }
            assert_eq!(states(&cluster)[3..], ["stopped", "dead"]);
            cluster.advance(20 * SECOND);
            let html = cluster.run(overview(cluster.node(0)));
            let rows: Vec<&str> =
                html.split("<tr>").filter(|row| row.starts_with("<th scope=\"row\"><bdi>node-4<")).collect();
            assert!(matches!(rows[..], [row] if row.contains("dead") && row.contains("for 4 min")), "{html}");
        }
    }

    #[test]
    fn a_node_that_missed_a_key_rotation_is_named_in_every_view_until_it_has_the_key() {
        const OLD_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";
        const NEW_KEY: &str = "ZmVkY2JhOTg3NjU0MzIxMA==";
        let builder = Cluster::builder(5).configure(|_, config| {
            config.memberlist.encryption_keys = vec![Secret::new(OLD_KEY)];
            config.rings[0].heartbeat_timeout = 180 * SECOND;
        });
        let cluster = builder.start();
        cluster.until("the fleet is healthy", || is_healthy(&cluster));
        let key = || Key::from_base64(NEW_KEY).unwrap();
        for number in 0..4 {
            cluster.run(cluster.node(number).install_key(key())).unwrap();
        }
        for number in 0..4 {
            cluster.run(cluster.node(number).use_key(&key().id())).unwrap();
        }
        let node = cluster.node(0);
        let summary = "Gossip cannot reach node-4, whose heartbeats still arrive.";
        cluster.until("the node is named", || node.verdict().summary.contains(summary));
        let fleet: Value = serde_json::from_str(&cluster.run(page(node, "/api/v1/fleet")).1).unwrap();
        assert_eq!(fleet["verdict"]["health"], "degraded");
        assert_eq!(fleet["verdict"]["rings"][0]["unreachable"][0], "node-4");
        assert_eq!(fleet["roster"][0]["state"], "unreachable");
        assert!(cluster.run(overview(node)).contains(summary));

        // Gossip repeatedly forgets the member, admits it again and declares it dead.
        cluster.advance(60 * SECOND);
        for second in 0..180 {
            assert!(node.verdict().summary.contains(summary), "after {second} s: {:?}", node.verdict());
            cluster.advance(SECOND);
        }
        assert!(problem(node, "ring_degraded").unwrap().text.contains("encryption keys"));
        cluster.run(cluster.node(4).install_key(key())).unwrap();
        cluster.until("the ring is healthy", || node.verdict().rings[0].health == Health::Healthy);
    }
}
