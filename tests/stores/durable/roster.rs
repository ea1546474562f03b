//! An export needs most of the disks that count, and a problem names those that it lacks.

use annulus_testkit::metric_value;

use super::*;

/// Returns a fleet of three that is stopped, and whose nodes 0 and 1 have lost the only disks with a confirmed write.
fn after_a_loss() -> Fleet {
    let mut fleet = Fleet::new(3);
    fleet.fill();
    fleet.cluster.leave(2);
    fleet.add(0, "one", "lost");
    fleet.confirm(0, "one", 2).unwrap();
    fleet.kill(&[0, 1]);
    fleet.wipe(0);
    fleet.wipe(1);
    fleet
}

#[test]
fn a_loss_outlasts_a_deploy_until_it_is_accepted_even_if_the_empty_nodes_start_first() {
    let mut fleet = after_a_loss();
    fleet.start(&[0, 1]);
    fleet.add(0, "default", "entry");
    fleet.advance(5 * SECOND);
    fleet.start(&[2]);
    fleet.deploy(&[0, 2]);
    for node in ALL {
        assert!(fleet.export(*node).unwrap_err().contains("back without the earlier disk: node-0, node-1"));
    }
    assert_eq!(fleet.findings("export_blocked").lines().count(), 3);
    assert!(!fleet.findings("disk_unchecked").contains("reach"));

    assert!(fleet.skip(1).contains("only 0 of the 2 members"));
    assert_eq!(fleet.findings("export_blocked") + &fleet.findings("disk_unchecked"), "");
    fleet.export(2).unwrap();
}

#[test]
fn a_loss_under_new_names_stops_exports_as_soon_as_the_old_disk_has_joined() {
    let mut fleet = after_a_loss();
    fleet.configure.replace(|number, config| config.node.id = format!("renamed-{number}"));
    fleet.start(&[0, 1]);
    fleet.cluster.restart(2);
    fleet.until("the old disk has joined", || fleet.nodes().all(|node| node.members().list.len() == 3));
    assert!(ALL.iter().all(|node| fleet.export(*node).is_err()));

    fleet.advance(5 * SECOND);
    fleet.assert_finding("disk_unchecked", "missing: node-0, node-1");
    fleet.advance(MINUTE);
    assert_eq!(fleet.findings("export_blocked").lines().count(), 3);
}

#[test]
fn members_without_disks_do_not_stand_in_for_lost_ones() {
    let mut fleet = after_a_loss();
    fleet.configure.replace(|number, config| config.memberlist.durable = number == 2);
    fleet.start(ALL);
    assert!(ALL.iter().all(|node| fleet.export(*node).is_err()));
}

#[test]
fn a_minority_reports_the_missing_members_after_a_minute_and_recovers_by_itself() {
    let mut fleet = Fleet::new(3);
    fleet.fill();
    fleet.kill(&[1, 2]);
    fleet.advance(50 * SECOND);
    assert_eq!(fleet.findings("export_blocked"), "");
    fleet.advance(MINUTE);
    fleet.assert_finding("export_blocked", "node-1");
    fleet.assert_finding("export_blocked", "node-2");

    fleet.cluster.restart(1);
    fleet.advance(5 * SECOND);
    assert_eq!(fleet.findings("export_blocked"), "");
    fleet.export(0).unwrap();
}

#[test]
fn a_node_that_gets_no_packets_exports_the_latest_changes() {
    let fleet = Fleet::new(3);
    fleet.fill();
    fleet.block_packets(2, true);
    fleet.add(0, "latest", "entry");
    fleet.run(fleet.kv(1).delete("two")).unwrap();
    let backup = fleet.export(2).unwrap();
    assert!(backup.contains("app/latest") && !backup.contains("app/two"), "{backup}");
}

#[test]
fn disks_that_lack_a_type_do_not_count_for_it() {
    let mut fleet = Fleet::new(3);
    let write = |fleet: &Fleet| {
        let mut map = Map::new();
        map.insert(fleet.node(0).now(), "entry", 1);
        fleet.run(fleet.node(0).kv::<Map>("late/").cas("key", |_| Ok(Some(map.clone())))).unwrap();
    };
    let _registered = fleet.node(1).kv::<Map>("late/");
    write(&fleet);
    fleet.advance(10 * SECOND);
    fleet.kill(&[1]);
    fleet.advance(MINUTE);
    assert!(fleet.export(0).unwrap_err().contains("only 1 of the 2 members"));
}

#[test]
fn a_seed_that_is_cut_off_right_after_the_first_write_cannot_export() {
    let without_disks: Configure = |_, config| config.memberlist.durable = false;
    for configure in [without_disks, |_, _| ()] {
        let fleet = Fleet::with(3, configure);
        fleet.add(0, "early", "entry");
        fleet.advance(SECOND / 10);
        fleet.cut(&[0], &[1, 2]);
        fleet.add(1, "late", "entry");
        fleet.advance(2 * MINUTE);
        assert!(fleet.export(0).unwrap_err().contains("missing: node-1, node-2"));
        assert!(fleet.export(1).unwrap().contains("app/late"));

        fleet.heal();
        fleet.advance(2 * MINUTE);
        assert!(fleet.export(0).unwrap().contains("app/late"));
    }
}

#[test]
fn a_new_node_does_not_stand_in_for_the_peers_of_a_disk_that_stopped_right_after_the_first_write() {
    let mut fleet = Fleet::new(3);
    fleet.add(0, "one", "early");
    fleet.confirm(0, "one", 3).unwrap();
    fleet.kill(&[0]);
    fleet.add(1, "one", "late");
    fleet.confirm(1, "one", 2).unwrap();
    fleet.kill(&[1, 2]);

    fleet.cluster.restart(0);
    let new = fleet.cluster.add();
    fleet.advance(MINUTE);
    fleet.assert_finding("disk_unchecked", "missing: node-1, node-2");
    assert!(fleet.export(0).is_err() && fleet.export(new).is_err());

    fleet.start(&[1]);
    fleet.assert_entries(&["early", "late"]);
    fleet.export(new).unwrap();
}

#[test]
fn members_that_lack_a_type_do_not_block_its_first_roster() {
    let fleet = Fleet::new(3);
    let mut map = Map::new();
    map.insert(fleet.node(0).now(), "entry", 1);
    fleet.run(fleet.node(0).kv::<Map>("late/").cas("key", |_| Ok(Some(map.clone())))).unwrap();
    fleet.advance(10 * SECOND);
    assert!(fleet.export(0).unwrap().contains("late/key"));
}

fn streams_opened(fleet: &Fleet) -> f64 {
    let opened = |node: &annulus::Node| metric_value(&node.metrics(), "annulus_streams_opened_total");
    fleet.run(async { fleet.nodes().map(opened).sum() })
}

/// Returns the streams that one more node causes by joining and leaving, beyond those of an idle fleet.
fn streams_of_a_visit(nodes: usize) -> f64 {
    let mut fleet = Fleet::new(nodes);
    fleet.fill();
    let before = streams_opened(&fleet);
    fleet.advance(MINUTE);
    let idle = streams_opened(&fleet) - before;

    let visitor = fleet.cluster.add();
    fleet.advance(MINUTE / 2);
    let node = fleet.node(visitor).clone();
    fleet.run(node.leave());
    fleet.advance(MINUTE / 2);
    let streams = streams_opened(&fleet) - before - 2.0 * idle;
    println!("SOAK roster: a join and a leave in a fleet of {nodes} open {streams} streams");
    streams
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_join_and_a_leave_cost_a_few_streams_for_each_member() {
        for nodes in [10, 100] {
            let per_member = streams_of_a_visit(nodes) / nodes as f64;
            assert!((4.0..12.0).contains(&per_member), "{per_member} in a fleet of {nodes}");
        }
    }
}
