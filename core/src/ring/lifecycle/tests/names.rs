//! How an instance reacts to a ring that has another name.

use super::others::run_together;
use super::*;
use crate::ring::name::RingName;

fn service(id: &str, name: &str, is_shared: bool, store: Desc) -> World {
    let name = Some(RingName::new(name, is_shared));
    let mut world = World::new(LifecycleConfig { id: id.into(), name, ..config() }, store);
    world.pass(Duration::ZERO);
    world
}

fn ids(world: &World) -> Vec<&str> {
    world.store.live().map(|(id, _)| &**id).collect()
}

#[test]
fn a_ring_with_another_name_is_left_untouched_even_under_the_same_id() {
    for id in ["a", "b"] {
        let orders = service("a", "orders", false, Desc::default());
        let mut cache = service(id, "cache", false, orders.store.clone());
        cache.pass(SECOND * 600);
        assert!(cache.core.not_ready_reason(cache.now).unwrap().contains("another name"));
        cache.give(Input::Shutdown);
        assert!(cache.core.is_finished());
        assert_eq!(cache.store, orders.store);
    }
}

#[test]
fn of_two_services_that_register_unaware_of_each_other_one_withdraws() {
    let mut worlds = [("a", "orders"), ("b", "cache"), ("c", "orders"), ("d", "cache")]
        .map(|(id, name)| service(id, name, false, Desc::default()));
    run_together(&mut worlds, 30);
    let stayed = ids(&worlds[0]);
    assert!(stayed == ["a", "c"] || stayed == ["b", "d"], "{stayed:?}");
    assert_eq!(worlds.iter().filter(|world| world.core.is_ready(world.now)).count(), 2);
}

#[test]
fn a_refused_instance_returns_only_to_a_ring_with_its_own_name() {
    let mut cache = service("b", "cache", false, service("a", "orders", false, Desc::default()).store);
    cache.store = Desc::default();
    cache.observe();
    cache.pass(SECOND * 60);
    assert_eq!(ids(&cache), [""; 0]);
    cache.store = service("c", "cache", false, Desc::default()).store;
    cache.observe();
    assert_eq!(ids(&cache), ["b", "c"]);
}

#[test]
fn a_written_key_shares_the_ring_and_never_renames_it() {
    let orders = service("a", "orders", false, ring([("dskit", entry(Active, 1000, &[1]))]));
    let mut cache = service("b", "cache", true, orders.store);
    cache.pass(SECOND * 20);
    assert_eq!(ids(&cache), ["a", "b", "dskit"]);
    cache.store.instances.remove("a");
    assert_eq!(ids(&service("a", "orders", false, cache.store)), ["a", "b", "dskit"]);
}

#[test]
fn a_name_that_an_older_peer_drops_is_not_written_again() {
    let mut world = service("me", "orders", false, Desc::default());
    assert!(!world.own().versions.is_empty());
    let stripped = Instance { versions: [].into(), ..world.own().clone() };
    world.store.instances.insert("me".into(), stripped);
    world.observe();
    world.pass(SECOND * 20);
    assert!(world.own().versions.is_empty());
}
