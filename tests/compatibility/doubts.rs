//! Checks that the doubts and the roster of a release keep their meaning.
//!
//! `tests/releases/COMMIT/doubts` holds the output of [`recorder`] at that commit.

mod recorder;

use std::fs;
use std::path::Path;

use annulus_core::kv::gossip::durability::{DoubtProblem, DoubtRecord};
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::metric_value;
use prost::Message as _;
use reqwest::Method;

use super::durable_fleet::{DOUBTS, Fleet, MINUTE, PACKED_VALUES};
use super::frames::empty_store;

/// The record as nodes send it to each other.
const SENT: &str = "doubts.pb";
const EXPORTED_AT: &str = "exported-at-s.txt";

fn read_record(folder: &Path) -> DoubtRecord {
    serde_json::from_slice(&fs::read(folder.join(DOUBTS)).unwrap()).unwrap()
}

/// Does the work of `annulus kv accept-loss`. The response describes the doubts and the minority that it ends.
fn skip(fleet: &Fleet) -> String {
    fleet.request(Method::DELETE, "/api/v1/catch-up", "")
}

/// Catches a field that either encoding drops.
fn assert_encodings_agree(folder: &Path) {
    let record = read_record(folder);
    let sent = fs::read(folder.join(SENT)).unwrap();
    assert_eq!(DoubtRecord::decode(sent.as_slice()).unwrap(), record, "{folder:?}");
    assert_eq!(record.encode_to_vec(), sent, "{folder:?}");
}

/// Several causes share a problem, and differ only in its text.
fn assert_causes_are_reported(fixture: &Path) {
    let assert_reported = |cause: &str, problem: &DoubtProblem, text: &str| {
        let contents = empty_store("reader").contents();
        contents.merge_doubts(&read_record(&fixture.join(cause)));
        let problems = contents.doubt_problems();
        assert!(problems.get(problem).is_some_and(|found| found.contains(text)), "{cause}: {problems:?}");
    };
    let lost = DoubtProblem::ValuesLost("map/".to_owned());
    assert_reported("lost", &lost, "node-0 restarted, and found none");
    assert_reported("row-rejected", &lost, "node-0 could not load");
    assert_reported("row-skipped", &lost, "node-0 went on without");
    assert_reported("unsaved", &lost, "node-0 could not save");
    assert_reported("outdated", &DoubtProblem::DiskOutdated("node-0".to_owned()), "map/");
}

fn assert_ended_doubt_stays_ended(fixture: &Path) {
    let contents = empty_store("reader").contents();
    contents.merge_doubts(&read_record(&fixture.join("ended")));
    contents.merge_doubts(&read_record(&fixture.join("set-aside")));
    assert!(contents.doubt_problems().is_empty(), "an ended doubt has returned");
}

#[track_caller]
fn assert_doubt(fleet: &Fleet) {
    let problem = fleet.problem("disk_set_aside").expect("the doubt is reported");
    assert!(problem.contains("node-1") && problem.contains("1/values.redb"), "{problem}");
}

#[track_caller]
fn assert_roster(fleet: &Fleet) {
    let ended = skip(fleet);
    assert!(ended.contains("only 1 of the 3 members"), "{ended}");
}

/// Starts nodes on `doubts.json` alone.
fn start_with_file(folder: &Path, numbers: &[usize]) -> Fleet {
    let mut fleet = Fleet::after(folder, numbers.len());
    fleet.configure.set(|config| config.memberlist.durable = false);
    for number in numbers {
        fs::copy(folder.join(DOUBTS), fleet.data_dir(*number).join(DOUBTS)).unwrap();
    }
    fleet.start(numbers);
    fleet
}

fn assert_file_applies(folder: &Path) {
    let fleet = start_with_file(folder, &[0]);
    assert_doubt(&fleet);
    let metrics = fleet.cluster.run(async { fleet.cluster.node(0).metrics() });
    let exported_at = metric_value(&metrics, "annulus_values_last_export_timestamp_seconds");
    assert_eq!(exported_at.to_string(), fs::read_to_string(folder.join(EXPORTED_AT)).unwrap().trim());
}

fn assert_disk_applies(folder: &Path) {
    let mut fleet = Fleet::after(folder, 1);
    fleet.start_with(0, &folder.join(PACKED_VALUES));
    assert_doubt(&fleet);
    fleet.cluster.advance(2 * MINUTE);
    assert!(fleet.problem("export_blocked").is_some_and(|problem| problem.contains("annulus kv accept-loss")));
    assert_roster(&fleet);
    assert_eq!(fleet.problem("export_blocked"), None);
}

/// Only release 0.1.4 has its roster in `doubts.json`.
fn assert_roster_in_file_applies(fixture: &Path) {
    assert_roster(&start_with_file(&fixture.join("set-aside"), &[0]));

    let fleet = start_with_file(&fixture.join("emptied"), &[0, 1]);
    fleet.cluster.complete();
    let ended = skip(&fleet);
    assert!(ended.contains("only 1 of the 2 members"), "{ended}");
}

#[test]
fn released_doubts_and_rosters_are_still_reported() {
    if let Some(fixture) = recording("doubts") {
        recorder::record(&fixture);
    }
    for fixture in released("doubts") {
        assert_causes_are_reported(&fixture);
        assert_ended_doubt_stays_ended(&fixture);
        assert_file_applies(&fixture.join("set-aside"));
        assert_disk_applies(&fixture.join("set-aside"));
        if fixture.join("emptied").exists() {
            assert_roster_in_file_applies(&fixture);
        }
        for folder in fs::read_dir(&fixture).unwrap() {
            assert_encodings_agree(&folder.unwrap().path());
        }
    }
}
