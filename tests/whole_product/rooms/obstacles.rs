//! Moves for load that meet a backlog, a long handler, a cut link or a failing load. None may lose a post or report a
//! loss.

use std::time::Duration;

use annulus::sharding::ShardStatus;
use rand::RngExt as _;

use super::episodes::Episode;
use super::fleet::{Fleet, GATEWAY};
use super::oracle::Allowed;
use super::room::{Atomic, Do};
use super::{SECOND, SHARDS, check_seeds};

/// A time shortly before the first plan.
const BEFORE_PLAN: Duration = Duration::from_secs(178);

#[test]
fn a_long_handler_is_not_cancelled() {
    check(&[3, 4], long_handlers);
}

#[test]
fn a_link_that_is_cut_during_a_move_loses_no_state() {
    check(&[3, 4, 5], cut_during_move);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_backlog_is_kept_and_its_node_is_relieved() {
        check(&[3, 4], backlog);
    }

    #[test]
    fn a_join_during_a_move_keeps_the_tells_that_gave_way() {
        check(&[4], join_beside_backlog);
    }

    #[test]
    fn the_rebalancing_at_a_join_cancels_no_handler() {
        check(&[4], join_beside_long_handlers);
    }

    #[test]
    fn shards_avoid_a_cut_link_that_no_node_probes() {
        check(&[8], unprobed_cut);
    }

    #[test]
    fn a_cold_shard_that_fails_to_load_does_not_stop_balancing() {
        check(&[3, 4], failing_cold_shard);
    }

    #[test]
    fn a_shard_that_fails_to_load_on_its_target_returns() {
        check(&[3, 4], failing_target);
    }
}

fn check(sizes: &[usize], episode: Episode) {
    check_seeds(2, |seed, world| {
        world.lock().costs = vec![200; SHARDS as usize];
        let mut fleet = Fleet::with_one_of(sizes, seed, world.clone());
        world.lock().behaviour.posts_directly = true;
        fleet.play(episode);
    });
}

/// An owner, and its three or four costly shards.
struct HotSpot {
    node: usize,
    shards: Vec<u32>,
}

impl HotSpot {
    fn new(fleet: &mut Fleet, obstacle: &str) -> Self {
        let nodes: Vec<_> = fleet.owners.iter().copied().filter(|node| fleet.shards_on(*node).len() > 2).collect();
        let node = nodes[fleet.rng.random_range(0..nodes.len())];
        let mut shards = fleet.shards_on(node);
        shards.truncate(4);
        fleet.begin(format!("the shards {shards:?} overload node-{node}, and {obstacle}"));
        for &shard in &shards {
            fleet.world.lock().costs[shard as usize] = 3000;
        }
        Self { node, shards }
    }

    fn is_relieved(&self, fleet: &Fleet) -> bool {
        let mut elsewhere = fleet.others(self.node).into_iter().flat_map(|node| fleet.shards_on(node));
        elsewhere.any(|shard| self.shards.contains(&shard))
    }

    /// Advances until the owner has learned of the first move.
    fn await_move(&self, fleet: &Fleet) -> ShardStatus {
        advance_to(fleet, BEFORE_PLAN);
        let table = fleet.table(self.node);
        let moved = (0..3000).find_map(|_| {
            fleet.cluster.advance(SECOND / 100);
            table.status().shards.into_iter().find(|shard| shard.moved_for_load)
        });
        moved.expect("no shard moved for load")
    }
}

fn advance_to(fleet: &Fleet, time: Duration) {
    fleet.cluster.advance(time.saturating_sub(fleet.cluster.elapsed()));
}

/// Tells a shard to post, in an atomic handler that first performs `delay`.
fn tell(fleet: &Fleet, shard: u32, delay: impl FnOnce(Do) -> Do) {
    let world = fleet.world.clone();
    let table = fleet.table(GATEWAY);
    let post = world.lock().new_post();
    let message = Atomic(delay(Do::Post(post)));
    fleet.cluster.spawn(GATEWAY, async move {
        match table.tell_shard(shard, message).await {
            Ok(()) => _ = world.lock().confirmed.entry(shard).or_default().insert(post),
            Err(error) => world.lock().violations.push(error.to_string()),
        }
    });
}

fn backlog(fleet: &mut Fleet, _: usize) -> Allowed {
    let time = fleet.draw(&[150, 150, 170]);
    let hot = HotSpot::new(fleet, &format!("eight tells a second block it for {time:?} each"));
    for &shard in hot.shards.iter().cycle().take(8 * 270) {
        tell(fleet, shard, |post| Do::Work(time, post.into()));
        fleet.cluster.advance(SECOND / 8);
    }
    assert!(hot.is_relieved(fleet), "the node was not relieved");
    fleet.cluster.advance(100 * SECOND);
    Allowed::failed_calls()
}

fn long_handlers(fleet: &mut Fleet, _: usize) -> Allowed {
    let hot = HotSpot::new(fleet, "each runs a handler of 28 s");
    let lead = fleet.draw(&[0, 0, 2000, 15_000, 20_000]);
    advance_to(fleet, BEFORE_PLAN - lead);
    for &shard in &hot.shards {
        tell(fleet, shard, |post| post.after(28 * SECOND));
    }
    advance_to(fleet, 270 * SECOND);
    assert!(hot.is_relieved(fleet), "the node was not relieved");
    Allowed::failed_calls()
}

fn join_beside_backlog(fleet: &mut Fleet, joiner: usize) -> Allowed {
    fleet.cluster.run(fleet.table(joiner).drain()).unwrap();
    let hot = HotSpot::new(fleet, &format!("node-{joiner} joins while one works off its tells"));
    let mut tells_since_plan = 0;
    for &shard in hot.shards.iter().cycle().take(8 * 230) {
        tell(fleet, shard, |post| Do::Work(SECOND * 3 / 20, post.into()));
        fleet.cluster.advance(SECOND / 8);
        if tells_since_plan > 0 || fleet.table(hot.node).status().shards.iter().any(|shard| shard.moved_for_load) {
            tells_since_plan += 1;
        }
        if tells_since_plan == 8 * 7 {
            fleet.table(joiner).resume();
        }
    }
    fleet.cluster.advance(100 * SECOND);
    Allowed::failed_calls()
}

fn join_beside_long_handlers(fleet: &mut Fleet, joiner: usize) -> Allowed {
    let with_joiner: Vec<_> = fleet.owners.iter().map(|node| fleet.shards_on(*node)).collect();
    fleet.cluster.run(fleet.table(joiner).drain()).unwrap();
    fleet.cluster.advance(10 * SECOND);
    // The moves of the other shards belong to the join, and keep its deadlines.
    let mut staying = Vec::new();
    for (node, shards) in fleet.owners.iter().zip(with_joiner) {
        staying.extend(fleet.shards_on(*node).into_iter().filter(|shard| shards.contains(shard)));
    }

    let hot = HotSpot::new(fleet, &format!("node-{joiner} joins during handlers of 28 s"));
    hot.await_move(fleet);
    fleet.cluster.advance(10 * SECOND);
    for shard in staying {
        tell(fleet, shard, |post| post.after(28 * SECOND));
    }
    fleet.cluster.advance(SECOND);
    fleet.table(joiner).resume();
    fleet.cluster.advance(60 * SECOND);
    Allowed::failed_calls()
}

fn unprobed_cut(fleet: &mut Fleet, _: usize) -> Allowed {
    let hot = HotSpot::new(fleet, "its link to the idle node is cut");
    let idle = (hot.node + 3) % 8 + 1;
    for shard in fleet.shards_on(idle) {
        fleet.world.lock().costs[shard as usize] = 0;
    }
    fleet.cluster.cut(&[hot.node], &[idle]);
    advance_to(fleet, 270 * SECOND);
    assert!(hot.is_relieved(fleet), "the node was not relieved");
    Allowed::default()
}

fn cut_during_move(fleet: &mut Fleet, bystander: usize) -> Allowed {
    let hot = HotSpot::new(fleet, "a link is cut during the move");
    let padding = [0, 0, 600_000][fleet.rng.random_range(0..3)];
    fleet.world.lock().behaviour.padding = hot.shards.iter().map(|shard| (*shard, padding)).collect();
    fleet.cluster.delay(&fleet.owners, &fleet.owners, SECOND / 10);
    let target: usize = hot.await_move(fleet).target.unwrap().trim_start_matches("node-").parse().unwrap();
    // The move takes about this long.
    fleet.cluster.advance(fleet.rng.random_range(Duration::ZERO..SECOND * 3 / 4));

    let mut ends = [hot.node, target];
    if !ends.contains(&bystander) && fleet.rng.random_bool(0.3) {
        ends[fleet.rng.random_range(0..2)] = bystander;
    }
    let time = fleet.draw(&[3000, 4200, 6000, 70_000, 70_000, 70_000]);
    fleet.log(format!("the link {ends:?} is cut for {time:?}"));
    fleet.cluster.cut(&ends[..1], &ends[1..]);
    fleet.cluster.advance(time);
    fleet.cluster.heal();
    fleet.cluster.advance(35 * SECOND);
    Allowed::default()
}

fn failing_cold_shard(fleet: &mut Fleet, _: usize) -> Allowed {
    let hot = HotSpot::new(fleet, "a cold shard panics and then fails to load");
    let cold: Vec<_> = (0..SHARDS).filter(|shard| !hot.shards.contains(shard)).collect();
    let shard = cold[fleet.rng.random_range(0..cold.len())];
    fleet.world.lock().behaviour.unloadable = vec![shard];
    fleet.cluster.run(fleet.table(GATEWAY).ask_shard(shard, Do::Panic)).unwrap_err();
    advance_to(fleet, 210 * SECOND);
    assert!(hot.is_relieved(fleet), "the node was not relieved");
    fleet.world.lock().behaviour.unloadable.clear();
    Allowed::loss_of(vec![shard])
}

fn failing_target(fleet: &mut Fleet, _: usize) -> Allowed {
    let hot = HotSpot::new(fleet, "they load on no other node");
    let delay = fleet.draw(&[5, 40, 200]);
    fleet.delay_links(delay);
    fleet.world.lock().behaviour.unloadable.clone_from(&hot.shards);
    fleet.world.lock().behaviour.loads_on = Some(hot.node);
    advance_to(fleet, 220 * SECOND);
    assert!(fleet.world.lock().failed_loads > 0, "no shard moved for load");
    Allowed::default()
}
