//! A possible loss is reported, and blocks exports, until evidence or an operator ends the doubt.

use std::fs;

use annulus_testkit::{api_request, metric_value, page};
use reqwest::Method;

use super::*;

impl Fleet {
    pub(super) fn export(&self, node: usize) -> Result<String, String> {
        let (status, body) = self.run(page(self.node(node), "/api/v1/export"));
        if status == 200 && body.contains("sha256") { Ok(body) } else { Err(body) }
    }

    pub(super) fn skip(&self, node: usize) -> String {
        let (_, body) = self.run(api_request(self.node(node), Method::DELETE, "/api/v1/catch-up", ""));
        self.advance(SECOND);
        body
    }

    pub(super) fn wipe(&self, node: usize) {
        fs::remove_dir_all(self.file(node).parent().unwrap()).unwrap();
    }

    pub(super) fn deploy(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.cluster.leave(*node);
            self.start(&[*node]);
        }
    }

    /// Fills the volume of node 0, and writes a key that does not fit.
    fn overflow(&self) {
        self.device.set_full(true);
        self.add(0, "large", &"x".repeat(200_000));
        self.advance(10 * SECOND);
        self.assert_finding("disk_failed", "");
    }

    #[track_caller]
    fn assert_doubt(&self, nodes: &[usize], code: &str) {
        for &node in nodes {
            let problems = self.run(async { self.node(node).problems() });
            assert!(problems.iter().any(|problem| problem.code == code), "node {node} has {problems:?}");
            assert!(self.export(node).unwrap_err().contains("the cluster has the problem"));
            assert_eq!(self.run(page(self.node(node), "/api/v1/export?partial=true")).0, 200);
        }
    }

    #[track_caller]
    fn assert_no_doubt(&self) {
        for code in ["values_lost", "disk_set_aside", "disk_outdated"] {
            assert_eq!(self.findings(code), "");
        }
        self.export(0).unwrap();
    }
}

#[test]
fn a_stop_on_a_full_disk_raises_a_doubt_unless_it_had_room_again_in_time() {
    for file_system in FileSystem::ALL {
        for has_room_in_time in [false, true] {
            println!("{file_system:?}, room in time: {has_room_in_time}");
            let mut fleet = Fleet::on_file_system(file_system, 1);
            fleet.fill();
            fleet.overflow();
            let metrics = fleet.run(async { fleet.node(0).metrics() });
            assert!(metric_value(&metrics, "annulus_values_unsynced_seconds") > 9.0);
            fleet.device.set_full(!has_room_in_time);
            fleet.advance(MINUTE);
            fleet.kill(&[0]);
            fleet.device.set_full(false);
            fleet.start(&[0]);
            fleet.deploy(&[0]);
            if !has_room_in_time {
                fleet.assert_doubt(&[0], "values_lost");
                fleet.skip(0);
                fleet.deploy(&[0]);
            }
            fleet.assert_no_doubt();
        }
    }
}

#[test]
fn ending_a_stalled_catch_up_leaves_the_doubt_about_its_rows() {
    let mut fleet = Fleet::new(1);
    fleet.fill();
    fleet.kill(&[0]);
    fleet.configure.replace(|_, config| config.memberlist.max_keys = 1);
    fleet.start(&[0]);
    assert!(!fleet.skip(0).contains("ended"));
    fleet.assert_finding("values_lost", "went on without");
    assert!(fleet.skip(0).contains("went on without"));
    assert_eq!(fleet.findings("values_lost"), "");
}

#[test]
fn an_unreadable_record_is_a_doubt() {
    let mut fleet = Fleet::new(1);
    fleet.fill();
    fleet.kill(&[0]);
    fs::write(fleet.file(0).with_file_name("doubts.json"), "{").unwrap();
    fleet.start(&[0]);
    fleet.assert_doubt(&[0], "disk_set_aside");
}

#[test]
fn a_seed_that_has_just_restarted_exports_all_keys() {
    let mut fleet = Fleet::with(3, |_, config| {
        config.node.data_dir.clear();
        config.memberlist.durable = false;
        config.memberlist.join_members.truncate(1);
    });
    fleet.fill();
    fleet.cluster.leave(0);
    fleet.cluster.restart(0);
    assert!(fleet.export(0).unwrap().contains("app/two"));
}

#[test]
fn the_time_of_a_complete_export_reaches_all_nodes_and_outlasts_them() {
    let mut fleet = Fleet::new(2);
    let metric = |fleet: &Fleet, name| metric_value(&fleet.run(async { fleet.node(1).metrics() }), name);
    fleet.fill();
    fleet.export(1).unwrap();
    fleet.run(page(fleet.node(1), "/api/v1/export?prefix=app/o&saved=true"));
    assert_eq!(metric(&fleet, "annulus_values_last_export_timestamp_seconds"), 0.0);

    fleet.run(page(fleet.node(0), "/api/v1/export?saved=true"));
    let time = fleet.node(0).now().unix_secs();
    fleet.advance(2 * SECOND);
    fleet.kill(&[0, 1]);
    fleet.start(&[1]);
    assert_eq!(metric(&fleet, "annulus_values_last_export_timestamp_seconds"), time as f64);
    assert_eq!(metric(&fleet, "annulus_values_file_bytes"), fs::metadata(fleet.file(1)).unwrap().len() as f64);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_doubt_outlasts_deploys_power_cuts_and_its_node_and_ends_for_good() {
        let mut fleet = Fleet::new(3);
        fleet.fill();
        fleet.kill(ALL);
        fs::write(fleet.file(1), "damaged").unwrap();
        fleet.start(ALL);
        fleet.assert_doubt(ALL, "disk_set_aside");

        fleet.deploy(ALL);
        fleet.kill(ALL);
        fleet.wipe(1);
        fleet.start(ALL);
        fleet.assert_doubt(ALL, "disk_set_aside");

        fleet.cluster.leave(2);
        assert!(fleet.skip(1).contains("node node-1 could not use"));
        fleet.assert_no_doubt();
        fleet.kill(&[0, 1]);
        fleet.start(ALL);
        fleet.assert_no_doubt();
    }

    #[test]
    fn a_full_disk_leaves_no_doubt_if_a_peer_has_the_changes_in_memory_or_on_its_disk() {
        for killed in [&[0], ALL] {
            let mut fleet = Fleet::new(3);
            fleet.fill();
            fleet.overflow();
            fleet.kill(killed);
            fleet.device.set_full(false);
            fleet.start(killed);
            fleet.assert_no_doubt();
        }
    }

    #[test]
    fn a_trace_without_a_date_leaves_no_doubt_if_a_peer_has_the_changes_in_memory() {
        let mut fleet = Fleet::on_file_system(FileSystem::CopyOnWrite, 3);
        fleet.fill();
        fleet.overflow();
        fleet.kill(&[0]);
        fleet.device.set_full(false);
        fleet.start(&[0]);
        fleet.assert_no_doubt();
    }

    #[test]
    fn a_trace_whose_date_could_not_be_renewed_is_not_ended_by_a_disk_that_lacks_the_change() {
        let mut fleet = Fleet::new(2);
        fleet.fill();
        fleet.overflow();
        fleet.device.set_file_system(FileSystem::CopyOnWrite);
        fleet.advance(10 * SECOND);

        // Node 0 stops before it has noticed that its peer is gone.
        fleet.kill(&[1]);
        fleet.add(0, "only copy", "lost");
        fleet.advance(2 * SECOND);
        fleet.kill(&[0]);
        fleet.device.set_full(false);
        fleet.start(&[0, 1]);
        fleet.assert_doubt(&[0, 1], "values_lost");
    }

    #[test]
    fn old_files_neither_end_nor_hide_a_loss() {
        for starts_without_disks in [true, false] {
            let mut fleet = Fleet::new(2);
            fleet.fill();
            fleet.configure.replace(|_, config| config.memberlist.durable = false);
            fleet.deploy(&[0]);
            fleet.assert_finding("partly_durable", "node-0");
            fleet.deploy(&[1]);
            fleet.add(0, "later", "entry");
            fleet.kill(&[0, 1]);

            if !starts_without_disks {
                fleet.configure.replace(|_, _| ());
            }
            fleet.start(&[0, 1]);
            fleet.configure.replace(|_, _| ());
            fleet.deploy(&[0, 1]);
            fleet.assert_doubt(&[0, 1], "values_lost");
        }
    }

    #[test]
    fn a_disk_from_before_a_restore_is_merged_and_raises_a_doubt() {
        let mut fleet = Fleet::with(3, |_, config| {
            config.memberlist.removal_window = 100 * WINDOW;
            config.memberlist.join_members.truncate(1);
        });
        fleet.fill();
        fleet.kill(ALL);
        fleet.start(ALL);
        fleet.cluster.leave(2);
        fleet.remove();
        let backup = fleet.export(0).unwrap();
        fleet.kill(&[0, 1]);
        fleet.wipe(0);
        fleet.wipe(1);
        fleet.advance(10 * SECOND);

        fleet.cluster.restart(0);
        fleet.cluster.restart(1);
        assert_eq!(fleet.run(api_request(fleet.node(0), Method::POST, "/api/v1/import", &backup)).0, 200);
        fleet.deploy(&[0, 1]);
        fleet.assert_no_doubt();
        fleet.start(&[2]);
        fleet.assert_entries(FILLED);
        fleet.assert_doubt(ALL, "disk_outdated");
        assert!(!fleet.findings("disk_outdated").contains("node-0"), "its earlier start was harmless");
    }

    #[test]
    fn nodes_that_stopped_early_wait_for_the_last_one_even_beside_a_new_node() {
        let mut fleet = Fleet::new(3);
        fleet.fill();
        for node in ALL {
            fleet.cluster.leave(*node);
            fleet.advance(2 * SECOND);
        }
        fleet.cluster.restart(0);
        fleet.cluster.add();
        fleet.start(&[1]);
        assert!(fleet.export(0).unwrap_err().contains("missing: node-2"));
        fleet.start(&[2]);
        fleet.assert_no_doubt();
    }

    #[test]
    fn members_that_left_or_failed_one_at_a_time_do_not_count() {
        let mut fleet = Fleet::with(4, |_, config| config.memberlist.join_members.truncate(1));
        fleet.fill();
        for node in [3, 2] {
            fleet.kill(&[node]);
            fleet.advance(2 * MINUTE);
        }
        fleet.cluster.leave(1);
        fleet.deploy(&[0]);
        fleet.assert_no_doubt();
    }

    #[test]
    fn peers_do_not_vouch_for_the_damaged_disk_of_a_node_that_was_cut_off() {
        let mut fleet = Fleet::new(3);
        fleet.fill();
        fleet.cut(&[2], &[0, 1]);
        fleet.advance(MINUTE);
        fleet.add(2, "only here", "entry");
        fleet.confirm(2, "only here", 1).unwrap();
        fleet.kill(&[2]);
        fs::write(fleet.file(2), "damaged").unwrap();
        fleet.heal();
        fleet.start(&[2]);
        fleet.assert_doubt(ALL, "disk_set_aside");
    }

    #[test]
    fn a_minority_exports_nothing_and_new_nodes_do_not_make_it_a_majority() {
        let mut fleet = Fleet::new(3);
        fleet.fill();
        fleet.kill(ALL);
        fleet.start(&[0]);
        let new = [fleet.cluster.add(), fleet.cluster.add()];
        fleet.advance(2 * MINUTE);
        fleet.assert_finding("disk_unchecked", "may be old");
        for node in [0, new[0], new[1]] {
            assert!(fleet.export(node).unwrap_err().contains("only 1 of the 3 members"));
        }
        assert!(fleet.skip(0).contains("only 1 of the 3 members"));
        fleet.export(new[1]).unwrap();
    }

    #[test]
    fn a_member_with_an_empty_disk_counts_only_if_a_peer_kept_running() {
        let mut fleet = Fleet::new(2);
        fleet.fill();
        for killed in [&[1][..], &[0, 1]] {
            fleet.kill(killed);
            fleet.wipe(1);
            fleet.advance(MINUTE);
            fleet.start(killed);
            assert_eq!(fleet.export(0).is_ok(), killed == [1], "{killed:?}");
        }
    }
}
