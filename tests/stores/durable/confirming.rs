//! A writer waits for disks.

use annulus::Fault;

use super::*;

#[test]
fn a_change_survives_on_any_one_disk_that_confirmed_it() {
    for survivor in ALL {
        let mut fleet = Fleet::new(3);
        fleet.fill();
        fleet.remove();
        fleet.add(0, "one", "new");
        for key in ["one", "two"] {
            assert_eq!(fleet.confirm(0, key, 3).unwrap(), ["node-0", "node-1", "node-2"]);
        }
        fleet.kill(ALL);

        for lost in ALL.iter().filter(|node| *node != survivor) {
            std::fs::remove_file(fleet.file(*lost)).unwrap();
        }
        fleet.start(ALL);
        fleet.assert_entries(&["kept", "new"]);
    }
}

#[test]
fn a_retry_that_changes_nothing_still_waits_for_the_disks() {
    let mut fleet = Fleet::new(2);
    fleet.cut(&[0], &[1]);
    fleet.add(0, "one", "entry");
    let error = fleet.confirm(0, "one", 2).unwrap_err().to_string();
    assert!(error.contains("on the disk of node-0; no response from node-1"), "{error}");

    fleet.heal();
    fleet.update(0, "one", |_| ());
    fleet.confirm(0, "one", 2).unwrap();
    fleet.kill(&[0, 1]);
    fleet.start(&[1]);
    fleet.assert_entries(&["entry"]);
    fleet.assert_finding("disk_unchecked", "may be old");
}

#[test]
fn nodes_without_a_disk_do_not_count_and_only_values_can_be_confirmed() {
    let fleet = Fleet::with(3, |number, config| config.memberlist.durable = number > 0);
    fleet.add(0, "one", "entry");
    assert_eq!(fleet.confirm(0, "one", 2).unwrap(), ["node-1", "node-2"]);

    let error = fleet.confirm(0, "one", 3).unwrap_err();
    assert!(matches!(&error, NotOnDisks::TooFew { without_disk, .. } if without_disk == &["node-0"]), "{error}");
    assert!(matches!(fleet.confirm(1, "mistyped", 1), Err(NotOnDisks::NoValue(_))));
}

#[test]
fn crashes_of_the_actors_lose_no_confirmed_change() {
    let mut fleet = Fleet::new(1);
    for actor in ["disk", "gossip"] {
        fleet.add(0, "one", actor);
        fleet.node(0).drill(actor, Fault::Panic).unwrap();
        fleet.confirm(0, "one", 1).unwrap();
    }
    fleet.kill(&[0]);
    fleet.start(&[0]);
    fleet.assert_entries(&["disk", "gossip"]);
}
