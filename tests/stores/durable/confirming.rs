//! A writer waits for disks.

use annulus::Fault;
use annulus::kv::CasOutcome;
use annulus_testkit::{api_request, page};

use super::*;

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

/// Removes an entry that the node does not have.
pub(super) fn remove_absent(fleet: &Fleet, node: usize, key: &str, entry: &str) {
    let now = fleet.node(node).now();
    fleet.update(node, key, |map| assert_eq!(map.remove(now, entry), None));
}

/// Returns whether a majority confirms node 2's removal.
fn in_memory(fleet: &Fleet) -> bool {
    fleet.run(fleet.kv(2).confirm("one", &CasOutcome::Unchanged, Concern::majority_of(3), 2 * SECOND)).is_ok()
}

/// Like [`in_memory`], for disks.
fn on_disks(fleet: &Fleet) -> bool {
    fleet.confirm(2, "one", 2).is_ok()
}

#[test]
fn a_put_returns_the_version_of_the_key_that_its_confirmation_created() {
    // The last node announces no capabilities, and receives the values.
    let mut fleet = Fleet::with(4, |number, config| {
        config.memberlist.own_types_to_all = true;
        config.memberlist.compact_gossip = number != 3;
        config.memberlist.durable = number != 3;
    });
    fleet.kill(&[0]);
    let version = |(_, body): (u16, String)| body.parse::<serde_json::Value>().unwrap()["version"].as_u64().unwrap();
    let path = "/api/v1/kv/annulus/kv/one";
    let confirmed = format!("{path}?disks=2");
    let put = fleet.run(api_request(fleet.node(2), "PUT".parse().unwrap(), &confirmed, r#"{"entry":null}"#));
    assert_eq!(version(put), version(fleet.run(page(fleet.node(2), path))));
}

#[test]
fn the_confirmation_of_a_delete_does_not_create_the_key_for_an_earlier_removal() {
    let mut fleet = Fleet::new(3);
    fleet.kill(&[0]);
    remove_absent(&fleet, 2, "one", "entry");
    fleet.run(fleet.kv(2).delete("one")).unwrap();
    assert!(on_disks(&fleet));
    assert!(fleet.run(fleet.kv(2).list()).unwrap().is_empty());
}

#[test]
fn a_removal_from_a_key_that_no_node_has_is_confirmed_and_creates_no_key() {
    let fleet = Fleet::new(3);
    remove_absent(&fleet, 0, "one", "entry");
    assert_eq!(fleet.confirm(0, "one", 3).unwrap().len(), 3);
    let witnesses = fleet.run(fleet.kv(0).confirm("one", &CasOutcome::Unchanged, Concern::Nodes(3), SECOND));
    assert_eq!(witnesses.unwrap().len(), 2);

    fleet.advance(MINUTE);
    assert!(ALL.iter().all(|node| fleet.run(fleet.kv(*node).list()).unwrap().is_empty()));
}

#[test]
fn a_removal_from_a_missing_key_lists_no_key_while_a_member_is_down() {
    let mut fleet = Fleet::new(3);
    fleet.run(fleet.kv(0).delete("deleted")).unwrap();
    fleet.kill(&[0]);
    fleet.advance(SECOND);
    for key in ["deleted", "never"] {
        remove_absent(&fleet, 2, key, "entry");
        assert_eq!(fleet.confirm(2, key, 2).unwrap(), ["node-1", "node-2"]);
    }
    fleet.advance(5 * SECOND);
    assert!(fleet.nodes().all(|node| fleet.run(node.kv::<Map>(PREFIX).list()).unwrap().is_empty()));
}

#[test]
fn one_disk_that_confirmed_a_removal_applies_it_to_the_key_of_a_forgotten_member() {
    let mut fleet = Fleet::new(3);
    fleet.add(0, "other", "other");
    fleet.confirm(0, "other", 3).unwrap();
    fleet.kill(&[1, 2]);
    fleet.add(0, "one", "kept");
    fleet.add(0, "one", "removed");
    fleet.confirm(0, "one", 1).unwrap();
    fleet.kill(&[0]);
    fleet.start(&[1, 2]);
    fleet.advance(10 * SECOND);

    remove_absent(&fleet, 2, "one", "removed");
    assert!(on_disks(&fleet));
    fleet.kill(&[1, 2]);
    fleet.start(&[0, 1]);
    fleet.assert_entries(&["kept", "other"]);
}

#[cfg(feature = "slow")]
mod slow {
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
    fn a_confirmed_removal_survives_its_node_even_if_the_write_had_not_reached_it() {
        for confirm in [in_memory, on_disks] {
            for has_key in [false, true] {
                let mut fleet = Fleet::new(3);
                if has_key {
                    fleet.add(2, "one", "kept");
                    fleet.advance(MINUTE);
                }
                fleet.cut(&[2], &[0, 1]);
                fleet.add(0, "one", "kept");
                fleet.add(0, "one", "removed");
                fleet.confirm(0, "one", 2).unwrap();
                fleet.advance(SECOND / 2);

                remove_absent(&fleet, 2, "one", "removed");
                assert!(!confirm(&fleet), "no peer can be reached");
                fleet.heal();
                assert!(confirm(&fleet));
                fleet.kill(&[2]);
                fleet.advance(MINUTE);
                fleet.assert_entries(&["kept"]);
            }
        }
    }

    #[test]
    fn a_confirmed_removal_survives_restarts_while_only_a_failed_member_has_the_key() {
        for confirm in [in_memory, on_disks] {
            for was_deleted in [false, true] {
                // Before the failure is noticed, and after the fleet has become stable without the member.
                for pause in [SECOND / 2, 2 * MINUTE] {
                    let mut fleet = Fleet::new(3);
                    if was_deleted {
                        fleet.run(fleet.kv(0).delete("one")).unwrap();
                    }
                    fleet.advance(MINUTE);
                    fleet.cut(&[0], &[1, 2]);
                    fleet.add(0, "one", "kept");
                    fleet.add(0, "one", "removed");
                    fleet.confirm(0, "one", 1).unwrap();
                    fleet.kill(&[0]);
                    fleet.heal();
                    fleet.advance(pause);

                    remove_absent(&fleet, 2, "one", "removed");
                    assert!(confirm(&fleet));
                    fleet.advance(5 * SECOND);
                    fleet.kill(&[1, 2]);
                    fleet.start(ALL);
                    fleet.assert_entries(&["kept"]);
                }
            }
        }
    }
}
