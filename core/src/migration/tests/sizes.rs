//! Values that are too large for the secondary store are detected before mirroring starts, reported once, and not
//! retried forever. Also covers prefixes that are added later, and the sequence of events.

use std::sync::Arc;
use std::time::Duration;

use super::super::*;
use super::map::Map;
use super::rules::Harness;
use super::world::{mirror, secs};
use crate::kv::{StoreError, StoreName, Value, ValueSize};

/// Returns a configuration in which side B has a 1000-byte limit and each map entry counts as 100 bytes.
fn sized() -> MultiConfig {
    let sizer = Sizer::new([false, true], |side, _, value| {
        assert_eq!(side, Side::B);
        Some(ValueSize { size: 100 * Map::of(value).0.len(), limit: 1000 })
    });
    MultiConfig { primary: StoreName::ETCD, secondary: StoreName::CONSUL, sizer, ..MultiConfig::default() }
}

fn entries(count: u64) -> Value {
    let mut map = Map::default();
    for n in 0..count {
        map.merge(&Map::one(&format!("entry-{n}"), 1, Some(n)));
    }
    map.value()
}

/// Completes every task as two stores with these values would. Returns the keys merged into the secondary.
fn serve(bench: &mut Harness, primary: &[(&str, u64)], secondary: &[(&str, u64)]) -> Vec<Arc<str>> {
    let mut joined: Vec<Arc<str>> = Vec::new();
    let mut secondary = secondary.to_vec();
    let mut tasks = bench.tasks();
    let mut said = std::mem::take(&mut bench.out);
    while let Some((id, side, task)) = tasks.pop() {
        let held = if side == Side::A { primary } else { &secondary };
        let result = match task {
            Task::List { prefix } => {
                let keys = held.iter().filter(|(key, _)| key.starts_with(&prefix));
                TaskResult::Keys(keys.map(|(key, _)| (*key).to_owned()).collect())
            }
            Task::Get { key } => {
                TaskResult::Value(held.iter().find(|(held, _)| *held == &*key).map(|(_, count)| entries(*count)))
            }
            Task::Merge { key, .. } => {
                // After the merge, the secondary holds the same value as the primary.
                secondary.retain(|(held, _)| *held != &*key);
                secondary.extend(primary.iter().filter(|(held, _)| *held == &*key));
                joined.push(key);
                TaskResult::Done
            }
            Task::Exists { key } => TaskResult::Exists(held.iter().any(|(held, _)| *held == &*key)),
            Task::Delete { .. } | Task::Restore { .. } => TaskResult::Done,
            other => panic!("rings need no {other:?}"),
        };
        bench.task_done(id, Ok(result));
        tasks.extend(bench.tasks());
        said.append(&mut bench.out);
    }
    bench.out = said;
    joined
}

fn gate(bench: &Harness, name: &str) -> Gate {
    bench.core.gates(bench.now).into_iter().find(|gate| gate.name == name).unwrap()
}

fn too_large(bench: &Harness) -> usize {
    let large = |output: &&Output| matches!(output, Output::Event(MigrationEvent::ValueTooLarge { .. }));
    bench.out.iter().filter(large).count()
}

#[test]
fn oversized_value_closes_the_size_gate_before_mirroring_starts() {
    let mut bench = Harness::with(sized());
    assert!(!gate(&bench, "size").open && gate(&bench, "size").reason.contains("not known yet"));
    serve(&mut bench, &[("ring", 12), ("near", 9), ("small", 1)], &[]);
    let size = gate(&bench, "size");
    assert!(!size.open && size.reason.contains("\"ring\" has 1200 bytes (limit 1000)"), "{size:?}");
    assert!(size.warning.as_ref().unwrap().contains("\"near\" has 900 bytes (limit 1000)"), "{size:?}");
    assert_eq!(too_large(&bench), 1);
    let large = bench.core.status(bench.now).large_values;
    assert_eq!(large.iter().map(|value| value.key.as_str()).collect::<Vec<_>>(), ["ring", "near"], "largest first");

    // The size is rechecked automatically, but not reported again.
    bench.wait(secs(301));
    serve(&mut bench, &[("ring", 12)], &[]);
    assert_eq!(too_large(&bench), 0);
    bench.wait(secs(301));
    serve(&mut bench, &[("ring", 3)], &[]);
    assert!(bench.emitted(|event| matches!(event, MigrationEvent::ValueFits { key, .. } if key == "ring")));
    let size = gate(&bench, "size");
    assert!(size.open && size.warning.is_none(), "{size:?}");
}

#[test]
fn no_size_limit_means_no_size_reads_and_no_size_gate() {
    let bench = Harness::with(MultiConfig::default());
    assert!(bench.tasks().is_empty() && bench.core.gates(bench.now).iter().all(|gate| gate.name != "size"));
}

#[test]
fn backfill_skips_and_reports_an_oversized_value_and_verifies_once_it_fits() {
    let mut bench = Harness::with(sized());
    serve(&mut bench, &[("ring", 12), ("small", 1)], &[]);
    bench.runtime(mirror(true));
    let copied = serve(&mut bench, &[("ring", 12), ("small", 1)], &[("small", 1)]);
    assert!(copied.is_empty(), "{copied:?}");
    let status = bench.core.status(bench.now);
    assert_eq!((status.backfill.verified, status.backfill.done, status.backfill.too_large), (false, 1, 1));
    assert!(gate(&bench, "backfill").reason.contains("1 key is too large for consul"));
    assert!(bench.emitted(
        |event| matches!(event, MigrationEvent::BackfillIncomplete { too_large, .. } if too_large.contains("ring"))
    ));

    // The limit applies to the merged value: each half fits, but both together do not.
    bench.wait(secs(301));
    let half = |bench: &mut Harness| serve(bench, &[("ring", 3), ("small", 1)], &[("ring", 3), ("small", 1)]);
    half(&mut bench);
    assert!(bench.core.status(bench.now).backfill.verified, "{:?}", bench.core.status(bench.now));
}

#[test]
fn backfill_verifies_when_an_oversized_key_is_deleted_mid_run() {
    let mut bench = Harness::with(sized());
    let held = [("ring", 12), ("small", 1)];
    serve(&mut bench, &held, &[]);
    bench.runtime(mirror(true));
    // The secondary responds for one key, which turns out to be too large, but not for the other.
    let mut tasks = std::collections::VecDeque::from(bench.tasks());
    while let Some((id, side, task)) = tasks.pop_front() {
        let answer = match task {
            Task::List { .. } => Ok(TaskResult::Keys(held.map(|(key, _)| key.to_owned()).to_vec())),
            Task::Get { key } if side == Side::A => {
                let count = held.iter().find(|(held, _)| *held == &*key).map(|(_, count)| entries(*count));
                Ok(TaskResult::Value(count))
            }
            Task::Get { key } if &*key == "ring" => Ok(TaskResult::Value(None)),
            _ => Err(StoreError::Unavailable { store: StoreName::CONSUL, reason: "down".into() }),
        };
        bench.task_done(id, answer);
        tasks.extend(bench.tasks());
    }
    assert!(bench.core.status(bench.now).backfill.running);
    assert_eq!(bench.core.status(bench.now).backfill.too_large, 1);
    // The key is deleted, and the deletion is noticed before the run ends.
    for _ in 0..5 {
        bench.wait(secs(31));
        serve(&mut bench, &held[1..], &held[1..]);
    }
    assert!(bench.core.status(bench.now).backfill.verified, "{:?}", bench.core.status(bench.now));
}

#[test]
fn write_rejected_as_too_large_stays_queued_and_is_reported_once() {
    let mut bench = Harness::with(sized());
    serve(&mut bench, &[], &[]);
    bench.runtime(mirror(true));
    serve(&mut bench, &[], &[]);
    bench.op(OpKind::Cas);
    bench.done(Side::A, Ok(OpEffect::Written(entries(7))));
    let refuse = |bench: &mut Harness| {
        let (id, ..) = bench.tasks().into_iter().find(|(.., task)| matches!(task, Task::Merge { .. })).unwrap();
        // The server is configured with a lower limit than the default.
        let error = StoreError::TooLarge { store: StoreName::CONSUL, key: "ring".into(), size: 700, limit: 600 };
        bench.task_done(id, Err(error));
    };
    refuse(&mut bench);
    assert_eq!(too_large(&bench), 1);
    assert!(gate(&bench, "size").reason.contains("has 700 bytes (limit 600)"), "{:?}", gate(&bench, "size"));
    let mut joins = 0;
    for _ in 0..29 {
        bench.wait(secs(10));
        joins += bench.tasks().iter().filter(|(.., task)| matches!(task, Task::Merge { .. })).count();
    }
    assert_eq!(joins, 0, "no repeated retries");
    assert_eq!(bench.core.outbox_len(), 1, "the write stays queued");
    // The core has learned the limit, so it flags another value of that size as too large without trying to write it.
    bench.wait(secs(20));
    let list = bench.tasks().into_iter().find(|(.., task)| matches!(task, Task::List { .. })).unwrap().0;
    refuse(&mut bench);
    bench.task_done(list, Ok(TaskResult::Keys(vec!["other".to_owned()])));
    serve(&mut bench, &[("other", 7)], &[("other", 7)]);
    assert!(bench.core.status(bench.now).large_values.iter().any(|value| value.key == "other" && value.limit == 600));
}

#[test]
fn learned_size_limit_resets_after_a_larger_write_or_a_mirror_restart() {
    let mut bench = Harness::with(sized());
    serve(&mut bench, &[], &[]);
    bench.runtime(mirror(true));
    serve(&mut bench, &[], &[]);
    let refused = |bench: &mut Harness| {
        bench.op(OpKind::Cas);
        bench.done(Side::A, Ok(OpEffect::Written(entries(7))));
        let (id, ..) = bench.tasks().into_iter().find(|(.., task)| matches!(task, Task::Merge { .. })).unwrap();
        let error = StoreError::TooLarge { store: StoreName::CONSUL, key: "ring".into(), size: 700, limit: 600 };
        bench.task_done(id, Err(error));
    };
    let other_is_large = |bench: &mut Harness| {
        bench.wait(secs(301));
        serve(bench, &[("ring", 7), ("other", 7)], &[("ring", 7), ("other", 7)]);
        bench.core.status(bench.now).large_values.iter().any(|value| value.key == "other")
    };
    refused(&mut bench);
    // The queued write is retried after five minutes and succeeds, because the operator has raised the limit.
    assert!(!other_is_large(&mut bench) && gate(&bench, "size").open, "{:?}", gate(&bench, "size"));
    assert_eq!(bench.core.outbox_len(), 0);

    // Alternatively, the operator turns the mirror off and on, which leaves no queued writes.
    refused(&mut bench);
    bench.runtime(mirror(false));
    bench.runtime(mirror(true));
    serve(&mut bench, &[("other", 7)], &[]);
    assert!(bench.core.status(bench.now).large_values.iter().all(|value| value.key != "other"));
}

#[test]
fn prefix_added_later_is_backfilled_and_compared() {
    let config = MultiConfig { prefixes: vec!["collectors/".into()], parity_period: Duration::from_secs(5), ..sized() };
    let mut bench = Harness::with(config);
    let held = [("collectors/ring", 1), ("late/flags", 1)];
    serve(&mut bench, &held, &held[..1]);
    bench.runtime(mirror(true));
    assert!(serve(&mut bench, &held, &held[..1]).is_empty(), "the key matches no configured prefix");
    assert!(bench.core.status(bench.now).backfill.verified);

    bench.input(Input::Prefixes(vec!["collectors/".into(), "late/".into()]));
    assert!(!bench.core.status(bench.now).backfill.verified, "the new prefix is not copied yet");
    let copied = serve(&mut bench, &held, &held[..1]);
    assert_eq!(copied.iter().map(|key| &**key).collect::<Vec<_>>(), ["late/flags"]);
    assert_eq!(bench.core.status(bench.now).backfill.keys, 2);
    let id = 1;
    bench.input(Input::ParityRequested { id });
    let compared = (0..10).find_map(|_| {
        serve(&mut bench, &held, &held[..1]);
        let compared = bench.out.iter().find_map(|output| match output {
            Output::Parity { result, .. } => Some(result.clone().unwrap()),
            _ => None,
        });
        // Differences are rechecked for a few seconds.
        bench.wait(Duration::from_secs(2));
        compared
    });
    assert_eq!(compared.unwrap().only_primary.count, 1, "the new prefix is compared too");
    // Setting the same prefixes again changes nothing.
    bench.input(Input::Prefixes(vec!["late/".into(), "collectors/".into()]));
    assert!(!bench.emitted(|event| matches!(event, MigrationEvent::BackfillStarted)));
}

#[test]
fn phase_and_gate_events_are_emitted_only_on_change() {
    let mut bench = Harness::new();
    bench.runtime(mirror(true));
    let phase = |from, to| move |event: &MigrationEvent| *event == MigrationEvent::Phase { from, to };
    assert!(bench.emitted(phase(Phase::Wired, Phase::Dual)));
    // Both stores are empty.
    let changes = |bench: &mut Harness| {
        let mut changes = Vec::new();
        let mut tasks = bench.tasks();
        loop {
            changes.extend(bench.out.iter().filter_map(|output| match output {
                Output::Event(MigrationEvent::GateOpened { gate, reason }) => {
                    Some((gate.clone(), true, reason.clone()))
                }
                Output::Event(MigrationEvent::GateClosed { gate, reason }) => {
                    Some((gate.clone(), false, reason.clone()))
                }
                _ => None,
            }));
            let Some((id, _, _)) = tasks.pop() else { return changes };
            bench.task_done(id, Ok(TaskResult::Keys(Vec::new())));
            tasks.extend(bench.tasks());
        }
    };
    let mut closed = changes(&mut bench);
    for _ in 0..20 {
        bench.wait(secs(2));
        closed.extend(changes(&mut bench));
    }
    let closed: Vec<_> = closed.into_iter().map(|(gate, open, _)| (gate, open)).collect();
    assert_eq!(closed, ["members", "mirroring"].map(|gate| (gate.to_owned(), false)), "once");
    bench.input(Input::Members(super::evidence::mirroring_peers(["a", "k", "x"])));
    let mut opened = changes(&mut bench);
    for _ in 0..5 {
        bench.wait(secs(2));
        opened.extend(changes(&mut bench));
    }
    // The new members also cause a new comparison.
    opened.retain(|(gate, ..)| gate != "parity");
    let opened: Vec<_> = opened.into_iter().map(|(gate, _, reason)| (gate, reason)).collect();
    assert_eq!(opened.len(), 2);
    assert_eq!(opened[0], ("members".to_owned(), "every live instance is a gossip member (3 members)".to_owned()));
}

#[test]
fn outbox_high_water_mark_is_reported_each_time_it_doubles() {
    let mut bench = Harness::dual();
    let mut told = Vec::new();
    for n in 0..70_u64 {
        let id = OpId(n);
        let key: Arc<str> = format!("key-{n}").into();
        bench.input(Input::Op { id, key, kind: OpKind::Cas });
        bench.input(Input::OpDone { id, side: Side::A, result: Ok(OpEffect::Written(entries(1))) });
        told.extend(bench.out.iter().filter_map(|output| match output {
            Output::Event(MigrationEvent::OutboxHighWater { keys, .. }) => Some(*keys),
            _ => None,
        }));
    }
    assert_eq!(told, [16, 32, 64]);
    assert_eq!(bench.core.status(bench.now).outbox_high_water, 70);
}
