//! Tests the application's hand-over while an instance joins or leaves, and instances that join one at a time.

use super::*;

fn hand_overs(world: &World) -> Vec<(u64, bool)> {
    let told = world.told.iter();
    told.filter_map(|told| if let Output::HandOver { id, leaving } = told { Some((*id, *leaving)) } else { None })
        .collect()
}

fn with_hand_over() -> LifecycleConfig {
    LifecycleConfig { hand_over: Some(SECOND * 100), ..config() }
}

#[test]
fn activation_and_removal_wait_for_the_hand_over() {
    let mut world = World::new(with_hand_over(), Desc::default());
    world.pass(SECOND * 50);
    assert_eq!((world.own().state, world.own().tokens.len()), (Joining, 4));
    assert!(world.now.unix_secs() - world.own().timestamp <= 6, "heartbeats continue");
    let [(first, false)] = hand_overs(&world)[..] else { panic!("{:?}", hand_overs(&world)) };
    world.give(Input::HandedOver(first + 1000));
    assert_eq!(world.own().state, Joining);
    world.give(Input::HandedOver(first));
    assert_eq!(world.own().state, Active);

    world.give(Input::Shutdown);
    world.pass(SECOND * 50);
    assert_eq!(world.own().state, Leaving);
    assert!(world.now.unix_secs() - world.own().timestamp <= 6, "heartbeats continue");
    let [_, (last, true)] = hand_overs(&world)[..] else { panic!("{:?}", hand_overs(&world)) };
    world.give(Input::HandedOver(last));
    assert_eq!(world.own().state, Left);
    assert!(!world.told.iter().any(|told| matches!(told, Output::HandOverLate { .. })));
}

#[test]
fn a_join_repeats_a_late_hand_over_with_twice_the_limit() {
    let mut world = World::new(with_hand_over(), Desc::default());
    world.pass(SECOND * 299);
    assert_eq!((world.own().state, hand_overs(&world).len()), (Joining, 2));
    assert!(world.told.contains(&Output::HandOverLate { proceeds: false }));
    world.pass(SECOND * 2);
    let [(first, false), _, (last, false)] = hand_overs(&world)[..] else { panic!("{:?}", hand_overs(&world)) };
    world.give(Input::HandedOver(first));
    assert_eq!(world.own().state, Joining);
    world.give(Input::HandedOver(last));
    assert_eq!(world.own().state, Active);
}

#[test]
fn hung_hand_over_times_out_and_is_reported() {
    let mut world = World::new(LifecycleConfig { joins_without_hand_over: true, ..with_hand_over() }, Desc::default());
    world.pass(SECOND * 99);
    assert_eq!(world.own().state, Joining);
    world.pass(SECOND * 2);
    assert_eq!(world.own().state, Active);
    world.give(Input::Shutdown);
    world.pass(SECOND * 101);
    assert_eq!(world.own().state, Left);
    assert_eq!(world.told.iter().filter(|told| **told == Output::HandOverLate { proceeds: true }).count(), 2);
}

#[test]
fn an_instance_returns_through_a_hand_over_after_a_shutdown_or_a_crash() {
    let has_returned = |found: Desc| {
        let mut world = World::new(LifecycleConfig { tokens: vec![1, 2, 3, 4], ..with_hand_over() }, found);
        world.pass(SECOND);
        assert_eq!(&*world.own().tokens, [1, 2, 3, 4]);
        assert_eq!(world.states(), [Joining]);
        world.core.has_returned()
    };
    assert!(!has_returned(Desc::default()));
    assert!(!has_returned(ring([("me", entry(Joining, 990, &[1, 2, 3, 4]))])));
    assert!(has_returned(ring([("me", entry(Leaving, 990, &[1, 2, 3, 4]))])));
    assert!(has_returned(ring([("me", entry(Active, 990, &[1, 2, 3, 4]))])));
}

#[test]
fn a_return_is_recognised_although_its_first_write_was_reported_as_failed() {
    let mut world = World::new(with_hand_over(), ring([("me", entry(Active, 990, &[1, 2, 3, 4]))]));
    world.down = true;
    world.writes_when_down = true;
    world.pass(SECOND);
    assert_eq!(world.own().state, Pending);
    world.down = false;
    world.pass(SECOND * 10);
    assert_eq!(world.own().state, Joining);
    assert!(world.core.has_returned());
}

#[test]
fn hand_over_restarts_after_an_actor_crash() {
    let mut world = World::new(with_hand_over(), Desc::default());
    world.pass(SECOND);
    let durable = world.core.durable();
    world.core = Lifecycle::resume(with_hand_over(), SmallRng::seed_from_u64(2), world.now, durable);
    world.give(Input::Tick);
    let begun = hand_overs(&world);
    assert!(begun.len() == 2 && begun[0] == begun[1], "{begun:?}");
    world.give(Input::HandedOver(begun[1].0));
    assert_eq!(world.own().state, Active);
}

#[test]
fn token_change_while_joining_restarts_the_hand_over() {
    let mut world = World::new(with_hand_over(), Desc::default());
    world.pass(SECOND);
    let lost = world.own().tokens[0];
    world.store.instances.insert("a".into(), entry(Joining, 1000, &[lost]));
    world.give(Input::HandedOver(hand_overs(&world)[0].0));
    assert_eq!(world.own().state, Joining);
    let begun = hand_overs(&world);
    assert_eq!(begun.len(), 2);
    world.give(Input::HandedOver(begun[1].0));
    assert_eq!(world.own().state, Active);
}

#[test]
fn instance_waits_for_its_predecessor_to_join_with_a_timeout() {
    let behind = || LifecycleConfig { join_behind: Some("a".into()), ..config() };
    let mut world = World::new(behind(), ring([("a", entry(Pending, 1000, &[]))]));
    world.pass(SECOND * 60);
    world.observe();
    assert_eq!((world.own().state, world.now.unix_secs() - world.own().timestamp <= 6), (Pending, true));
    world.store.instances.insert("a".into(), entry(Active, 1060, &[7]));
    world.observe();
    assert_eq!(world.own().state, Active);

    let mut world = World::new(behind(), Desc::default());
    world.pass(SECOND * 299);
    assert_eq!(world.own().state, Pending);
    world.pass(SECOND * 2);
    assert_eq!(world.own().state, Active);
}
