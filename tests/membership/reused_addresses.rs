//! A cluster stops dialling a dead member whose address another cluster has taken, but a split still heals.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use annulus::testing::Cluster;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn the_new_owner_of_a_dead_members_address_is_left_alone() {
    let is_reused = Rc::new(Cell::new(false));
    let is_neighbour = is_reused.clone();
    let builder = Cluster::builder(3).configure(move |_, config| {
        config.memberlist.cluster_label = if is_neighbour.get() { "staging" } else { "shop" }.to_owned();
        config.memberlist.join_members.truncate(if is_neighbour.get() { 0 } else { 2 });
    });
    let mut cluster = builder.start();
    cluster.kill(2);
    cluster.advance(2 * MINUTE);
    is_reused.set(true);
    cluster.restart(2);
    let is_alarmed = || cluster.run(async { cluster.node(2).problems() }).iter().any(|one| one.code == "foreign_label");
    cluster.until("the neighbour is dialled", is_alarmed);

    cluster.advance(5 * MINUTE);
    assert!(!is_alarmed());
}

#[test]
fn a_split_by_a_hasty_label_rollout_heals_even_if_the_seed_is_gone() {
    for is_seed_gone in [false, true] {
        let starts = Cell::new(0);
        let builder = Cluster::builder(3).configure(move |number, config| {
            // Node 2 enforces the new label at its first restart, and accepts the old one again at its second.
            let restarts = if number == 2 { starts.replace(starts.get() + 1) } else { 0 };
            config.memberlist.cluster_label = if restarts == 0 { "old" } else { "new" }.to_owned();
            config.memberlist.cluster_label_verification_disabled = restarts != 1;
            config.memberlist.join_members.truncate(1);
        });
        let mut cluster = builder.start();
        if is_seed_gone {
            cluster.leave(0);
        }
        for _ in 0..2 {
            cluster.kill(2);
            cluster.restart(2);
            cluster.advance(5 * MINUTE);
        }
        cluster.complete();
    }
}
