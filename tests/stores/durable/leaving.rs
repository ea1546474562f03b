//! A node leaves quickly whatever was written, and its volume can return at any time.

use annulus::kv::StoreError;

use super::*;

#[test]
fn a_leave_does_not_wait_for_the_broadcasts_of_an_import_even_if_all_nodes_leave() {
    for leavers in [&[0][..], ALL] {
        let mut fleet = Fleet::with(3, |_, config| config.memberlist.durable = false);
        let entry = "x".repeat(1000);
        (0..500).for_each(|key| fleet.add(0, &key.to_string(), &entry));

        let began = fleet.elapsed();
        leavers.iter().for_each(|node| fleet.begin_leave(*node));
        for node in leavers {
            assert_eq!(fleet.cluster.leave(*node), [""; 0]);
        }
        assert!(fleet.elapsed() - began < 5 * SECOND);
        assert!(fleet.nodes().all(|node| fleet.run(node.kv::<Map>(PREFIX).list()).unwrap().len() == 500));
    }
}

#[test]
fn every_write_to_a_leaving_node_is_offloaded_or_refused() {
    let mut fleet = Fleet::new(3);
    fleet.fill();
    fleet.delay(&[2], &[0, 1], SECOND / 50);
    fleet.begin_leave(2);
    let mut map = Map::new();
    map.insert(fleet.node(2).now(), "entry", 1);
    let mut written = 0;
    let error = loop {
        match fleet.run(fleet.kv(2).cas(&format!("late-{written}"), |_| Ok(Some(map.clone())))) {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
        fleet.advance(SECOND / 40);
    };
    assert!(matches!(error, StoreError::Unavailable { .. }), "{error:?}");
    assert_eq!(fleet.cluster.leave(2), [""; 0]);
    for node in [0, 1] {
        assert_eq!(fleet.run(fleet.kv(node).list()).unwrap().len(), 2 + written);
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    /// Returns a fleet of two that has forgotten both the removals and the disk of node 2, which has left before them.
    fn long_after_a_leave() -> Fleet {
        let mut fleet = Fleet::new(3);
        fleet.fill();
        fleet.cluster.leave(2);
        fleet.remove();
        // The members remember the changes of 256 disks.
        let visitor = fleet.cluster.add();
        for _ in 0..260 {
            fleet.add(visitor, "one", "kept");
            fleet.cluster.leave(visitor);
            fleet.wipe(visitor);
            fleet.cluster.restart(visitor);
        }
        fleet.cluster.leave(visitor);
        fleet.advance(2 * WINDOW);
        fleet
    }

    #[test]
    fn a_volume_that_was_passed_on_revives_nothing_after_hundreds_of_other_disks() {
        let mut fleet = long_after_a_leave();
        fleet.start(&[2]);
        fleet.assert_entries(&["kept"]);
        assert_eq!(fleet.findings("disk_outdated"), "");
    }

    #[test]
    fn such_a_volume_is_merged_after_an_accepted_loss() {
        let mut fleet = long_after_a_leave();
        fleet.kill(&[1]);
        fleet.advance(MINUTE);
        assert!(fleet.skip(0).contains("only 1 of the 2 members"));
        fleet.start(&[2]);
        fleet.assert_finding("disk_outdated", "node-2");
    }
}
