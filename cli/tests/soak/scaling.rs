//! Real processes scale between one and nine, deploy, are killed and stop together, while a client changes keys.
//!
//! Every leave must exit with 0. After each operation, an export must have exactly the client's keys, and `annulus
//! status` must exit with 0. `ordinary::scaling` in the whole-product tests does the same in virtual time.

mod client;
mod fleet;

use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use self::fleet::{Fleet, SEEDS};
use crate::{is_whole, sized};

const OPERATIONS: [fn(&mut Fleet); 8] = [
    |fleet| scale(fleet, 1),
    |fleet| scale(fleet, 2),
    scale_randomly,
    scale_randomly,
    deploy,
    kill_spot,
    replace_disk,
    full_stop,
];

#[test]
fn a_fleet_of_processes_scales_without_an_operator() {
    let mut fleet = Fleet::start();
    let end = Instant::now() + sized(Duration::ZERO, Duration::from_secs(30 * 60));
    let first: [fn(&mut Fleet); 4] = [|fleet| scale(fleet, 4), |fleet| scale(fleet, 2), replace_disk, full_stop];
    let mut operations = 0;
    while operations < first.len() || Instant::now() < end {
        let operation = first.get(operations).unwrap_or_else(|| OPERATIONS.choose(&mut fleet.rng).unwrap());
        operation(&mut fleet);
        fleet.check();
        operations += 1;
        // Volumes that stay away for several operations then outlast the removal window.
        if is_whole() {
            std::thread::sleep(Duration::from_secs(fleet.rng.random_range(0..2) * 20));
        }
    }
    println!("SOAK scaling: {operations} operations, {}", fleet.summary());
}

fn scale_randomly(fleet: &mut Fleet) {
    let size = fleet.rng.random_range(3..=9);
    scale(fleet, size);
}

fn scale(fleet: &mut Fleet, size: usize) {
    let mut slots = fleet.slots();
    slots.shuffle(&mut fleet.rng);
    // The seeds are the last to go.
    slots.sort_by_key(|slot| *slot >= SEEDS);
    for _ in slots.len()..size {
        fleet.add();
    }
    let volumes = fleet.leave(slots.get(size..).unwrap_or_default());
    fleet.kept_volumes.extend(volumes.into_iter().filter_map(|pod| pod.volume));
    fleet.await_ready();
}

fn deploy(fleet: &mut Fleet) {
    let slots = fleet.slots();
    for slot in slots.iter().filter(|_| slots.len() > 1) {
        let pod = fleet.leave(&[*slot]).remove(0);
        let renamed = fleet.renamed(pod);
        fleet.spawn(renamed);
        fleet.await_ready();
    }
}

fn kill_spot(fleet: &mut Fleet) {
    let disks = fleet.durable_slots();
    let Some(&slot) = disks.choose(&mut fleet.rng).filter(|_| disks.len() > 2) else { return };
    let pod = fleet.kill(&[slot]).remove(0);
    fleet.forget(pod);
    fleet.add();
    fleet.await_ready();
}

fn replace_disk(fleet: &mut Fleet) {
    let disks = fleet.durable_slots();
    let Some(&slot) = disks.choose(&mut fleet.rng).filter(|_| disks.len() > 1) else { return };
    let mut pod = fleet.kill(&[slot]).remove(0);
    pod.volume = Some(fleet.new_number());
    fleet.spawn(pod);
    fleet.await_ready();
}

fn full_stop(fleet: &mut Fleet) {
    let slots = fleet.slots();
    let pods = if fleet.rng.random() { fleet.leave(&slots) } else { fleet.kill(&slots) };
    for pod in pods {
        let renamed = fleet.renamed(pod);
        fleet.spawn(renamed);
    }
    fleet.await_ready();
}
