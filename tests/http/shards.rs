//! Checks the routes, the page and the metrics of shard tables, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use annulus::http::types::{ShardDrain, ShardTables};
use annulus::http::{Api, Method, in_process};
use annulus::sharding::{OwnedShard, ShardState, Sharding, ShardingBuilder, ShardingStatus};
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus_testkit::metric_value;
use http_body_util::BodyExt as _;
use reqwest::header::ACCEPT;

const DRAIN: &str = "/api/v1/shards/drain";
const PAUSE: &str = "/api/v1/shards/balancing/pause";

/// Starts the table `jobs` on every node. Each shard needs `stop_time` to stop.
fn start(
    nodes: usize,
    shards: u32,
    stop_time: Duration,
    adjust: impl Fn(ShardingBuilder) -> ShardingBuilder,
) -> Cluster {
    let cluster = Cluster::new(nodes);
    for number in 0..nodes {
        let builder = adjust(Sharding::builder(&cluster.node(number).ring(RING).unwrap(), "jobs", shards));
        let run = move |shard: OwnedShard| async move {
            shard.stopping().await;
            tokio::time::sleep(stop_time).await;
        };
        cluster.run(cluster.spawn(number, builder.start(run))).unwrap().unwrap();
    }
    cluster.advance(Duration::from_secs(10) + stop_time * 4);
    assert_eq!(status(&cluster, 0).count(ShardState::Running), shards as usize);
    cluster
}

fn plain(nodes: usize) -> Cluster {
    start(nodes, 12, Duration::ZERO, |builder| builder)
}

fn status(cluster: &Cluster, number: usize) -> ShardingStatus {
    cluster.node(number).shard_tables()[0].status()
}

fn send(cluster: &Cluster, number: usize, method: Method, target: &str, accept: &str, body: &str) -> (u16, String) {
    let mut request = in_process(method, target, body.to_owned()).unwrap();
    request.headers_mut().insert(ACCEPT, accept.parse().unwrap());
    cluster.run(async {
        let response = Api::new(cluster.node(number).clone()).handle(request).await;
        let status = response.status().as_u16();
        (status, String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap())
    })
}

fn api(cluster: &Cluster, number: usize, method: Method, target: &str) -> (u16, String) {
    send(cluster, number, method, target, "*/*", "")
}

fn page(cluster: &Cluster, target: &str) -> String {
    let (status, html) = send(cluster, 0, Method::GET, target, "text/html", "");
    assert_eq!(status, 200, "{html}");
    html
}

#[track_caller]
fn assert_error((status, text): (u16, String), expected: u16, reason: &str) {
    assert!(status == expected && text.contains(reason), "{status}: {text}");
}

#[test]
fn the_form_drains_and_resumes() {
    let cluster = plain(2);
    for (action, draining) in [("drain", true), ("resume", false)] {
        assert!(page(&cluster, "/shards").contains(&format!("value=\"{action}\"")));
        let form = format!("table=jobs&ring=ring&action={action}");
        assert_eq!(send(&cluster, 0, Method::POST, "/shards", "text/html", &form).0, 303);
        assert_eq!(status(&cluster, 0).draining, draining);
    }
    assert_error(send(&cluster, 0, Method::POST, "/shards", "*/*", "action=stop"), 400, "drain or resume");
}

#[test]
fn requests_that_cannot_take_effect_are_refused() {
    let mut cluster = plain(1);
    assert_error(api(&cluster, 0, Method::PUT, &format!("{DRAIN}?tabel=jobs")), 400, "unknown parameter");
    assert_error(api(&cluster, 0, Method::PUT, &format!("{DRAIN}?table=mail")), 404, "jobs on ring ring");
    assert_error(api(&cluster, 0, Method::GET, "/api/v1/shards?table=jobs&ring=other"), 404, "jobs on ring ring");
    assert!(!status(&cluster, 0).draining);
    assert_error(api(&cluster, 0, Method::PUT, DRAIN), 409, "no other instance accepts shards");
    assert_eq!(status(&cluster, 0).instances[0].shards, 12);

    cluster.run(cluster.node(0).ring(RING).unwrap().set_read_only(true)).unwrap();
    cluster.advance(Duration::from_secs(2));
    assert_error(api(&cluster, 0, Method::DELETE, DRAIN), 409, "read-only");

    let router = cluster.add();
    cluster.complete();
    assert_error(api(&cluster, router, Method::PUT, DRAIN), 409, "node-1 runs no shards");
    assert!(!cluster.run(async { cluster.node(router).metrics() }).contains("annulus_shard"));
    cluster.run(Sharding::builder(&cluster.node(router).ring(RING).unwrap(), "jobs", 12).start_router()).unwrap();
    assert_error(api(&cluster, router, Method::PUT, DRAIN), 409, "node-1 runs no shards");
}

#[test]
fn the_page_lists_a_large_table_in_parts() {
    let cluster = start(1, 600, Duration::ZERO, |builder| builder);
    let rows = |target: &str| page(&cluster, target).matches("<td>running</td>").count();
    assert_eq!([rows("/shards"), rows("/shards?from=512"), rows("/shards?from=99999")], [512, 88, 88]);
    assert!(page(&cluster, "/shards").contains("from=512#shards-0\">512–599</a>"));
}

/// Locates a key of each of these shards on its owner, twenty times a second.
fn send_requests(cluster: &Cluster, shards: &[u32], minutes: u32) {
    let tables: Vec<_> = cluster.nodes().map(|node| node.shard_tables().remove(0)).collect();
    let key_of = |shard: &u32| (0..u32::MAX).find(|key| tables[0].shard_of(*key) == *shard).unwrap();
    let keys = shards.iter().map(key_of).collect::<Vec<_>>().repeat(20);
    for _ in 0..60 * minutes {
        for table in &tables {
            keys.iter().for_each(|key| drop(table.try_locate(*key)));
        }
        cluster.advance(Duration::from_secs(1));
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn json_page_and_metrics_show_owner_epoch_and_moves() {
        let store = Arc::new(MemoryBackend::default());
        let cluster = start(3, 12, Duration::ZERO, |builder| builder.leases(store.clone(), Duration::from_secs(10)));
        assert_eq!(api(&cluster, 2, Method::PUT, DRAIN).0, 200);
        cluster.advance(Duration::from_secs(5));

        let expected = status(&cluster, 0);
        assert!(
            expected.shards.iter().any(|shard| shard.moves > 0) && expected.shards.iter().all(|shard| shard.epoch > 0)
        );
        for target in ["/api/v1/shards", "/shards", "/api/v1/shards?table=jobs&ring=ring"] {
            let listed: ShardTables = serde_json::from_str(&api(&cluster, 0, Method::GET, target).1).unwrap();
            assert_eq!((&*listed.node, &listed.tables[..]), ("node-0", std::slice::from_ref(&expected)));
        }
        let html = page(&cluster, "/shards");
        let metrics: Vec<_> = cluster.run(async { cluster.nodes().map(|node| (node.id(), node.metrics())).collect() });
        for shard in &expected.shards {
            let number = shard.shard;
            let owner = shard.owner.as_deref().unwrap();
            let epoch = shard.epoch;
            let moves = shard.moves;
            let row =
                format!(">{number}</th><td><bdi>{owner}</bdi></td><td>running</td><td>{epoch}</td><td>{moves}</td>");
            assert!(html.contains(&row), "{row}: {html}");
            for (name, value) in [("epoch", epoch), ("moves", moves)] {
                let line = format!("annulus_shard_{name}{{ring=\"ring\",table=\"jobs\",shard=\"{number}\"}} {value}\n");
                let exporters = metrics.iter().filter(|(_, text)| text.contains(&line)).map(|(id, _)| *id);
                assert_eq!(exporters.collect::<Vec<_>>(), [owner], "{line}");
            }
        }
        let values = |name: &str| metrics.iter().map(|(_, text)| metric_value(text, name)).collect::<Vec<_>>();
        assert_eq!(values("annulus_shards{ring=\"ring\",table=\"jobs\",state=\"running\"}"), [12.0; 3]);
        assert_eq!(values("annulus_shard_draining"), [0.0, 0.0, 1.0]);
        assert_eq!(values("annulus_shards_owned").iter().sum::<f64>(), 12.0);
        assert!(values("annulus_shard_starts_total")[2] > 0.0);
        assert_eq!(values("annulus_shard_starts_total")[2], values("annulus_shard_stops_total")[2]);
        assert!(page(&cluster, "/").contains("shards?table=jobs&amp;ring=ring"));

        store.set_available(false);
        cluster.advance(Duration::from_secs(30));
        let html = page(&cluster, "/shards");
        assert!(html.contains("lease store") && html.contains("unowned") && !html.contains("all running"), "{html}");
        let metrics = cluster.run(async { cluster.node(0).metrics() });
        assert_eq!(metric_value(&metrics, "annulus_shard_leases_lost_total"), 1.0);
        assert_eq!(metric_value(&metrics, "annulus_shards_owned"), 0.0);
    }

    #[test]
    fn a_slow_drain_is_unfinished_until_the_shards_run_elsewhere() {
        let cluster =
            start(2, 12, Duration::from_secs(30), |builder| builder.handoff_timeout(Duration::from_secs(120)));
        let drain = || serde_json::from_str::<ShardDrain>(&api(&cluster, 0, Method::PUT, DRAIN).1).unwrap();
        let first = drain();
        assert!(!first.finished && first.status.tables[0].count(ShardState::Moving) > 0, "{first:?}");
        assert!(page(&cluster, "/shards").contains("next: <bdi>node-1</bdi>"));
        assert!(drain().finished);
        assert!(status(&cluster, 1).shards.iter().all(|shard| shard.owner.as_deref() == Some("node-1")));

        let resumed: ShardTables = serde_json::from_str(&api(&cluster, 0, Method::DELETE, DRAIN).1).unwrap();
        assert!(!resumed.tables[0].draining);
        cluster.until("node-0 runs shards again", || status(&cluster, 0).instances[0].shards > 0);
    }

    #[test]
    fn balancing_is_paused_resumed_and_shown() {
        assert_error(api(&plain(2), 0, Method::PUT, PAUSE), 409, "no such shard table with balance_by_load");

        let cluster = start(2, 12, Duration::ZERO, ShardingBuilder::balance_by_load);
        let on_first = status(&cluster, 0).shards.into_iter().filter(|shard| shard.owner.as_deref() == Some("node-0"));
        let hot: Vec<_> = on_first.map(|shard| shard.shard).take(4).collect();
        let imbalance =
            || metric_value(&cluster.run(async { cluster.node(1).metrics() }), "annulus_shard_load_imbalance");

        assert_eq!(api(&cluster, 1, Method::PUT, PAUSE).0, 200);
        assert!(status(&cluster, 0).balancing.unwrap().paused);
        send_requests(&cluster, &hot, 6);
        assert_eq!(imbalance(), 2.0);
        let html = page(&cluster, "/shards");
        assert!(
            html.contains("paused") && html.contains("<rect width=\"0%\"") && !html.contains("moved for load"),
            "{html}"
        );

        assert_eq!(api(&cluster, 0, Method::DELETE, PAUSE).0, 200);
        send_requests(&cluster, &hot, 4);
        assert!(imbalance() < 1.05, "{}", imbalance());
        assert_eq!(page(&cluster, "/shards").matches("moved for load").count(), 2);
        assert!(!page(&cluster, "/").contains("cannot be balanced"));

        send_requests(&cluster, &[7, 7], 6);
        assert!(page(&cluster, "/").contains("share of the load: shard 7."));
    }
}
