//! How an instance reacts to other instances that hold its tokens or use its id.

use super::*;

fn tokens(from: u32, count: u32) -> Vec<u32> {
    (from..from + count).collect()
}

fn redrawn(world: &World) -> Vec<SurrenderedTokens> {
    let given_up = |told: &Output| if let Output::Redrawn(given_up) = told { Some(given_up.clone()) } else { None };
    world.told.iter().filter_map(given_up).collect()
}

fn rivals(world: &World) -> Vec<(String, bool)> {
    let rival = |told: &Output| match told {
        Output::Rival { addr, earlier } => Some((addr.clone(), *earlier)),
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
    for _ in 0..30 {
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
    let config = LifecycleConfig { generator, num_tokens: 512, hand_over: Some(SECOND), ..config() };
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
    assert_eq!(rivals(&world), [], "one overwrite may be a restart at a new address");
    world.pass(SECOND * 2);
    assert_eq!(&*world.own().addr, "me:1");
    steal(&mut world);
    assert_eq!(rivals(&world).first(), Some(&("rival:1".to_owned(), false)));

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
        assert_eq!(rivals(&world).first(), Some(&("rival:1".to_owned(), true)), "{:?}", world.told);
    }

    // After a restart, a new process takes over the id from an address that this instance never had.
    let before = Instance { addr: "old:1".into(), registered_timestamp: 5, ..entry(Active, 995, &tokens(1, 4)) };
    let mut world = World::new(config(), ring([("me", before)]));
    world.pass(SECOND);
    for _ in 0..2 {
        steal(&mut world);
        world.pass(SECOND * 3);
    }
    assert_eq!(rivals(&world).first(), Some(&("rival:1".to_owned(), false)), "{:?}", world.told);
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
        assert_eq!(
            rivals(&world).contains(&("rival:1".to_owned(), true)),
            told,
            "{propagation_delay:?}: {:?}",
            world.told
        );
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
    assert_eq!(rivals(&world), []);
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
    assert_eq!(rivals(&world).first(), Some(&("me:1".to_owned(), false)));
}
