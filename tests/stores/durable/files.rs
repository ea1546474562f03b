//! Files that are damaged, unusable or from another cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::*;

#[test]
fn an_unusable_disk_confirms_nothing_and_is_written_again_once_it_works() {
    let mut fleet = Fleet::new(2);
    fleet.fill();
    let directory = fleet.file(0).parent().unwrap().to_owned();
    fs::remove_dir_all(&directory).unwrap();
    fs::write(&directory, "not a directory").unwrap();

    fleet.remove();
    assert!(fleet.confirm(0, "one", 2).is_err());
    fleet.assert_finding("disk_failed", fleet.file(0).to_str().unwrap());
    assert_eq!(fleet.confirm(0, "one", 1).unwrap(), ["node-1"]);

    fs::remove_file(&directory).unwrap();
    fleet.until("the disk works", || fleet.findings("disk_failed").is_empty());
    fleet.kill(&[0, 1]);
    fleet.start(&[0]);
    fleet.assert_entries(&["kept"]);
}

#[test]
fn the_disk_of_another_cluster_is_set_aside_in_a_private_file() {
    let mut other = Fleet::with(1, |_, config| config.memberlist.cluster_label = "staging".to_owned());
    other.add(0, "foreign", "entry");
    other.cluster.leave(0);

    let mut fleet = Fleet::with(2, |_, config| config.memberlist.cluster_label = "production".to_owned());
    fleet.fill();
    fleet.kill(&[1]);
    fs::copy(other.file(0), fleet.file(1)).unwrap();
    fleet.start(&[1]);
    fleet.assert_finding("disk_set_aside", "staging");

    fleet.kill(&[0, 1]);
    fleet.start(&[1]);
    fleet.assert_entries(FILLED);
    let aside = fleet.files_set_aside(1).remove(0);
    assert_eq!(keys_in(&aside), ["app/foreign"]);
    for file in [aside, fleet.file(0)] {
        assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn a_fleet_without_a_label_sets_aside_a_disk_that_its_node_wrote_under_one() {
    let mut other = Fleet::with(1, |_, config| config.memberlist.cluster_label = "wrong".to_owned());
    other.add(0, "foreign", "entry");
    other.cluster.leave(0);

    let mut fleet = Fleet::new(2);
    fleet.fill();
    fleet.kill(&[0]);
    fs::copy(other.file(0), fleet.file(0)).unwrap();
    fleet.start(&[0]);
    fleet.assert_entries(FILLED);
    fleet.assert_finding("disk_set_aside", "wrong");
}

#[test]
fn a_label_rollout_makes_no_disk_foreign_even_if_its_node_missed_it() {
    let mut fleet = Fleet::with(2, |_, config| config.memberlist.cluster_label = "old".to_owned());
    fleet.fill();
    fleet.kill(&[0, 1]);
    fleet.configure.replace(|_, config| {
        config.memberlist.cluster_label = "new".to_owned();
        config.memberlist.accepted_labels = vec!["old".to_owned()];
    });
    fleet.start(&[0]);
    fleet.configure.replace(|_, config| config.memberlist.cluster_label = "new".to_owned());
    fleet.start(&[1]);

    fleet.assert_entries(FILLED);
    assert_eq!(fleet.findings("disk_"), "");
}

#[test]
fn a_file_that_takes_the_place_of_the_open_one_confirms_nothing_and_is_not_overwritten() {
    let mut fleet = Fleet::new(1);
    fleet.fill();
    let copy = fleet.file(0).with_extension("copy");
    fs::copy(fleet.file(0), &copy).unwrap();
    fs::rename(&copy, fleet.file(0)).unwrap();
    let bytes = fs::read(fleet.file(0)).unwrap();

    fleet.remove();
    assert!(fleet.confirm(0, "one", 1).is_err());
    fleet.advance(MINUTE);
    fleet.assert_finding("disk_failed", "another file");
    fleet.kill(&[0]);
    assert!(fs::read(fleet.file(0)).unwrap() == bytes);
    fleet.start(&[0]);
    fleet.assert_entries(FILLED);
}

#[test]
fn a_restart_on_an_older_copy_that_has_replaced_the_open_file_raises_doubt() {
    let mut fleet = Fleet::new(1);
    fleet.fill();
    let copy = fleet.file(0).with_extension("copy");
    fs::copy(fleet.file(0), &copy).unwrap();
    fleet.add(0, "one", "confirmed");
    fleet.confirm(0, "one", 1).unwrap();
    fs::rename(&copy, fleet.file(0)).unwrap();

    fleet.advance(MINUTE);
    fleet.kill(&[0]);
    fleet.start(&[0]);
    fleet.assert_entries(FILLED);
    assert_ne!(fleet.findings("values_lost"), "");
}

#[test]
fn moving_away_a_file_that_has_replaced_the_open_one_keeps_all_values() {
    let mut fleet = Fleet::new(1);
    fleet.fill();
    let other = fleet.file(0).with_extension("other");
    fs::write(&other, "other").unwrap();
    fs::rename(&other, fleet.file(0)).unwrap();
    fleet.advance(MINUTE);

    fs::rename(fleet.file(0), &other).unwrap();
    fleet.advance(MINUTE);
    fleet.kill(&[0]);
    fleet.start(&[0]);
    fleet.assert_entries(FILLED);
    assert_eq!(fleet.findings("values_lost"), "");
}

#[test]
fn an_older_copy_that_is_written_into_the_open_file_is_set_aside() {
    let mut fleet = Fleet::new(1);
    fleet.fill();
    let older = fs::read(fleet.file(0)).unwrap();
    fleet.remove();
    fleet.confirm(0, "one", 1).unwrap();
    fs::write(fleet.file(0), &older).unwrap();

    fleet.confirm(0, "one", 1).unwrap();
    assert!(fs::read(&fleet.files_set_aside(0)[0]).unwrap() == older);
    fleet.kill(&[0]);
    fleet.start(&[0]);
    fleet.assert_entries(&["kept"]);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_damaged_file_is_set_aside_and_the_node_catches_up() {
        let change_a_value = |bytes: &mut Vec<u8>| {
            while let Some(at) = bytes.windows(4).position(|window| window == b"kept") {
                bytes[at] = b'w';
            }
        };
        let damages: [fn(&mut Vec<u8>); 4] =
            [Vec::clear, |bytes| bytes.truncate(bytes.len() / 2), |bytes| bytes.fill(7), change_a_value];

        let mut fleet = Fleet::new(2);
        fleet.fill();
        for (earlier, damage) in damages.into_iter().enumerate() {
            fleet.kill(&[1]);
            let mut bytes = fs::read(fleet.file(1)).unwrap();
            damage(&mut bytes);
            fs::write(fleet.file(1), bytes).unwrap();

            fleet.start(&[1]);
            fleet.assert_entries(FILLED);
            fleet.assert_finding("disk_replaced", fleet.file(1).to_str().unwrap());
            assert_eq!(fleet.findings("disk_set_aside"), "", "the peer has supplied everything");
            assert_eq!(fleet.files_set_aside(1).len(), earlier + 1);
        }
        fleet.run(fleet.node(1).skip_catch_up());
        assert_eq!(fleet.findings("disk_"), "");
    }
}
