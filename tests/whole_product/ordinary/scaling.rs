//! A fleet in gossip scales between one and nine nodes, deploys, loses spot machines and stops for weeks.
//!
//! Each operation starts as soon as the nodes are ready, and keeps the conditions in the manual: fewer than half of the
//! disks fail at a time, and they all return after a full stop. Nobody accepts a loss.
//!
//! Every leave must be clean and quick. After each operation, an export must have every change that was acknowledged
//! before it began, and the nodes must have no problem.

mod operations;
mod pods;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use self::operations::Operation;
use self::pods::{Disks, Pods};
use crate::batch::{self, Outcome};

fn run(seed: u64, operations: usize) -> Outcome {
    let disks = [Disks::All, Disks::Some, Disks::All, Disks::None][seed as usize % 4];
    let mut pods = Pods::start(seed, disks);
    let size = pods.rng.random_range(2..5);
    let drawn = Vec::from_iter((0..operations).map(|_| *Operation::ALL.choose(&mut pods.rng).unwrap()));
    play(pods, &[&[Operation::ScaleTo(size)], &drawn[..]].concat())
}

fn play(mut pods: Pods, operations: &[Operation]) -> Outcome {
    let take = |operation: &Operation| {
        pods.note(format!("OPERATION {operation:?}"));
        operation.run(&mut pods)?;
        pods.check_export()?;
        pods.check_problems()
    };
    let result = operations.iter().try_for_each(take).and_then(|()| pods.check_nodes());
    Outcome::report_run(&pods.name, &pods.journal.lock(), &pods.cluster, &result)
}

#[test]
fn six_of_seven_leave_at_once_and_their_volumes_return_after_the_removal_window() {
    let operations = [Operation::ScaleTo(7), Operation::ScaleTo(1), Operation::OutlastWindow, Operation::ScaleTo(4)];
    assert!(play(Pods::start(0, Disks::All), &operations).passed);
}

#[test]
fn a_fleet_of_two_replaces_a_disk_and_stops_for_weeks() {
    let operations = [Operation::ScaleTo(2), Operation::ReplaceDisk, Operation::FullStop, Operation::ReplaceDisk];
    assert!(play(Pods::start(0, Disks::All), &operations).passed);
}

#[test]
fn spot_machines_are_killed_one_after_the_other() {
    let operations = [&[Operation::ScaleTo(3)][..], &[Operation::KillSpot; 4]].concat();
    assert!(play(Pods::start(0, Disks::All), &operations).passed);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_fleet_that_scales_needs_no_operator() {
        batch::check(0..8, |seed| run(seed, 12));
    }
}
