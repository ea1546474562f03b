//! Brings about each cause of doubt, and saves the record of node 0 in a folder of its own.

use std::fs;
use std::path::Path;

use annulus_testkit::faults::device::SimulatedDevice;
use prost::Message as _;
use reqwest::Method;

use super::{EXPORTED_AT, SENT, read_record, skip};
use crate::compatibility::durable_fleet::{DOUBTS, Fleet, MINUTE, PACKED_VALUES, VALUES, WINDOW, pack};

pub(super) fn record(fixture: &Path) {
    damaged_disk(fixture);
    lost_values(fixture);
    outdated_disk(fixture);
    rejected_row(fixture);
    full_disk(fixture);
}

fn save(fleet: &Fleet, folder: &Path) {
    fleet.cluster.advance(MINUTE);
    fleet.save_time(folder);
    fs::copy(fleet.data_dir(0).join(DOUBTS), folder.join(DOUBTS)).unwrap();
    fs::write(folder.join(SENT), read_record(folder).encode_to_vec()).unwrap();
}

fn damaged_disk(fixture: &Path) {
    let mut fleet = Fleet::for_recording(3).filled();
    fleet.request(Method::GET, "/api/v1/export?saved=true", "");
    let exported_at = fleet.cluster.node(0).now().unix_secs();
    fleet.cluster.advance(MINUTE);
    fleet.kill(&[0, 1, 2]);
    fs::write(fleet.data_dir(1).join(VALUES), "damaged").unwrap();
    fleet.start(&[0, 1, 2]);

    let folder = fixture.join("set-aside");
    save(&fleet, &folder);
    fs::write(folder.join(EXPORTED_AT), format!("{exported_at}\n")).unwrap();
    fleet.kill(&[0]);
    pack(&fleet.data_dir(0).join(VALUES), &folder.join(PACKED_VALUES));

    fleet.start(&[0]);
    skip(&fleet);
    save(&fleet, &fixture.join("ended"));
}

fn lost_values(fixture: &Path) {
    let mut fleet = Fleet::for_recording(1).filled();
    fleet.kill(&[0]);
    fs::remove_file(fleet.data_dir(0).join(VALUES)).unwrap();
    fleet.start(&[0]);
    save(&fleet, &fixture.join("lost"));
}

fn outdated_disk(fixture: &Path) {
    let mut fleet = Fleet::for_recording(3).filled();
    fleet.cluster.cut(&[0], &[1, 2]);
    fleet.insert("only-copy", "kept");
    fleet.cluster.advance(MINUTE);
    fleet.kill(&[0]);
    fleet.cluster.heal();
    fleet.cluster.run(fleet.cluster.node(1).store().delete("map/b")).unwrap();
    fleet.cluster.advance(2 * WINDOW);
    fleet.start(&[0]);
    save(&fleet, &fixture.join("outdated"));
}

fn rejected_row(fixture: &Path) {
    let mut fleet = Fleet::for_recording(1).filled();
    fleet.kill(&[0]);
    fleet.configure.set(|config| config.memberlist.max_keys = 1);
    fleet.start(&[0]);
    save(&fleet, &fixture.join("row-rejected"));
    skip(&fleet);
    save(&fleet, &fixture.join("row-skipped"));
}

fn full_disk(fixture: &Path) {
    let device = SimulatedDevice::new(0);
    let mut fleet = Fleet::for_recording_on(device.clone(), 1).filled();
    fleet.overflow(&device);
    fleet.kill(&[0]);
    device.set_full(false);
    fleet.start(&[0]);
    save(&fleet, &fixture.join("unsaved"));
}
