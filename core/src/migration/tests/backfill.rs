//! Backfill, including into a secondary that accepts writes but does not keep them.

use super::super::*;
use super::fixtures::{closed, compare_until_settled, mirroring, ring, task};
use super::map::Map;
use super::rules::Harness;
use super::stores::Stores;
use super::world::{mirror, secs};
use crate::clock::Now;
use crate::kv::{StoreError, StoreName, Value};
use crate::migration::model::missing::missing;
use crate::ring::Desc;

fn live(name: &str, stamp: u64) -> Value {
    Map::one(name, stamp, Some(stamp)).value()
}

fn with_tombstone(name: &str) -> Value {
    let mut map = Map::one("here", 1, Some(1));
    map.merge(&Map::one(name, 2, None));
    map.value()
}

fn verified(bench: &Harness) -> bool {
    bench.core.status(bench.now).backfill.verified
}

/// Turns mirroring on and runs the backfill between these stores.
fn backfilled(stores: &mut Stores) -> Harness {
    let mut bench = Harness::comparing(MultiConfig::default(), Now::read());
    for (key, value) in &stores[Side::A] {
        bench.input(Input::Delivered { key: key.clone(), side: Side::A, value: Some(value.clone()) });
    }
    bench.input(Input::Members(super::evidence::mirroring_peers(["a", "k", "x"])));
    bench.runtime(mirror(true));
    stores.work(&mut bench);
    bench
}

#[test]
fn backfill_does_not_wait_for_tombstones_or_empty_values_the_secondary_drops() {
    let mut stores = Stores { drops_tombstones: Some(Side::B), ..Stores::default() };
    stores.put(Side::A, "ring", &ring(&["a", "k"], Now::read()));
    stores.put(Side::A, "empty", &Map::default().value());
    stores.put(Side::A, "tombstones", &Map::one("gone", 2, None).value());
    stores.put(Side::A, "some", &with_tombstone("gone"));
    stores.put(Side::B, "some", &live("here", 1));
    let mut bench = backfilled(&mut stores);
    assert!(verified(&bench));
    assert!(closed(&bench).is_empty(), "{:?}", closed(&bench));
    let report = bench.core.status(bench.now).parity.unwrap();
    assert!(report.equal && report.secondary_has_all, "{report:?}");
    assert_eq!(stores[Side::B].keys().map(|key| &**key).collect::<Vec<_>>(), ["ring", "some"]);
    // Later comparisons do not restart the backfill either.
    compare_until_settled(&mut bench, &mut stores);
    assert!(closed(&bench).is_empty() && bench.core.outbox_len() == 0);
}

#[test]
fn backfill_copies_a_tombstone_for_an_entry_live_in_the_secondary() {
    let mut stores = Stores::default();
    stores.put(Side::A, "map", &with_tombstone("gone"));
    stores.put(Side::B, "map", &live("gone", 1));
    let bench = backfilled(&mut stores);
    assert!(verified(&bench));
    assert_eq!(Map::of(&stores[Side::B]["map"]), Map::of(&with_tombstone("gone")));

    // The same holds for a tombstone that removes an entry and is then not kept.
    let mut stores = Stores { drops_tombstones: Some(Side::B), ..Stores::default() };
    stores.put(Side::A, "map", &with_tombstone("gone"));
    stores.put(Side::B, "map", &live("gone", 1));
    assert!(verified(&backfilled(&mut stores)));
    assert_eq!(Map::of(&stores[Side::B]["map"]), Map::of(&live("here", 1)));
}

#[test]
fn write_acknowledged_but_not_stored_is_resent_with_backoff() {
    let mut bench = Harness::new();
    bench.runtime(mirror(true));
    let list = bench.tasks()[0].0;
    bench.task_done(list, Ok(TaskResult::Keys(vec!["map".into()])));
    let mut sent = 0;
    let mut took = Vec::new();
    for second in 0..300 {
        // The primary has the key. The secondary accepts every write but stores nothing.
        while let Some((id, side, asked)) = bench.out.iter().find_map(task) {
            bench.task_done(
                id,
                Ok(match asked {
                    Task::Get { .. } => TaskResult::Value((side == Side::A).then(|| live("a", 1))),
                    _ => {
                        sent += 1;
                        took.push(second);
                        TaskResult::Done
                    }
                }),
            );
            assert!(sent < 100, "retried without backoff: {took:?}");
        }
        bench.wait(secs(1));
    }
    assert!((8..=30).contains(&sent), "at these seconds: {took:?}");
    assert!(!verified(&bench) && closed(&bench).contains(&"backfill".into()));
    // It stays there.
    let mut stores = Stores::default();
    stores.put(Side::A, "map", &live("a", 1));
    bench.wait(secs(30));
    stores.work(&mut bench);
    assert!(verified(&bench));
}

#[test]
fn left_instances_dropped_by_the_old_store_do_not_block_rollback() {
    let (mut bench, mut stores) = mirroring();
    stores.drops_tombstones = Some(Side::A);
    bench.runtime(super::world::to(StoreName::MEMBERLIST));
    stores.work(&mut bench);
    assert_eq!(bench.view().primary, Side::B);
    let now = bench.now;
    let mut desc = ring(&["a", "k", "x"], now).downcast_ref::<Desc>().unwrap().clone();
    let tombstone = desc.instances["x"].tombstone(now.unix_secs() - 30);
    desc.instances.insert("x".into(), tombstone);
    let value = Value::new(desc);
    stores.put(Side::B, "ring", &value);
    bench.input(Input::Delivered { key: "ring".into(), side: Side::B, value: Some(value) });
    bench.core.backfill.start(&mut bench.core.shared, bench.now);
    bench.wait(secs(1));
    stores.work(&mut bench);
    for _ in 0..10 {
        bench.wait(secs(10));
        stores.work(&mut bench);
    }
    assert!(verified(&bench));
    assert_eq!(bench.core.rollback(bench.now), Rollback::Safe);
    assert_eq!(stores[Side::A]["ring"].downcast_ref::<Desc>().unwrap().instances.len(), 2);
}

fn seen(found: Option<&Map>, wanted: &Map) -> Option<Vec<String>> {
    let missing = missing(found.map(Map::value).as_ref(), &wanted.value(), Now::read());
    missing.map(|missing| missing.seen.into_iter().collect())
}

#[test]
fn tombstone_counts_as_a_difference_only_when_it_hides_a_live_entry() {
    let alive = Map::one("a", 1, Some(1));
    let tombstone = Map::one("a", 2, None);
    let other = Map::one("b", 1, Some(1));
    assert_eq!(seen(Some(&alive), &tombstone), Some(vec!["a".to_owned()]));
    assert_eq!(seen(Some(&other), &tombstone), Some(vec![]), "may be sent, but does not block verification");
    assert_eq!(seen(Some(&tombstone), &alive), None);
    assert_eq!(seen(None, &tombstone), None);
    assert_eq!(seen(None, &Map::default()), None);
    assert_eq!(seen(None, &alive), Some(vec!["a".to_owned()]));
    assert_eq!(seen(Some(&other), &alive), Some(vec!["a".to_owned()]));
}

#[test]
fn undecodable_key_is_reported_and_does_not_block_other_keys() {
    let mut bench = Harness::with(MultiConfig::default());
    bench.runtime(mirror(true));
    let keys = ["a.bak", "b", "c"];
    let unreadable = || StoreError::Decode { key: "a.bak".into(), reason: "no ring".into() };
    let mut tasks = bench.tasks();
    let mut asked = 0;
    let mut told = 0;
    for second in 0..120 {
        while let Some((id, side, task)) = tasks.pop() {
            let answer = match task {
                Task::List { .. } => Ok(TaskResult::Keys(keys.map(str::to_owned).to_vec())),
                Task::Get { key } if &*key == "a.bak" && side == Side::A => {
                    asked += 1;
                    Err(unreadable())
                }
                // The secondary is down at first.
                Task::Get { .. } if side == Side::B && second < 60 => {
                    Err(StoreError::Unavailable { store: StoreName::MEMBERLIST, reason: "down".into() })
                }
                Task::Get { .. } => Ok(TaskResult::Value(Some(live("n", 1)))),
                other => panic!("{other:?}"),
            };
            bench.task_done(id, answer);
            tasks.extend(bench.tasks());
            told += usize::from(
                bench.emitted(|event| matches!(event, MigrationEvent::KeyNotCopied { key, .. } if key == "a.bak")),
            );
            assert!(asked < 60, "retried without backoff");
        }
        bench.wait(secs(1));
        tasks.extend(bench.tasks());
    }
    let status = bench.core.status(bench.now);
    assert_eq!((status.backfill.running, status.backfill.done, status.backfill.keys), (true, 2, 3));
    assert_eq!(told, 1);
    let reason = bench.core.gates(bench.now).into_iter().find(|gate| gate.name == "backfill").unwrap().reason;
    assert_eq!(
        reason,
        "the backfill of memberlist is running: 2 of 3 keys copied; blocked by \"a.bak\" (the stored value of \
         key \"a.bak\" does not decode: no ring)"
    );
}

#[test]
fn key_that_times_out_does_not_block_other_keys() {
    let mut bench = Harness::with(MultiConfig::default());
    bench.runtime(mirror(true));
    let mut tasks = bench.tasks();
    for second in 0..300 {
        while let Some((id, _, task)) = tasks.pop() {
            let answer = match task {
                Task::List { .. } => Ok(TaskResult::Keys(vec!["a".into(), "b".into(), "c".into()])),
                // Reads of every key time out for the first ten seconds. Reads of `a` always do.
                Task::Get { key } if &*key == "a" || second < 10 => {
                    Err(StoreError::Timeout { store: StoreName::CONSUL, after: secs(2) })
                }
                _ => Ok(TaskResult::Value(Some(live("n", 1)))),
            };
            bench.task_done(id, answer);
            tasks.extend(bench.tasks());
        }
        bench.wait(secs(1));
        tasks.extend(bench.tasks());
    }
    assert_eq!(bench.core.status(bench.now).backfill.done, 2);
    let reason = bench.core.gates(bench.now).into_iter().find(|gate| gate.name == "backfill").unwrap().reason;
    assert!(reason.ends_with("blocked by \"a\" (consul did not answer within 2s)"), "{reason}");
}
