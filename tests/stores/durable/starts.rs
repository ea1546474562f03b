//! A node loads what it once accepted, and a restart of a seed loses nothing.

use annulus::config::{ByteSize, ReadyWithoutSeeds};

use super::*;

const DAY_MILLIS: i64 = 86_400_000;

#[test]
fn a_delete_from_a_clock_that_was_ahead_is_loaded() {
    let mut fleet = Fleet::new(1);
    fleet.fill();
    fleet.skew(0, DAY_MILLIS);
    fleet.run(fleet.kv(0).delete("two")).unwrap();
    fleet.skew(0, 0);
    fleet.confirm(0, "two", 1).unwrap();
    fleet.kill(&[0]);
    fleet.start(&[0]);
    fleet.assert_entries(&["kept", "removed"]);
    fleet.add(0, "two", "again");
    fleet.assert_entries(&["kept", "removed", "again"]);
}

#[test]
fn a_rolling_restart_through_the_only_seed_loses_nothing_without_disks() {
    for nodes in [2, 3] {
        let mut fleet = Fleet::with(nodes, |_, config| {
            config.memberlist.durable = false;
            config.memberlist.join_members.truncate(1);
            config.rings.clear();
        });
        fleet.fill();
        // The restarts are over before the next round of pings, and replies overtake gossip.
        fleet.delay(&[0], &[1, 2], SECOND / 1000);
        for node in 0..nodes {
            assert_eq!(fleet.cluster.leave(node), [""; 0]);
            fleet.cluster.restart(node);
            let is_ready = |_| {
                fleet.advance(SECOND / 100);
                fleet.run(async { fleet.node(node).ready().is_ok() })
            };
            assert!((0..6000).any(is_ready));
        }
        fleet.advance(2 * SECOND);
        fleet.assert_entries(FILLED);
    }
}

#[test]
fn a_seed_that_restarts_alone_has_the_values_again_within_two_seconds() {
    let mut fleet = Fleet::with(3, |_, config| {
        config.memberlist.durable = false;
        config.memberlist.join_members.truncate(1);
    });
    fleet.fill();
    fleet.cluster.leave(0);
    fleet.advance(MINUTE);
    fleet.cluster.restart(0);
    fleet.advance(2 * SECOND);
    fleet.assert_entries(FILLED);
}

fn ready_alone(config: &mut Config) {
    config.memberlist.ready_without_seeds = ReadyWithoutSeeds::Always;
    config.rings.clear();
}

/// Returns an entry that is too large for a push/pull, so that a peer must fetch it.
fn large_entry() -> String {
    "x".repeat(200_000)
}

/// Returns whether node 0, which has started alone, stays ready while it meets its peers.
fn stays_ready(fleet: &Fleet) -> bool {
    let is_ready = || fleet.run(async { fleet.node(0).ready().is_ok() });
    assert!(is_ready());
    fleet.delay(&[0], &[1, 2], SECOND / 50);
    (0..1000).all(|_| {
        fleet.advance(SECOND / 50);
        is_ready()
    })
}

#[test]
fn a_node_that_started_alone_stays_ready_beside_a_disk_with_more_keys_only_if_its_own_was_the_last() {
    for is_last in [true, false] {
        let mut fleet = Fleet::with(3, |_, config| ready_alone(config));
        fleet.fill();
        fleet.cut(&[2], &[0, 1]);
        fleet.add(2, "zone", &large_entry());
        fleet.confirm(2, "zone", 1).unwrap();
        fleet.kill(&[2]);
        fleet.heal();
        fleet.advance(MINUTE);
        if is_last {
            fleet.cluster.leave(1);
            fleet.advance(5 * SECOND);
        } else {
            fleet.kill(&[1]);
        }
        fleet.kill(&[0]);
        fleet.start(&[0]);

        fleet.cluster.restart(2);
        assert_eq!(stays_ready(&fleet), is_last, "the last disk: {is_last}");
        fleet.advance(5 * SECOND);
        fleet.assert_entries(&["kept", "removed", "deleted", &large_entry()]);
    }
}

#[test]
fn the_only_disk_catches_up_from_a_member_that_ran_on_without_it() {
    let mut fleet = Fleet::with(2, |number, config| {
        ready_alone(config);
        config.memberlist.durable = number == 0;
    });
    fleet.fill();
    fleet.kill(&[0]);
    fleet.advance(MINUTE);
    fleet.add(1, "zone", &large_entry());
    fleet.advance(MINUTE);
    fleet.cut(&[0], &[1]);
    fleet.start(&[0]);

    fleet.heal();
    assert!(!stays_ready(&fleet));
    fleet.assert_entries(&["kept", "removed", "deleted", &large_entry()]);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_clock_that_is_behind_at_boot_drops_no_removal() {
        let mut fleet = Fleet::new(3);
        fleet.fill();
        fleet.kill(&[2]);
        fleet.remove();
        fleet.confirm(0, "two", 2).unwrap();
        fleet.advance(SECOND);
        fleet.kill(&[0, 1]);

        ALL.iter().for_each(|node| fleet.skew(*node, -DAY_MILLIS));
        fleet.start(&[0, 1]);
        fleet.assert_finding("key_dated_ahead", "app/");
        fleet.advance(2 * WINDOW);
        fleet.start(&[2]);
        fleet.assert_entries(&["kept"]);
    }

    #[test]
    fn the_hold_on_removals_outlasts_a_restart() {
        let mut fleet = Fleet::new(3);
        fleet.fill();
        fleet.kill(&[2]);
        fleet.advance(MINUTE);
        fleet.remove();
        fleet.advance(SECOND);
        fleet.kill(&[0, 1]);

        ALL.iter().for_each(|node| fleet.skew(*node, 14 * DAY_MILLIS));
        for _ in 0..2 {
            fleet.start(&[0, 1]);
            fleet.kill(&[0, 1]);
        }
        fleet.start(&[0, 1]);
        fleet.start(&[2]);
        fleet.assert_entries(&["kept"]);
    }

    #[test]
    fn a_full_store_still_fits_after_the_ring_has_grown() {
        let configure: [Configure; 2] = [
            |_, config| config.memberlist.max_bytes = ByteSize(1 << 20),
            |_, config| {
                config.memberlist.max_bytes = ByteSize(1 << 20);
                config.memberlist.durable = false;
            },
        ];
        for configure in configure {
            let mut fleet = Fleet::with(2, configure);
            let mut written = 0;
            for size in [100_000, 5000, 100, 1] {
                let mut map = Map::new();
                map.insert(fleet.node(0).now(), "x".repeat(size), 1);
                while fleet.run(fleet.kv(0).cas(&written.to_string(), |_| Ok(Some(map.clone())))).is_ok() {
                    written += 1;
                }
            }
            fleet.advance(MINUTE);

            fleet.cluster.add();
            fleet.advance(MINUTE);
            fleet.kill(&[0]);
            fleet.start(&[0]);
            for node in ALL {
                assert_eq!(fleet.run(fleet.kv(*node).list()).unwrap().len(), written, "{}", fleet.findings(""));
            }
        }
    }

    #[test]
    fn a_clock_that_is_behind_at_boot_does_not_hide_an_outdated_disk() {
        let mut fleet = Fleet::new(3);
        fleet.fill();
        fleet.cut(&[2], &[0, 1]);
        fleet.add(2, "only here", "entry");
        fleet.confirm(2, "only here", 1).unwrap();
        fleet.kill(&[2]);
        fleet.heal();
        fleet.remove();
        fleet.advance(4 * WINDOW);

        fleet.kill(&[0, 1]);
        ALL.iter().for_each(|node| fleet.skew(*node, -DAY_MILLIS));
        fleet.start(&[0, 1]);
        fleet.start(&[2]);
        fleet.assert_entries(&["kept"]);
        fleet.assert_finding("disk_set_aside", "because they were outdated");
        assert!(keys_in(&fleet.files_set_aside(2)[0]).contains(&"app/only here".to_owned()));
    }
}
