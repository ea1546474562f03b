//! A cluster stops dialling a dead member whose address another cluster has taken.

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
