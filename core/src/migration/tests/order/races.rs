//! Single steps of races that only one in thousands of random histories reaches.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::storage::FakeHost;
use super::world::{KEY, Map, World};
use crate::clock::Now;
use crate::kv::{StoreName, Value};
use crate::migration::order::{Removal, time_of};
use crate::migration::procedures::task;
use crate::migration::tests::world::{millis, secs};
use crate::migration::{Side, Task, TaskResult};

fn put(name: &str, at: Now) -> Value {
    let mut map = Map::default();
    map.insert(at, name, 1);
    Value::new(map)
}

fn tombstone(name: &str, at: Now) -> Value {
    let mut map = Map::default();
    map.remove(at, name);
    Value::new(map)
}

#[test]
fn a_mirrored_delete_removes_a_late_write_although_it_saw_its_tombstone() {
    let start = Now::read();
    let now = start + millis(3);
    let seen = Some(tombstone("a", start + millis(2)));
    let removal = Removal { held: seen.clone(), seen, period: Some(time_of(start)..time_of(now)) };
    assert_eq!(removal.missed(Some(&put("a", start + millis(1))), now).unwrap().content(), ["a"]);
}

#[test]
fn a_mirrored_delete_of_a_deleted_key_keeps_its_time() {
    let world = World::new(0, StoreName::MEMBERLIST);
    let at = |time| world.now() + millis(time);
    let mut gossip = world.gossip[0].lock();
    gossip.join(at(0), KEY, &put("a", at(0))).unwrap();
    gossip.join(at(4), KEY, &tombstone("a", at(4))).unwrap();
    // The first delete leaves the later tombstone in the deleted key's content.
    gossip.delete_mirrored(at(5), KEY, None, time_of(at(1))).unwrap();
    gossip.delete_mirrored(at(6), KEY, None, time_of(at(2))).unwrap();

    gossip.merge_mirrored(at(7), KEY, &put("b", at(3)), time_of(at(3)), true).unwrap();
    assert_eq!(gossip.get(KEY).unwrap().value.downcast_ref::<Map>().unwrap().get("b"), Some(&1));
}

/// An undo of the creation would take the entries of other nodes along.
#[test]
fn a_mirrored_write_that_has_created_its_key_in_gossip_is_left_to_the_mirrored_delete() {
    let world = World::new(0, StoreName::MEMBERLIST);
    let delta = put("a", world.now());
    world.central.lock()[0].put(&KEY.into(), delta.clone());
    let merge = Task::Merge { key: KEY.into(), delta, written_at: Some(time_of(world.now())) };
    let host = FakeHost::new(&world, 0, 0.0);
    let is_in_gossip = || world.gossip[0].lock().get(KEY).is_some();

    let mut running = pin!(task::run(merge, &host, Side::B, secs(2)));
    let result = loop {
        world.advance(millis(1));
        if is_in_gossip() {
            world.central.lock()[0].delete(KEY);
        }
        if let Poll::Ready(result) = running.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            break result;
        }
    };
    assert!(matches!(result, Ok(TaskResult::Created)), "{result:?}");
    assert!(is_in_gossip());
}
