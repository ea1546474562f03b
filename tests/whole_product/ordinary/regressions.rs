//! Short, fixed histories of ordinary operation, each of which once left a wrong key.

use anyhow::Result;

use super::clients::{RECORDS, USUAL_NUMBER};
use super::ledger::Change;
use super::plan::Step;
use super::requests::RAW;
use super::team::Team;
use crate::SECOND;
use crate::fleet::{Method, NODES, Setup, Stores, TOMBSTONE_LIFETIME};

const CANARY: usize = 2;

/// Runs a history on a fleet whose clients make no changes of their own, and then checks every key.
fn check(old: &str, new: &str, history: impl FnOnce(&mut Team) -> Result<()>) {
    let mut setup = Setup::ordinary(0);
    setup.old = old.parse().unwrap();
    setup.new = new.parse().unwrap();
    setup.method = Method::Preflight;

    let mut team = Team::start(setup);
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
        configure_both_stores(team)?;
        team.mirror()?;
        team.flip_canary_by_file(CANARY)?;
        team.world.fleet.servers[0].lock().slow_links.insert(CANARY, SECOND / 5);

        for (key, removal) in [("app/map/removed", Change::Remove { entry: "a" }), ("app/map/deleted", Change::Delete)]
        {
            change(team, CANARY, key, Change::Put { entry: "a", number: 1 });
            change(team, 0, key, removal);
        }
        Ok(())
    });
}

#[test]
fn the_broadcasts_of_a_backfill_do_not_bring_back_entries_whose_tombstones_have_expired() {
    const COUNT: usize = 600;
    check("alpha", "memberlist", |team| {
        configure_both_stores(team)?;
        team.take(&[Step::CreateRecords { count: COUNT }, Step::AwaitBackgroundWork, Step::Mirror])?;
        for index in (0..COUNT).step_by(20) {
            change(team, index % NODES, &format!("{RECORDS}{index}"), Change::Remove { entry: "b" });
        }
        team.take(&[Step::Wait(2 * TOMBSTONE_LIFETIME), Step::Flip { canary: CANARY, soak: SECOND }])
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
