//! How an instance reacts to other instances that hold its tokens or use its id.

use super::*;

fn tokens(from: u32, count: u32) -> Vec<u32> {
    (from..from + count).collect()
}

fn redrawn(world: &World) -> Vec<SurrenderedTokens> {
    let given_up = |told: &Output| if let Output::Redrawn(given_up) = told { Some(given_up.clone()) } else { None };
    world.told.iter().filter_map(given_up).collect()
}

fn rivals(world: &World) -> Vec<String> {
    let rival = |told: &Output| match told {
        Output::Rival { addr } => Some(addr.clone()),
        _ => None,
    };
    world.told.iter().filter_map(rival).collect()
}

impl World {
    /// Another instance writes its entry.
    pub(super) fn beat(&mut self, id: &str, tokens: &[u32]) {
        let entry = entry(Active, self.now.unix_secs(), tokens);
        self.store.instances.insert(id.into(), entry);
    }
}

#[test]
fn saved_tokens_held_by_live_instances_are_regenerated_before_use() {
    let config = LifecycleConfig { tokens: tokens(1, 4), ..config() };
    // The instance gives up conflicting tokens even to `z`, whose larger id would lose the conflict.
    for other in ["a", "z"] {
        let mut world = World::new(config.clone(), ring([(other, entry(Active, 990, &[1, 2, 3]))]));
        world.pass(SECOND);
        assert!(!world.store.instances.contains_key("me"), "the holder may have crashed");
        world.beat(other, &[1, 2, 3]);
        world.observe();
        world.pass(SECOND);
        assert_eq!((world.own().state, world.own().tokens.len()), (Active, 4));
        assert!(world.own().tokens.contains(&4) && !world.own().tokens.iter().any(|token| *token < 4));
        assert_eq!(redrawn(&world), [SurrenderedTokens { tokens: 3, to: vec![other.into()] }]);
        assert!(world.told.contains(&Output::SaveTokens(world.own().tokens.to_vec())));
    }
    // An instance that restarts under a new name keeps the tokens of its dead or leaving predecessor.
    for old in [entry(Active, 900, &tokens(1, 4)), entry(Leaving, 990, &tokens(1, 4))] {
        let mut world = World::new(config.clone(), ring([("z", old)]));
        world.pass(SECOND);
        assert_eq!((world.own().state, &*world.own().tokens), (Active, &tokens(1, 4)[..]));
        assert_eq!(redrawn(&world), []);
    }
}

#[test]
fn a_restart_under_a_new_id_keeps_the_tokens_of_a_predecessor_with_a_recent_heartbeat() {
    for predecessor in ["a", "z"] {
        for (hand_over, addr) in [(None, "me:1"), (Some(SECOND), "me:1"), (None, "old:1"), (Some(SECOND), "old:1")] {
            let config = LifecycleConfig { tokens: tokens(1, 4), hand_over, joins_without_hand_over: true, ..config() };
            let old = Instance { addr: addr.into(), ..entry(Active, 1001, &tokens(1, 4)) };
            let mut world = World::new(config, ring([(predecessor, old)]));
            for _ in 0..90 {
                world.pass(SECOND);
                world.observe();
            }
            assert_eq!((world.own().state, &*world.own().tokens), (Active, &tokens(1, 4)[..]), "{predecessor}");
            assert_eq!(redrawn(&world), []);
        }
    }
}

#[test]
fn only_the_loser_of_a_token_conflict_regenerates_its_tokens() {
    for (other, regenerations) in [("a", true), ("z", false)] {
        let mut world = World::new(LifecycleConfig { tokens: tokens(1, 4), ..config() }, Desc::default());
        world.pass(SECOND);
        assert_eq!((world.own().state, &*world.own().tokens), (Active, &tokens(1, 4)[..]));
        // Another instance appears with conflicting tokens, as after a network partition.
        world.beat(other, &tokens(3, 4));
        world.observe();
        world.pass(SECOND);
        assert_eq!(world.own().state, Active);
        assert_eq!(!world.own().tokens.contains(&3) && !world.own().tokens.contains(&4), regenerations, "{other}");
        assert!(world.own().tokens.starts_with(&[1, 2]) && world.own().tokens.len() == 4);
        assert_eq!(redrawn(&world).len(), usize::from(regenerations));
        assert_eq!(world.told.contains(&Output::SaveTokens(world.own().tokens.to_vec())), regenerations);
        let edits = world.edits.len();
        let tokens = world.own().tokens.clone();
        world.observe();
        assert_eq!((world.edits.len(), &world.own().tokens), (edits, &tokens), "no further edits");
    }
}

#[test]
fn instances_sharing_a_tokens_file_end_up_with_distinct_tokens() {
    // Each instance has its own store until both are serving. The stores are then merged repeatedly.
    let start = |id: &str, seed| {
        let config = LifecycleConfig { id: id.into(), tokens: tokens(1, 4), ..config() };
        let mut world = World::new(config.clone(), Desc::default());
        world.core = Lifecycle::new(config, SmallRng::seed_from_u64(seed), world.now);
        world.pass(SECOND);
        world
    };
    let mut worlds = [start("a", 1), start("b", 2)];
    // They also share an address, so each takes the other for its predecessor during one heartbeat timeout.
    for _ in 0..90 {
        let mut joined = worlds[0].store.clone();
        joined.join(&worlds[1].store, worlds[0].now);
        for world in &mut worlds {
            world.store = joined.clone();
            world.observe();
            world.pass(SECOND);
        }
    }
    let own = |index: usize, id: &str| worlds[index].store.instances[id].tokens.clone();
    assert_eq!(*own(0, "a"), tokens(1, 4), "the smaller id keeps its tokens");
    assert!(own(1, "b").len() == 4 && own(1, "b").iter().all(|token| *token > 4));
    assert_eq!((redrawn(&worlds[0]).len(), redrawn(&worlds[1]).len()), (0, 1));
}

#[test]
fn token_regeneration_is_retried_after_an_outage_and_skipped_while_leaving() {
    let mut world = World::new(LifecycleConfig { tokens: tokens(1, 4), ..config() }, Desc::default());
    world.pass(SECOND);
    world.beat("a", &tokens(1, 4));
    world.down = true;
    world.observe();
    world.pass(SECOND * 20);
    world.down = false;
    world.pass(SECOND * 6);
    assert!(world.own().tokens.len() == 4 && world.own().tokens.iter().all(|token| *token > 4));

    let config = LifecycleConfig { tokens: tokens(1, 4), final_sleep: SECOND * 30, ..config() };
    let mut world = World::new(config, Desc::default());
    world.pass(SECOND);
    world.give(Input::Shutdown);
    world.beat("a", &tokens(1, 4));
    world.observe();
    world.pass(SECOND * 10);
    assert_eq!((world.own().state, &*world.own().tokens), (Leaving, &tokens(1, 4)[..]));
}

#[test]
fn instance_owning_no_tokens_is_not_ready_and_names_the_conflicting_owner() {
    let mut world = World::new(LifecycleConfig { tokens: tokens(1, 4), ..config() }, Desc::default());
    // The other instance has the smaller id but is dead, so neither gives up its tokens.
    world.store.instances.insert("a".into(), entry(Active, 500, &tokens(1, 4)));
    world.pass(SECOND);
    world.observe();
    world.pass(SECOND * 20);
    assert!(world.core.not_ready_reason(world.now).unwrap().contains("owns nothing"));
    assert_eq!(world.core.tokens_lost_to(), ["a".into()]);
    world.store.instances.remove("a");
    world.observe();
    world.pass(SECOND * 16);
    assert!(world.core.is_ready(world.now) && world.core.tokens_lost_to().is_empty());
}

#[test]
fn an_instance_without_tokens_joins_again_with_hand_over_when_they_become_free() {
    use crate::ring::tokens::{TokenGenerator, spread_tokens};
    let generator = TokenGenerator::Spread { instance: 1, zone: 0 };
    let wanted = spread_tokens(1, 0);
    let config = LifecycleConfig {
        generator,
        num_tokens: 512,
        hand_over: Some(SECOND),
        joins_without_hand_over: true,
        ..config()
    };
    let mut world = World::new(config, ring([("old", entry(Active, 500, &wanted))]));
    world.pass(SECOND * 2);
    world.observe();
    world.pass(SECOND * 20);
    assert!(world.own().tokens.is_empty() && world.core.not_ready_reason(world.now).unwrap().contains("owned by old"));
    world.store.instances.remove("old");
    world.observe();
    world.pass(SECOND * 2);
    assert_eq!((world.states(), &*world.own().tokens), (vec![Joining, Active, Joining, Active], &wanted[..]));
    assert_eq!(world.told.iter().filter(|told| matches!(told, Output::HandOver { .. })).count(), 2);
}

#[test]
fn the_newer_of_the_saved_and_the_stored_read_only_flag_wins() {
    for (saved_at, expected) in [(30, true), (50, false)] {
        let stored = Instance { read_only: true, read_only_updated_timestamp: 40, ..entry(Leaving, 500, &[]) };
        let config = LifecycleConfig { read_only_updated_timestamp: saved_at, ..config() };
        let mut world = World::new(config, ring([("me", stored)]));
        world.pass(SECOND * 10);
        assert_eq!(world.own().read_only, expected);
    }
}

#[test]
fn repeated_overwrites_report_a_duplicate_id_and_identify_the_later_process() {
    let steal = |world: &mut World| {
        let timestamp = world.own().timestamp + 1;
        let stolen = Instance { timestamp, addr: "rival:1".into(), ..world.own().clone() };
        world.store.instances.insert("me".into(), stolen);
        world.observe();
    };
    let mut world = World::running(config());
    steal(&mut world);
    assert_eq!(rivals(&world), [""; 0], "one overwrite may be a restart at a new address");
    world.pass(SECOND * 2);
    assert_eq!(&*world.own().addr, "me:1");
    steal(&mut world);
    assert_eq!(rivals(&world).first(), Some(&"rival:1".to_owned()));

    // The other process was there first and keeps running. Delayed heartbeats may have made it look dead.
    for timestamp in [995, 5] {
        let there =
            Instance { addr: "rival:1".into(), registered_timestamp: 5, ..entry(Active, timestamp, &tokens(1, 4)) };
        let mut world = World::new(config(), ring([("me", there)]));
        world.pass(SECOND);
        for _ in 0..2 {
            steal(&mut world);
            world.pass(SECOND * 3);
        }
        assert_eq!(world.core.displaced_by(), Some("rival:1"), "{:?}", world.told);
    }

    // After a restart, a new process takes over the id from an address that this instance never had.
    let before = Instance { addr: "old:1".into(), registered_timestamp: 5, ..entry(Active, 995, &tokens(1, 4)) };
    let mut world = World::new(config(), ring([("me", before)]));
    world.pass(SECOND);
    for _ in 0..2 {
        steal(&mut world);
        world.pass(SECOND * 3);
    }
    assert_eq!(rivals(&world).first(), Some(&"rival:1".to_owned()), "{:?}", world.told);
}

#[test]
fn duplicate_id_seen_only_via_push_pull_is_detected_despite_a_short_heartbeat_timeout() {
    let there = Instance { addr: "rival:1".into(), registered_timestamp: 5, ..entry(Active, 999, &tokens(1, 4)) };
    for (propagation_delay, told) in [(SECOND * 90, true), (Duration::ZERO, false)] {
        let config =
            LifecycleConfig { heartbeat_timeout: SECOND * 6, heartbeat_period: SECOND, propagation_delay, ..config() };
        let mut world = World::new(config, ring([("me", there.clone())]));
        world.pass(SECOND);
        for _ in 0..3 {
            world.pass(SECOND * 30);
            let timestamp = world.own().timestamp + 1;
            let stolen = Instance { timestamp, addr: "rival:1".into(), ..world.own().clone() };
            world.store.instances.insert("me".into(), stolen);
            world.observe();
        }
        assert_eq!(world.core.displaced_by().is_some(), told, "{propagation_delay:?}: {:?}", world.told);
    }
}

#[test]
fn address_change_and_stale_copies_are_not_reported_as_duplicate_ids() {
    let before = Instance { addr: "old:1".into(), registered_timestamp: 5, ..entry(Active, 995, &tokens(1, 4)) };
    let mut world = World::new(config(), ring([("me", before.clone())]));
    world.pass(SECOND);
    assert_eq!(&*world.own().addr, "me:1");
    // Members that overwrite whole values may write any of these: the entry from before the restart, a tombstone, an
    // older heartbeat, or no entry.
    for round in 0..20 {
        let own = world.own().clone();
        let copy = match round % 4 {
            0 => Instance { timestamp: own.timestamp - 1, ..before.clone() },
            1 => own.tombstone(world.now.unix_secs()),
            2 => Instance { timestamp: own.timestamp - 1, state: Pending, tokens: [].into(), ..own },
            _ => Instance { tokens: [].into(), ..own },
        };
        world.store.instances.insert("me".into(), copy);
        world.observe();
        world.pass(SECOND * 6);
        assert_eq!((world.own().state, &*world.own().addr), (Active, "me:1"));
    }
    assert_eq!(rivals(&world), [""; 0]);
}

#[test]
fn duplicate_id_with_the_same_address_is_reported() {
    let mut world = World::running(config());
    for _ in 0..2 {
        let beaten = Instance { timestamp: world.own().timestamp + 1, ..world.own().clone() };
        world.store.instances.insert("me".into(), beaten);
        world.observe();
        world.pass(SECOND * 6);
    }
    assert_eq!(rivals(&world).first(), Some(&"me:1".to_owned()));
}

#[test]
fn a_restart_derives_the_same_tokens_and_skips_taken_ones() {
    let start = |key: &str, store| {
        let mut world = World::new(LifecycleConfig { key: key.into(), ..config() }, store);
        world.pass(SECOND);
        world.own().tokens.to_vec()
    };
    let first = start("a", Desc::default());
    assert!(start("b", Desc::default()).iter().all(|token| !first.contains(token)));
    let second = start("a", ring([("other", entry(Active, 1000, &first[..1]))]));
    assert_eq!(second.len(), 4);
    assert_eq!(first.iter().map(|token| second.contains(token)).collect::<Vec<_>>(), [false, true, true, true]);

    // A lower token count keeps the tokens that a later start derives.
    let more: Vec<u32> = crate::ring::tokens::derived_tokens("a", "me").take(64).collect();
    assert_eq!(start("a", ring([("me", entry(Leaving, 990, &more))])), first);
}

/// Returns a process of the instance `me` at this address, which starts in `store`.
fn process(addr: &str, store: Desc) -> World {
    let config = LifecycleConfig { addr: addr.into(), ..config() };
    let mut world = World::new(config.clone(), store);
    world.core = Lifecycle::new(config, SmallRng::seed_from_u64(crate::ring::key_hash(addr).into()), world.now);
    world
}

/// Runs the processes for some seconds, and merges their stores in each. Returns the addresses of those that wrote.
pub(super) fn run_together(worlds: &mut [World], seconds: u32) -> Vec<String> {
    worlds.iter_mut().for_each(|world| world.edits.clear());
    for _ in 0..seconds {
        let mut joined = Desc::default();
        for world in &mut *worlds {
            world.pass(SECOND);
            joined.join(&world.store, world.now);
        }
        for world in &mut *worlds {
            world.store = joined.clone();
            world.observe();
        }
    }
    let writers = worlds.iter().filter(|world| !world.edits.is_empty());
    writers.map(|world| world.core.entry().addr.to_string()).collect()
}

/// Returns a process at `b:1`, and one at `a:1` that has started later and has yielded.
fn twins() -> [World; 2] {
    let mut first = process("b:1", Desc::default());
    first.pass(Duration::ZERO);
    let second = process("a:1", first.store.clone());
    let mut worlds = [first, second];
    run_together(&mut worlds, 20);
    assert_eq!(run_together(&mut worlds, 600), ["b:1"]);
    assert_eq!(worlds[1].core.displaced_by(), Some("b:1"));
    assert!(worlds[0].core.is_ready(worlds[0].now) && !worlds[1].core.is_ready(worlds[1].now));
    worlds
}

#[test]
fn the_later_twin_waits_and_takes_over_when_the_earlier_one_leaves_or_dies() {
    let mut worlds = twins();
    let tokens = worlds[0].own().tokens.clone();
    worlds[0].give(Input::Shutdown);
    run_together(&mut worlds, 2);
    assert_eq!((&*worlds[1].own().addr, worlds[1].own().state, &worlds[1].own().tokens), ("a:1", Active, &tokens));

    let mut worlds = twins();
    run_together(&mut worlds[1..], 45);
    assert_eq!((&*worlds[1].own().addr, &worlds[1].own().tokens), ("a:1", &tokens));
    assert!(worlds[1].core.is_ready(worlds[1].now));
}

#[test]
fn a_waiting_twin_leaves_the_entry_alone_at_shutdown() {
    let [_, mut second] = twins();
    second.give(Input::Shutdown);
    assert!(second.core.is_finished() && second.edits.is_empty());
}

#[test]
fn one_twin_yields_if_neither_came_later() {
    for other in ["a:1", "b:1"] {
        let mut worlds = [process("b:1", Desc::default()), process(other, Desc::default())];
        // Equal seeds would give two processes at one address the same heartbeats.
        worlds[1].core.rng = SmallRng::seed_from_u64(7);
        run_together(&mut worlds, 300);
        assert_eq!(run_together(&mut worlds, 600), [other]);
    }
}

#[test]
fn a_leaving_process_leaves_the_entry_to_its_replacement() {
    let mut old = World::running(LifecycleConfig { final_sleep: SECOND * 30, ..config() });
    old.give(Input::Shutdown);
    let mut worlds = [process("new:1", old.store.clone()), old];
    for _ in 0..40 {
        run_together(&mut worlds, 1);
        assert!(worlds.iter().all(|world| &*world.own().addr == "new:1" && world.own().state == Active));
    }
    assert!(worlds[1].core.is_finished() && worlds[1].core.unwritten().is_none());
    assert_eq!(rivals(&worlds[0]), [""; 0]);
}
