//! Checks that `docs/reference/metrics.md` lists every metric that dskit registers, and that Annulus exports those
//! marked as supported with dskit's type and labels.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus::clock::Now;
use annulus::config::{Config, PartitionRingConfig, StoreKind};
use annulus::kv::LwwMap;
use annulus::testing::Cluster;
use annulus::{JSON_PREFIX, Node};
use annulus_testkit::checks::entries::{entries, section};
use annulus_testkit::cluster::fleet::{self, MIRROR, RING, RING_KEY, RuntimeFile, WAIT_TIMEOUT, two_stores};
use annulus_testkit::cluster::mixed_partitions::KEY;
use annulus_testkit::peers::dskit::{DskitPeer, gossip_like_grafana};
use annulus_testkit::{metric_value, page, wait_until};
use futures_util::StreamExt as _;

const LABEL: &str = "metrics";

/// The metric for the time that the application took to hand over its data.
const SHUTDOWN: &str = "shutdown_duration_seconds";

/// A metric's type and label names.
type Shape = (String, BTreeSet<String>);

/// The documented metrics, each with its shape and whether Annulus exports it.
type Documented = BTreeMap<String, (Shape, bool)>;

/// Parses the reference page's entries for dskit's metrics.
fn documented() -> Documented {
    let text = std::fs::read_to_string(annulus_testkit::root().join("docs/reference/metrics.md")).unwrap();
    let exported: BTreeSet<_> = entries(section(&text, "All metrics")).map(|entry| entry.name).collect();
    let mut documented = Documented::new();
    for entry in entries(&text).filter(|entry| entry.fact("dskit package").is_some()) {
        let kind = entry.fact("Type").unwrap().to_owned();
        let labels = entry.names("Labels").map(str::to_owned).collect();
        documented.insert(entry.name.to_owned(), ((kind, labels), exported.contains(entry.name)));
    }
    documented
}

/// Parses the shapes of the sampled metrics from a page in Prometheus text format.
fn on_page(text: &str) -> BTreeMap<String, Shape> {
    let mut found = BTreeMap::<String, Shape>::new();
    let mut family = (String::new(), String::new());
    for line in text.lines() {
        if let Some(said) = line.strip_prefix("# TYPE ") {
            let (name, kind) = said.split_once(' ').unwrap();
            family = (name.to_owned(), kind.to_owned());
        } else if !line.starts_with('#') {
            let labels = line.split_once('{').map_or("", |(_, rest)| rest.rsplit_once('}').unwrap().0);
            let labels = names(labels).into_iter().filter(|label| label != "le" && label != "quantile");
            let (name, kind) = family.clone();
            assert!(line.starts_with(&name), "{line} is not a sample of {name}");
            found.entry(name).or_insert((kind, BTreeSet::new())).1.extend(labels);
        }
    }
    found
}

/// Returns the label names in `a="…",b="…"`, for any label values.
fn names(mut labels: &str) -> Vec<String> {
    let mut names = Vec::new();
    while let Some((name, rest)) = labels.split_once("=\"") {
        names.push(name.trim_start_matches(',').to_owned());
        let mut escaped = false;
        let end = rest.find(|character| {
            let ends = character == '"' && !escaped;
            escaped = character == '\\' && !escaped;
            ends
        });
        labels = &rest[end.unwrap() + 1..];
    }
    names
}

#[test]
fn label_names_are_parsed_despite_escapes_in_values() {
    assert_eq!(names(r#"a="1",b="x\"y,c=\\",d="""#), ["a", "b", "d"]);
    assert_eq!(names(""), Vec::<String>::new());
}

async fn dskit(runtime: &RuntimeFile) -> Option<DskitPeer> {
    let arguments = [
        "-id=theirs-2".to_owned(),
        "-all-metrics".to_owned(),
        "-zone=zone-b".to_owned(),
        "-zone-aware".to_owned(),
        "-partition=2".to_owned(),
        format!("-partition-key={KEY}"),
        format!("-key={RING_KEY}"),
        format!("-runtime-config.file={}", runtime.path()),
        format!("-memberlist.cluster-label={LABEL}"),
        "-memberlist.propagation-delay-tracker.enabled=true".to_owned(),
        "-memberlist.propagation-delay-tracker.beacon-interval=1s".to_owned(),
        "-memberlist.zone-aware-routing.enabled=true".to_owned(),
        "-memberlist.zone-aware-routing.instance-availability-zone=zone-b".to_owned(),
    ];
    DskitPeer::start(&arguments.each_ref().map(String::as_str)).await
}

/// Starts a node with every feature that has metrics.
async fn node(peer: &DskitPeer, runtime: &RuntimeFile) -> Node {
    let mut config: Config = fleet::config(1);
    gossip_like_grafana(&mut config, LABEL);
    // Join by host name to exercise DNS.
    config.memberlist.join_members = vec![format!("localhost:{}", peer.gossip().port())];
    config.memberlist.leave_timeout = Duration::from_secs(1);
    config.memberlist.propagation_delay_tracker.enabled = true;
    config.memberlist.propagation_delay_tracker.beacon_interval = Duration::from_secs(1);
    config.node.zone = "a".to_owned();
    config.memberlist.zone_aware_routing.enabled = true;
    config.rings[0].zone_awareness_enabled = true;
    config.partition_rings = vec![PartitionRingConfig::named("ingest")];
    config.runtime_config.file = vec![runtime.path()];
    two_stores(&mut config, StoreKind::Memberlist, StoreKind::Consul);
    // Nothing listens here, so the failure metrics get samples too.
    config.kv.consul.host = "127.0.0.1:1".to_owned();
    Node::builder(config).try_hand_over(RING, |_| async { std::io::Result::Ok(()) }).start().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_dskit_metric_is_documented_and_shared_metrics_match_in_type_and_labels() {
    let documented = documented();
    let runtime = RuntimeFile::new(MIRROR);
    assert!(documented.len() > 60, "only {} entries were found", documented.len());
    let Some(peer) = dskit(&runtime).await else { return };

    // Every metric that dskit can register.
    let described: BTreeMap<String, serde_json::Value> = serde_json::from_value(peer.call("/described").await).unwrap();
    let theirs: BTreeSet<_> = described.keys().collect();
    let ours: BTreeSet<_> = documented.keys().collect();
    assert_eq!(theirs, ours, "src/node/metrics/upstream.rs must list dskit's metrics");
    for (name, metric) in &described {
        let ((kind, labels), _) = &documented[name];
        let found: BTreeSet<String> = serde_json::from_value(metric["labels"].clone()).unwrap();
        assert_eq!(&found, labels, "{name}");
        // The type of a metric without samples may be unknown.
        let found = metric["type"].as_str().unwrap();
        assert!(found.is_empty() || found == kind, "{name} is a {found}");
    }
    // Also check the metrics that have samples on dskit's page.
    for (name, (kind, labels)) in on_page(peer.metrics().await.split_once("\r\n\r\n").unwrap().1) {
        let ((documented, all), _) = &documented[&name];
        assert!(kind == *documented && labels == *all, "{name} is a {kind} with {labels:?}");
    }

    let node = node(&peer, &runtime).await;
    // Watch a key prefix, because the metrics for prefix watches appear only while such a watch is open.
    tokio::spawn(node.store().watch_prefix("nothing/").for_each(|_| std::future::ready(())));
    let wanted: BTreeMap<_, _> = documented.into_iter().filter(|(_, (_, is_ours))| *is_ours).collect();
    let ours = async || on_page(&page(&node, "/metrics").await.1);
    // The shutdown metric appears only after an instance has left. The network metrics depend on the operating system.
    let may_lack = |name: &String| name == SHUTDOWN || name.starts_with("process_network_");
    let mut lacking = Vec::new();
    let are_there = wait_until(WAIT_TIMEOUT, async || {
        let ours = ours().await;
        lacking = wanted.keys().filter(|name| !ours.contains_key(*name)).cloned().collect();
        lacking.iter().all(may_lack) && node.ready().is_ok()
    });
    assert!(are_there.await, "missing from /metrics: {lacking:?}; {:?}", node.ready());
    node.leave().await;
    let ours = ours().await;
    assert!(ours.contains_key(SHUTDOWN));
    for (name, (shape, _)) in wanted {
        if let Some(found) = ours.get(&name) {
            assert_eq!(*found, shape, "{name}");
        }
    }
}

/// Returns how much a node's metric increases during `done`.
fn grows(node: &Node, name: &str, done: impl FnOnce()) -> f64 {
    let before = metric_value(&node.metrics(), name);
    done();
    metric_value(&node.metrics(), name) - before
}

#[test]
fn full_state_transfer_metrics_grow_only_without_compact_gossip() {
    for compact in [true, false] {
        let cluster =
            Cluster::builder(3).configure(move |_, config| config.memberlist.compact_gossip = compact).start();
        // Let the nodes that joined catch up.
        cluster.advance(Duration::from_secs(120));
        for name in ["pulls_total", "pulls_bytes_total", "pushes_total", "pushes_bytes_total"] {
            let name = format!("memberlist_client_state_{name}");
            let grown = grows(cluster.node(0), &name, || cluster.advance(Duration::from_secs(120)));
            assert_eq!(grown == 0.0, compact, "{name} grew by {grown}");
        }
    }
}

#[test]
fn store_metrics_track_cas_watches_broadcasts_and_tombstones() {
    let second = Duration::from_secs(1);
    let cluster = Cluster::builder(2).configure(move |_, config| {
        config.memberlist.watch_prefix_buffer_size = 2;
        config.memberlist.notify_interval = second;
        config.rings[0].heartbeat_period = 3600 * second;
        config.rings[0].heartbeat_timeout = 36_000 * second;
    });
    let mut cluster = cluster.start();
    let node = &cluster.node(0).clone();
    let shows = |name: &str| metric_value(&node.metrics(), name);
    let write = |entry: &str, outcome: Result<(), &'static str>| {
        let flags = node.kv::<LwwMap<serde_json::Value>>(JSON_PREFIX);
        let set = |flags: &mut LwwMap<serde_json::Value>| outcome.map(|()| flags.insert(Now::read(), entry, 1.into()));
        assert_eq!(cluster.run(flags.update("flags", set)).is_ok(), outcome.is_ok());
    };
    for (name, expected) in [("attempt", 3.0), ("success", 2.0), ("failure", 1.0)] {
        let three =
            || [("a", Ok(())), ("b", Ok(())), ("c", Err("no"))].map(|(n, end)| write(&format!("{name} {n}"), end));
        assert_eq!(grows(node, &format!("memberlist_client_cas_{name}_total"), || _ = three()), expected, "{name}");
    }

    // A watch is notified once a second, regardless of the number of writes. The watch below is never read, and its
    // queue holds at most two changes.
    cluster.advance(60 * second);
    let _watch = node.store().watch_prefix(JSON_PREFIX);
    for round in 0..5 {
        (0..3).for_each(|number| write(&format!("{round} {number}"), Ok(())));
        cluster.advance(second);
    }
    assert_eq!(
        shows(&format!("memberlist_client_watch_prefix_dropped_notifications{{prefix=\"{JSON_PREFIX}\"}}")),
        3.0
    );

    let queued = || shows("memberlist_client_messages_in_broadcast_queue_bytes");
    cluster.until("updates wait to be sent again", || {
        write(&format!("{:?}", cluster.elapsed()), Ok(()));
        queued() > 0.0
    });
    cluster.until("all are sent", || queued() == 0.0);

    let ring = node.ring(annulus::testing::RING).unwrap();
    assert_eq!(grows(node, "lifecycler_read_only", || cluster.run(ring.set_read_only(true)).unwrap()), 1.0);

    let of_ring = |name: &str| shows(&format!("memberlist_client_kv_store_value_{name}{{key=\"{RING_KEY}\"}}"));
    cluster.leave(1);
    cluster.until("the tombstone is counted", || of_ring("tombstones") == 1.0);
    cluster.until("it is forgotten", || {
        // Use coarse steps: the wait lasts minutes, and each poll renders the whole page.
        cluster.advance(second);
        (of_ring("tombstones"), of_ring("tombstones_removed_total")) == (0.0, 1.0)
    });
}
