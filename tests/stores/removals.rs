//! Removals in gossip last through pauses, partitions and deploys.

use std::cell::Cell;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use annulus::ProblemCode;
use annulus::config::{Config, StoreKind, StoreName};
use annulus::kv::{Counter, Kv, MergeMap};
use annulus::migration::Keep;
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend};
use annulus_testkit::cluster::runtime_file::RuntimeFile;
use annulus_testkit::metric_value;

type Usage = MergeMap<Counter>;

const PREFIX: &str = "usage/";
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Returns three nodes whose short timeouts are one minute.
fn three_nodes() -> ClusterBuilder {
    let configure = |_, config: &mut Config| {
        config.rings[0].num_tokens = 4;
        config.memberlist.gossip_interval = Some(SECOND);
        config.memberlist.left_ingesters_timeout = MINUTE;
        config.memberlist.obsolete_entries_timeout = MINUTE;
    };
    Cluster::builder(3).configure(configure).build_with(|_, builder| builder.values::<Usage>(PREFIX))
}

fn kv(cluster: &Cluster, node: usize) -> Kv<Usage> {
    cluster.node(node).kv(PREFIX)
}

fn update(cluster: &Cluster, node: usize, key: &str, change: impl Fn(&mut Usage) + Sync) {
    let change = |usage: &mut Usage| {
        change(usage);
        Ok::<_, Infallible>(())
    };
    cluster.run(kv(cluster, node).update(key, change)).unwrap();
    cluster.advance(2 * SECOND);
}

fn add(cluster: &Cluster, node: usize, key: &str, entry: &str) {
    let writer = cluster.node(node).writer();
    update(cluster, node, key, |usage| usage.update(entry, |count| count.increment(writer, 1)));
}

fn fill(cluster: &Cluster) {
    add(cluster, 0, "one", "kept");
    add(cluster, 0, "one", "removed");
    add(cluster, 0, "two", "deleted");
}

/// Removes an entry and a key, and waits until the short timeouts have passed.
fn remove(cluster: &Cluster) {
    let node = cluster.node(0);
    update(cluster, 0, "one", |usage| _ = usage.remove(node.now(), "removed"));
    cluster.run(kv(cluster, 0).delete("two")).unwrap();
    cluster.advance(3 * MINUTE);
}

/// Checks that the nodes come to hold exactly these entries.
#[track_caller]
fn assert_settles_on(cluster: &Cluster, expected: &[&str]) {
    cluster.complete();
    cluster.advance(MINUTE);
    for node in 0..3 {
        let mut entries = Vec::new();
        for key in cluster.run(kv(cluster, node).list()).unwrap() {
            let usage = cluster.run(kv(cluster, node).get(&key)).unwrap().unwrap();
            entries.extend(usage.iter().map(|(name, _)| name.to_owned()));
        }
        assert_eq!(entries, expected, "node {node}");
    }
}

#[track_caller]
fn assert_repair_has_ended(cluster: &Cluster) {
    let count = |result: &str| -> f64 {
        let name = format!("annulus_comparisons_total{{result=\"{result}\"}}");
        cluster.run(async { cluster.nodes().map(|node| metric_value(&node.metrics(), &name)).sum() })
    };
    let equal = count("equal");
    let different = count("different");
    cluster.advance(MINUTE);
    assert!(count("equal") > equal && count("different") <= different);
}

fn late_members(cluster: &Cluster, node: usize) -> Vec<String> {
    let problems = cluster.run(async { cluster.node(node).problems() }).into_iter();
    problems.filter(|problem| problem.code == ProblemCode::ReturnedTooLate.as_str()).map(|late| late.text).collect()
}

fn short_windows(cluster: &Cluster, node: usize) -> Vec<String> {
    let notices = cluster.run(async { cluster.node(node).verdict() }).notices.into_iter();
    notices.filter(|notice| notice.code == "removal_window_short").map(|notice| notice.text).collect()
}

fn restart(cluster: &mut Cluster, node: usize) {
    cluster.leave(node);
    cluster.restart(node);
    cluster.advance(MINUTE);
}

#[test]
fn a_member_that_returns_after_the_window_is_named() {
    let cluster = three_nodes().configure(|_, config| config.memberlist.removal_window = 2 * MINUTE).start();
    fill(&cluster);
    cluster.cut(&[2], &[0, 1]);
    remove(&cluster);
    cluster.heal();

    assert_settles_on(&cluster, &["kept", "removed", "deleted"]);
    assert_repair_has_ended(&cluster);
    let late = late_members(&cluster, 0);
    assert!(matches!(&late[..], [text] if text.contains("member node-2")), "{late:?}");
}

fn central() -> StoreName {
    "central".parse().unwrap()
}

fn runtime(primary: &str, mirrors: bool) -> String {
    format!("multi_kv_config: {{primary: {primary}, mirror_enabled: {mirrors}}}\n")
}

fn with_two_stores(file: &RuntimeFile) -> Cluster {
    let path = file.path();
    let configure = move |_, config: &mut Config| {
        config.kv.set_multi(central(), StoreKind::Memberlist);
        config.runtime_config.file = vec![path.clone()];
        config.memberlist.durable = false;
    };
    three_nodes().backend("central", MemoryBackend::default()).configure(configure).start()
}

fn switch(cluster: &Cluster, file: &RuntimeFile, primary: &str, mirrors: bool) {
    file.write(&runtime(primary, mirrors));
    cluster.advance(MINUTE);
    assert!(cluster.nodes().all(|node| node.primary_store().to_string() == primary));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn removals_outlast_a_pause_and_their_names_can_be_used_again() {
        for compact in [true, false] {
            let cluster = three_nodes().configure(move |_, config| config.memberlist.compact_gossip = compact).start();
            fill(&cluster);
            cluster.pause(2);
            // Packets that are sent before the member is declared dead wait in its socket.
            cluster.advance(2 * MINUTE);
            remove(&cluster);
            cluster.resume(2);
            assert_settles_on(&cluster, &["kept"]);

            add(&cluster, 2, "one", "removed");
            add(&cluster, 1, "two", "new");
            assert_settles_on(&cluster, &["kept", "removed", "new"]);
            assert!(late_members(&cluster, 0).is_empty() && short_windows(&cluster, 2).is_empty());
        }
    }

    #[test]
    fn removals_outlast_a_partition_during_which_all_other_nodes_restart() {
        let mut cluster = three_nodes().start();
        fill(&cluster);
        cluster.cut(&[2], &[0, 1]);
        remove(&cluster);
        restart(&mut cluster, 0);
        restart(&mut cluster, 1);
        cluster.heal();

        assert_settles_on(&cluster, &["kept"]);
        assert_repair_has_ended(&cluster);
    }

    #[test]
    fn deleted_keys_give_way_on_all_nodes_when_one_is_full() {
        let limit = |node, config: &mut Config| config.memberlist.max_keys = if node == 0 { 8 } else { 100 };
        let cluster = three_nodes().configure(limit).start();
        for round in 0..3 {
            for number in 0..4 {
                let key = format!("{round}-{number}");
                add(&cluster, 0, &key, "entry");
                cluster.run(kv(&cluster, 0).delete(&key)).unwrap();
            }
            cluster.advance(2 * MINUTE);
        }

        assert_repair_has_ended(&cluster);
        let notices = short_windows(&cluster, 1);
        assert!(
            matches!(&notices[..], [text] if text.contains("usage/1-") && text.contains("only 5 min")),
            "{notices:?}"
        );
    }

    #[test]
    fn the_window_begins_when_the_last_member_announces_it() {
        let is_upgraded = Rc::new(Cell::new(false));
        let upgraded = is_upgraded.clone();
        let configure = move |node, config: &mut Config| {
            if node == 1 && !upgraded.get() {
                config.memberlist.removal_window = Duration::ZERO;
            }
        };
        let mut cluster = three_nodes().configure(configure).start();
        fill(&cluster);
        remove(&cluster);
        assert_repair_has_ended(&cluster);
        add(&cluster, 1, "one", "removed");
        add(&cluster, 1, "two", "deleted");
        assert_settles_on(&cluster, &["kept", "removed", "deleted"]);

        cluster.cut(&[2], &[0, 1]);
        is_upgraded.set(true);
        restart(&mut cluster, 1);
        remove(&cluster);
        cluster.heal();
        assert_settles_on(&cluster, &["kept"]);
        assert_repair_has_ended(&cluster);
    }

    #[test]
    fn the_window_holds_while_gossip_is_mirrored_and_ends_with_a_rollback() {
        let file = RuntimeFile::new(&runtime("memberlist", true));
        let mut cluster = with_two_stores(&file);
        fill(&cluster);
        cluster.pause(2);
        cluster.advance(2 * MINUTE);
        remove(&cluster);
        restart(&mut cluster, 1);
        cluster.resume(2);
        assert_settles_on(&cluster, &["kept"]);

        switch(&cluster, &file, "central", true);
        add(&cluster, 0, "one", "kept");
        add(&cluster, 0, "one", "removed");
        assert!(short_windows(&cluster, 0).is_empty());
        switch(&cluster, &file, "memberlist", true);
        assert_settles_on(&cluster, &["kept", "removed"]);
    }

    #[test]
    fn resolving_in_favour_of_the_central_store_overrides_old_removals() {
        let file = RuntimeFile::new(&runtime("memberlist", true));
        let cluster = with_two_stores(&file);
        fill(&cluster);
        switch(&cluster, &file, "memberlist", false);
        remove(&cluster);

        for key in ["usage/one", "usage/two"] {
            cluster.run(cluster.node(1).resolve(key, Keep::Store(central()))).unwrap();
        }
        assert_settles_on(&cluster, &["kept", "removed", "deleted"]);
    }
}
