//! The removal of dead instances.

use super::*;
use crate::ring::health::membership::MemberVerdict::{Alive, Failed};
use crate::ring::health::membership::{MemberStatus, MemberVerdict};

fn gossip(world: &mut World, holds_ring: bool, members: &[(&str, MemberVerdict)]) {
    let status = |verdict| MemberStatus { verdict, since: world.now.mono, is_foreign: false };
    let members = members.iter().map(|(name, verdict)| ((*name).into(), status(*verdict))).collect();
    world.give(Input::Gossip(GossipView { members, holds_ring, misses_updates: false }));
}

/// Builds an instance that auto-forgets after two minutes and has observed heartbeats from `others` for a while.
fn forgetful(others: &[&str]) -> World {
    let mut world = World::running(LifecycleConfig { auto_forget_unhealthy_periods: 2, ..config() });
    live(&mut world, others, 30);
    world
}

/// Sends heartbeats from `others` for `seconds` seconds.
fn live(world: &mut World, others: &[&str], seconds: u32) {
    for second in 0..seconds {
        if second % 5 == 0 {
            for id in others {
                world.beat(id, &[]);
            }
        }
        world.observe();
        world.pass(SECOND);
    }
}

fn forgotten(world: &World, ids: &[&str]) -> usize {
    ids.iter().filter(|id| world.store.instances[**id].state == Left).count()
}

#[test]
fn node_suspended_for_minutes_does_not_auto_forget_live_instances() {
    let others = ["a", "b", "c", "d"];
    let mut world = forgetful(&others);
    // Gossip wrongly reports `a` as gone, and the node is suspended before that report is corrected.
    gossip(&mut world, false, &[("a", Failed)]);
    world.now = world.now + SECOND * 600;
    world.pass(SECOND);
    world.observe();
    assert_eq!(forgotten(&world, &others), 0, "no heartbeat is fresh");
    // The delayed heartbeats then arrive one by one.
    live(&mut world, &others[..3], 10);
    assert_eq!(forgotten(&world, &others), 0, "most are fresh; the rest are in the grace period");
    live(&mut world, &others, 300);
    assert_eq!(forgotten(&world, &others), 0);
}

#[test]
fn auto_forget_grants_a_grace_period_after_a_store_outage() {
    let others = ["a", "b"];
    let mut world = forgetful(&others);
    world.down = true;
    world.pass(SECOND * 300);
    world.down = false;
    live(&mut world, &others[..1], 20);
    assert_eq!(forgotten(&world, &others), 0, "a majority is fresh, but b is in the grace period");
    live(&mut world, &others[..1], 60);
    assert_eq!(forgotten(&world, &others), 1);
}

#[test]
fn auto_forget_without_a_majority_needs_gossip_confirmation_or_observed_silence() {
    let (old, new) = (["a", "b", "c"], ["x", "y"]);
    // Half of the ring is dead: three of six.
    let mut world = forgetful(&[&old[..], &new[..]].concat());
    live(&mut world, &new, 125);
    assert_eq!(forgotten(&world, &old), 0);
    gossip(&mut world, false, &[("a", Failed), ("x", Alive), ("y", Alive)]);
    live(&mut world, &new, 6);
    // Once one dead instance is removed, the live ones are a majority, so the remaining dead ones are removed too.
    assert_eq!(forgotten(&world, &old), 3);

    let mut world = forgetful(&[&old[..], &new[..]].concat());
    live(&mut world, &new, 125);
    assert_eq!(forgotten(&world, &old), 0);
    live(&mut world, &new, 15);
    assert_eq!(forgotten(&world, &old), 3);

    // An instance with an expired heartbeat rejoins as a member and resumes its heartbeats.
    let mut world = forgetful(&["a"]);
    gossip(&mut world, false, &[("a", Failed)]);
    gossip(&mut world, false, &[("a", Alive)]);
    world.pass(SECOND * 125);
    assert_eq!(forgotten(&world, &["a"]), 0);
}

/// Returns the removals that the next heartbeat defers.
fn deferred(world: &mut World) -> Option<DeferredRemovals> {
    world.now = world.now + world.core.next_deadline().unwrap().saturating_duration_since(world.now.mono);
    world.core.handle(world.now, Input::Tick);
    let Some(Output::Cas { edit, .. }) = world.core.poll_output() else { panic!("no heartbeat") };
    edit.run(Some(&world.store), world.now).findings.held_back
}

#[test]
fn heartbeat_edit_reports_instances_withheld_from_auto_forget() {
    let mut world = World::new(LifecycleConfig { auto_forget_unhealthy_periods: 2, ..config() }, Desc::default());
    world.pass(SECOND);
    world.store.instances.insert("a".into(), entry(Active, 500, &[]));
    let held = DeferredRemovals { dead: vec!["a".into()], count: 1, fresh: 1, all: 2, reason: Deferral::Unconfirmed };
    assert_eq!(deferred(&mut world), Some(held));
}

#[test]
fn the_smaller_side_of_a_partition_in_gossip_forgets_no_instance_until_replacements_join() {
    let larger = ["a", "b", "c"];
    // dskit's instances have no members of their names, so only their silence shows.
    for members in [&larger.map(|id| (id, Failed))[..], &[]] {
        for periods in [1, 2] {
            let mut world = World::running(LifecycleConfig { auto_forget_unhealthy_periods: periods, ..config() });
            gossip(&mut world, true, &[]);
            // The last heartbeats are a period apart.
            for first in 0..3 {
                live(&mut world, &[&larger[first..], &["x"]].concat(), 8);
            }
            gossip(&mut world, true, members);
            live(&mut world, &["x"], 400);
            assert_eq!(forgotten(&world, &larger), 0);

            let mut restarted = World::running(LifecycleConfig { auto_forget_unhealthy_periods: periods, ..config() });
            restarted.pass(SECOND * 430);
            gossip(&mut restarted, true, &[]);
            restarted.store.join(&ring(larger.map(|id| (id, world.store.instances[id].clone()))), restarted.now);
            live(&mut restarted, &["x"], 400);
            let held = deferred(&mut restarted).unwrap();
            assert_eq!((held.count, held.reason), (3, Deferral::Outnumbered));

            live(&mut world, &["x", "replacement"], 15);
            assert_eq!(forgotten(&world, &larger), 3);
        }
    }
}

#[test]
fn deaths_two_timeouts_apart_are_forgotten_down_to_the_last_instance() {
    let others = ["a", "b", "c", "d"];
    let mut world = World::running(LifecycleConfig { auto_forget_unhealthy_periods: 10, ..config() });
    // A member that has no instance is no reason to wait.
    gossip(&mut world, true, &[("me", Alive), ("reader", Alive)]);
    for dead in 0..=others.len() {
        live(&mut world, &others[dead..], 120);
    }
    live(&mut world, &[], 520);
    assert_eq!(forgotten(&world, &others), 4);
}

#[test]
fn a_node_that_misses_updates_forgets_no_instance() {
    let mut world = forgetful(&["a", "b"]);
    for misses_updates in [true, false] {
        world.give(Input::Gossip(GossipView { holds_ring: true, misses_updates, ..GossipView::default() }));
        live(&mut world, &["a"], 150);
        assert_eq!(forgotten(&world, &["b"]), usize::from(!misses_updates));
    }
}

#[test]
fn a_majority_that_leaves_in_order_is_forgotten() {
    let others = ["a", "b", "c"];
    let mut world = forgetful(&others);
    gossip(&mut world, true, &others.map(|id| (id, MemberVerdict::Left)));
    live(&mut world, &[], 130);
    assert_eq!(forgotten(&world, &others), 3);
}

#[test]
fn instances_that_stopped_in_order_do_not_delay_the_removal_of_a_crashed_one() {
    let stopped = ["b", "c", "d", "e"];
    let members = [&stopped.map(|id| (id, MemberVerdict::Left))[..], &[("a", Failed)]].concat();
    // Without members, only the state LEAVING shows the stop.
    for (holds_ring, members) in [(true, &members[..]), (true, &[]), (false, &[])] {
        let mut world = forgetful(&[&stopped[..], &["a", "x"]].concat());
        live(&mut world, &[&stopped[..], &["x"]].concat(), 25);
        for id in stopped {
            let entry = Instance { state: Leaving, ..world.store.instances[id].clone() };
            world.store.instances.insert(id.into(), entry);
        }
        gossip(&mut world, holds_ring, members);
        live(&mut world, &["x"], 97);
        assert_eq!(forgotten(&world, &["a"]), 1, "{holds_ring}, {members:?}");
    }
}
