//! Short, fixed histories of ordinary operation, each of which once left a wrong key.

use anyhow::Result;

use super::clients::{USUAL_NUMBER, record};
use super::ledger::Change;
use super::plan::Step;
use super::requests::RAW;
use super::team::Team;
use crate::SECOND;
use crate::fleet::{Method, NODES, Setup, Stores, TOMBSTONE_LIFETIME};

const CANARY: usize = 2;

/// A record with two entries of this length fills a packet.
const TEXT_LENGTH: usize = 500;

/// Runs a history on a fleet whose clients make no changes of their own, and then checks every key.
fn check(old: &str, new: &str, history: impl FnOnce(&mut Team) -> Result<()>) {
    let mut setup = Setup::ordinary(0);
    setup.old = old.parse().unwrap();
    setup.new = new.parse().unwrap();
    setup.method = Method::Preflight;
    setup.pauses = false;

    let mut team = Team::start(setup, TEXT_LENGTH);
    if let Err(error) = history(&mut team).and_then(|()| team.settle_and_check()) {
        panic!("{}{error}", team.world.oracle.lock().report());
    }
}

/// Makes a change through a node, and returns as soon as it has the response.
fn change(team: &Team, node: usize, key: &str, change: Change) {
    assert!(team.clients.ledger.borrow_mut().reserve(key));
    team.world.fleet.cluster.run(team.clients.change(Some(team.world.node(node)), key, change));
    team.clients.ledger.borrow_mut().release(key);
}

fn configure_both_stores(team: &mut Team) -> Result<()> {
    (0..NODES).try_for_each(|node| team.world.redeploy(node, Stores::Both))
}

#[test]
fn a_removal_wins_over_an_earlier_write_that_the_canary_has_not_mirrored_yet() {
    check("alpha", "memberlist", |team| {
        let [removed, deleted] = [0, 1].map(record);
        change(team, 0, &deleted, Change::Put { entry: "a", number: 1 });
        configure_both_stores(team)?;
        team.mirror()?;
        team.flip_canary_by_file(CANARY)?;
        team.world.fleet.servers[0].lock().slow_links.insert(CANARY, SECOND / 5);

        change(team, CANARY, &removed, Change::Put { entry: "a", number: 2 });
        change(team, 0, &removed, Change::Remove { entry: "a" });
        change(team, CANARY, &deleted, Change::Put { entry: "a", number: 3 });
        change(team, 0, &deleted, Change::Delete);
        Ok(())
    });
}

#[test]
fn the_broadcasts_of_a_backfill_do_not_bring_back_entries_whose_tombstones_have_expired() {
    const COUNT: usize = 24;
    check("alpha", "memberlist", |team| {
        configure_both_stores(team)?;
        team.take(&[Step::CreateRecords { count: COUNT }, Step::AwaitBackgroundWork, Step::Mirror])?;
        for index in (0..COUNT).step_by(2) {
            change(team, index % NODES, &record(index), Change::Remove { entry: "b" });
        }
        team.take(&[Step::Wait(TOMBSTONE_LIFETIME + 15 * SECOND), Step::Flip { canary: CANARY, soak: SECOND }])
    });
}

#[test]
fn an_import_wins_over_an_earlier_delete_that_has_not_reached_its_node() {
    check("memberlist", "beta", |team| {
        let key = format!("{RAW}reloaded");
        let import = Change::Import { number: USUAL_NUMBER };
        change(team, 0, &key, import);
        team.world.pass(5 * SECOND)?;

        change(team, 0, &key, Change::Delete);
        change(team, 1, &key, import);
        Ok(())
    });
}
