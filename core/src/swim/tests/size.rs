//! How the cost of the broadcast queues grows with the number and size of broadcasts.

use std::sync::Arc;

use bytes::Bytes;

use crate::swim::gossip::broadcasts::Broadcasts;
use crate::swim::{MAX_USER_QUEUE_BYTES, UserBroadcast};
use crate::test_support::growth::assert_near_linear;

fn about(names: impl Iterator<Item = usize>, version: u64) -> UserBroadcast {
    let content = names.map(|name| format!("a name of some length {name}")).collect();
    let payload = Bytes::from_static(b"payload");
    let beats = Vec::new();
    let retires = Vec::new();
    UserBroadcast {
        key: Arc::from("key"),
        content,
        version,
        local: false,
        annulus_only: false,
        payload,
        beats,
        retires,
        removes: None,
    }
}

#[test]
fn large_broadcast_queueing_is_near_linear() {
    assert_near_linear("a large broadcast replaced by the next", [2_000, 4_000, 8_000], |size| {
        let mut queue = Broadcasts::new();
        let [first, second] = [1, 2].map(|version| about(0..size, version));
        Box::new(move || {
            queue.push_user_without_compact(first);
            queue.push_user_without_compact(second);
            assert_eq!(queue.len(), 1);
        })
    });
    // No broadcast invalidates another, because each has one unique name.
    assert_near_linear("large broadcasts that overlap", [20, 40, 80], |size| {
        let mut queue = Broadcasts::new();
        let all: Vec<_> = (0..size).map(|own| about((0..200).chain([1000 + own]), own as u64)).collect();
        Box::new(move || {
            all.into_iter().for_each(|broadcast| _ = queue.push_user_without_compact(broadcast));
            assert_eq!(queue.len(), size);
        })
    });
}

#[test]
fn queueing_many_broadcasts_for_one_key_is_near_linear() {
    assert_near_linear("small broadcasts about one key", [1_000, 2_000, 4_000], |size| {
        let mut queue = Broadcasts::new();
        let small: Vec<_> = (0..size).map(|name| about(std::iter::once(name), name as u64)).collect();
        let last = about(0..size, size as u64);
        Box::new(move || {
            small.into_iter().for_each(|broadcast| _ = queue.push_user_without_compact(broadcast));
            for _ in 0..size / 10 {
                assert!(!queue.fetch(1400, [u32::MAX; 2], false).is_empty());
            }
            queue.push_user_without_compact(last);
            assert_eq!(queue.len(), 1, "the last broadcast supersedes all others");
        })
    });
}

#[test]
fn broadcast_is_dropped_once_newer_ones_cover_all_its_entries() {
    let mut queue = Broadcasts::new();
    queue.push_user_without_compact(about([1, 2].into_iter(), 1));
    queue.push_user_without_compact(about([1].into_iter(), 2));
    assert_eq!(queue.len(), 2, "no other broadcast covers the second entry");
    queue.push_user_without_compact(about([2].into_iter(), 3));
    assert_eq!(queue.len(), 2, "both entries are now covered");
    queue.push_user_without_compact(about([2].into_iter(), 1));
    assert_eq!(queue.len(), 3, "an older broadcast replaces nothing");
    queue.push_user_without_compact(about([1, 2].into_iter(), 4));
    assert_eq!(queue.len(), 2, "replaces all but the one that was already superseded");
}

#[test]
fn queue_memory_is_bounded_and_the_largest_broadcast_is_dropped_first() {
    let mut queue = Broadcasts::new();
    let large = Bytes::from(vec![b'x'; MAX_USER_QUEUE_BYTES / 4 + 1]);
    let mut dropped = 0;
    for number in 0..10_usize {
        let key: Arc<str> = format!("large {number}").into();
        dropped += queue.push_user_without_compact(UserBroadcast { key, payload: large.clone(), ..about(0..1, 1) });
        dropped += queue.push_user_without_compact(about(number..number + 1, 1));
    }
    assert_eq!((dropped, queue.len()), (7, 13), "three of the large ones fit, and all of the small ones");
}
