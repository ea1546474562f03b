//! A room that gets more asks than it can handle.

use std::time::Duration;

use annulus::sharding::MessageErrorKind;
use futures_util::future::{join_all, try_join_all};

use super::SECOND;
use super::fleet::{Fleet, GATEWAY};
use super::room::{Atomic, Do, World};

const OWNER: usize = 1;
const SERVICE_TIME: Duration = Duration::from_millis(250);
const CAPACITY_PER_MINUTE: usize = 240;

#[test]
fn a_slightly_overloaded_shard_keeps_answering() {
    overload(GATEWAY, 5);
}

#[test]
fn shedding_ends_while_the_shard_is_idle() {
    let fleet = Fleet::start(0, World::default());
    let table = fleet.table(OWNER);
    let shard = fleet.shards_on(OWNER)[0];
    let key = (0..).find(|key| table.shard_of(*key) == shard).unwrap();
    let refused_in_burst = |time: Duration| {
        let asks = (0..8).map(|_| table.ask_within(key, Atomic(Do::List.after(time)), SECOND));
        let errors = fleet.cluster.run(join_all(asks)).into_iter().filter_map(Result::err);
        errors.filter(|error| error.kind() == MessageErrorKind::Full).count()
    };
    assert!((0..4).map(|_| refused_in_burst(SERVICE_TIME)).sum::<usize>() > 0);
    fleet.cluster.advance(15 * SECOND);
    assert_eq!(refused_in_burst(Duration::ZERO), 0);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn an_overloaded_shard_answers_at_its_capacity_and_refuses_the_other_asks() {
        for sender in [GATEWAY, OWNER] {
            for per_second in [5, 8, 40] {
                overload(sender, per_second);
            }
        }
    }
}

fn overload(sender: usize, per_second: u32) {
    let fleet = Fleet::start(0, World::default());
    fleet.cluster.delay(&[GATEWAY], &[OWNER], SECOND / 20);
    let shard = fleet.shards_on(OWNER)[0];
    let table = fleet.table(sender);
    let per_minute = 60 * u64::from(per_second);
    let ask = |post| {
        let table = table.clone();
        let message = Atomic(Do::Post(post).after(SERVICE_TIME));
        fleet.cluster.advance(SECOND / per_second);
        fleet.cluster.spawn(sender, async move { table.ask_shard(shard, message).await })
    };
    let calls: Vec<_> = (0..2 * per_minute).map(ask).collect();
    fleet.cluster.advance(SECOND / 100);
    fleet.cluster.run(table.tell_shard(shard, Do::Post(u64::MAX))).unwrap();
    let results = fleet.cluster.run(try_join_all(calls)).unwrap();
    fleet.cluster.advance(SECOND);

    // The shard is idle now, so it admits an ask with less time than the others took.
    let key = (0..).find(|key| table.shard_of(*key) == shard).unwrap();
    let applied = fleet.cluster.run(table.ask_within(key, Do::List, SECOND / 5)).unwrap().unwrap();
    assert!(applied.is_sorted() && applied.contains(&u64::MAX));

    let second_minute = &results[per_minute as usize..];
    let answered = second_minute.iter().flatten().count();
    println!("node-{sender} sent {per_minute} asks in the second minute, and {answered} succeeded");
    assert!(answered >= CAPACITY_PER_MINUTE * 9 / 10);
    for (post, result) in (per_minute..).zip(second_minute) {
        assert_eq!(applied.contains(&post), result.is_ok());
        assert!(result.as_ref().err().is_none_or(|error| error.kind() == MessageErrorKind::Full), "{result:?}");
    }
}
