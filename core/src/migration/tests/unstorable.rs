//! Tests writes to keys that one of the stores cannot hold, and writes that the primary definitely rejected. Neither
//! kind of write may be queued or reach any store.

use std::sync::Arc;

use super::super::*;
use super::map::Map;
use super::rules::Harness;
use super::world::{mirror, secs};
use crate::kv::{StoreError, StoreName};

const BAD: &str = "values/a//b";
const GOOD: &str = "values/a";

/// Returns a configuration in which side B is Consul, which cannot hold keys that contain `//`.
fn config() -> MultiConfig {
    let keys =
        KeyCheck::new(|side, key| (side == Side::B && key.contains("//")).then(|| "it has an empty part".to_owned()));
    MultiConfig { primary: StoreName::MEMBERLIST, secondary: StoreName::CONSUL, keys, ..MultiConfig::default() }
}

fn value() -> crate::kv::Value {
    Map::one("a", 1, Some(1)).value()
}

fn op(bench: &mut Harness, key: &str, kind: OpKind) {
    bench.input(Input::Op { id: OpId(7), key: key.into(), kind });
}

fn answer(bench: &Harness) -> Option<Result<(), StoreError>> {
    bench.out.iter().find_map(|output| match output {
        Output::Reply { verdict: OpOutcome::Done, .. } => Some(Ok(())),
        Output::Reply { verdict: OpOutcome::Failed(error), .. } => Some(Err(error.clone())),
        _ => None,
    })
}

fn gate(bench: &Harness, name: &str) -> Option<Gate> {
    bench.core.gates(bench.now).into_iter().find(|gate| gate.name == name)
}

fn waiting(bench: &Harness) -> usize {
    bench.core.status(bench.now).outbox_len
}

/// Completes all tasks as if side A held both the `BAD` and the `GOOD` key. Returns the keys that the core wrote.
fn serve(bench: &mut Harness) -> Vec<Arc<str>> {
    let mut joined = Vec::new();
    let mut tasks = bench.tasks();
    while let Some((id, side, task)) = tasks.pop() {
        let result = match task {
            Task::List { .. } => TaskResult::Keys(vec![BAD.to_owned(), GOOD.to_owned()]),
            Task::Get { key } if side == Side::A || joined.contains(&key) => TaskResult::Value(Some(value())),
            Task::Get { .. } => TaskResult::Value(None),
            Task::Exists { .. } => TaskResult::Exists(side == Side::A),
            Task::Delete { .. } => TaskResult::Done,
            Task::Merge { key, .. } | Task::Restore { key, .. } => {
                joined.push(key);
                TaskResult::Done
            }
            other => panic!("rings need no {other:?}"),
        };
        bench.task_done(id, Ok(result));
        tasks.extend(bench.tasks());
    }
    joined
}

#[test]
fn a_key_that_one_store_cannot_hold_is_refused_before_anything_is_written() {
    for configuration in
        [config(), MultiConfig { primary: StoreName::CONSUL, secondary: StoreName::MEMBERLIST, ..config() }]
    {
        let mut bench = Harness::with(configuration);
        for kind in [OpKind::Cas, OpKind::Join(value())] {
            op(&mut bench, BAD, kind);
            let refused = answer(&bench).unwrap().unwrap_err();
            assert!(
                matches!(&refused, StoreError::Refused { reason, .. } if reason.contains("empty part")),
                "{refused}"
            );
            assert!(!bench.out.iter().any(|output| matches!(output, Output::RunOp { .. })));
        }
        op(&mut bench, GOOD, OpKind::Cas);
        assert!(answer(&bench).is_none());
    }
}

#[test]
fn existing_unstorable_key_is_not_queued_and_blocks_the_flip_until_deleted() {
    let mut bench = Harness::with(config());
    bench.input(Input::Delivered { key: BAD.into(), side: Side::A, value: Some(value()) });
    bench.runtime(mirror(true));
    assert_eq!(serve(&mut bench), [Arc::<str>::from(GOOD)]);
    assert_eq!(waiting(&bench), 0);
    let keys = gate(&bench, "keys").unwrap();
    assert!(!keys.open && keys.reason.contains(BAD) && keys.reason.contains("empty part"), "{keys:?}");
    bench.wait(secs(10));
    for name in ["outbox", "lag"] {
        assert!(gate(&bench, name).unwrap().open, "{name}");
    }

    // A flip would hide the key from callers that have read it, so the flip reports a blocker until the key is gone.
    bench.commit_flip(StoreName::CONSUL);
    assert!(bench.emitted(|event| matches!(event, MigrationEvent::FlipHeld { reason, .. } if reason.contains(BAD))));
    op(&mut bench, BAD, OpKind::Delete);
    bench.input(Input::OpDone { id: OpId(7), side: Side::A, result: Ok(OpEffect::Deleted) });
    assert!(matches!(answer(&bench), Some(Ok(()))));
    assert_eq!((waiting(&bench), gate(&bench, "keys")), (0, None));
    serve(&mut bench);
    assert_eq!(bench.view().primary, Side::B);
}

#[test]
fn write_definitely_rejected_by_the_primary_is_not_mirrored_except_for_rings() {
    let refused = |key: &str| StoreError::Refused {
        store: StoreName::CONSUL,
        operation: "write",
        key: key.to_owned(),
        reason: "403".to_owned(),
    };
    let too_large =
        |key: &str| StoreError::TooLarge { store: StoreName::CONSUL, key: key.to_owned(), size: 2, limit: 1 };
    for (key, error, appears) in [
        (GOOD, refused(GOOD), false),
        (GOOD, too_large(GOOD), false),
        ("ring", refused("ring"), true),
        (GOOD, StoreError::Unavailable { store: StoreName::CONSUL, reason: "down".to_owned() }, true),
    ] {
        let rings = [("ring".to_owned(), crate::ring::RingOptions::default())].into();
        let mut bench = Harness::with(MultiConfig { rings, ..MultiConfig::default() });
        bench.runtime(mirror(true));
        op(&mut bench, key, OpKind::Cas);
        bench.input(Input::Intent { id: OpId(7), delta: value() });
        bench.input(Input::OpDone { id: OpId(7), side: Side::A, result: Err(error.clone()) });
        assert!(matches!(answer(&bench), Some(Err(_))), "{error}");
        assert_eq!(waiting(&bench), usize::from(appears), "{key}: {error}");
        assert_eq!(
            bench.tasks().iter().any(|(_, _, task)| matches!(task, Task::Merge { .. })),
            appears,
            "{key}: {error}"
        );
    }
}
