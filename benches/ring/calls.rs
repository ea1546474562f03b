//! The calls that applications write, timed on one thread and on two.

use std::hint::black_box;
use std::sync::Barrier;
use std::thread;
use std::time::Instant;

use annulus::{Operation, key_hash};
use annulus_testkit::measure::large_ring::scramble;
use annulus_testkit::measure::timing::median;
use serde_json::{Value, json};

use crate::subject::Subject;
use crate::workload::{NAMES, SHARD, TENANTS, fresh_keys};

/// Calls per thread and run, enough to make thread startup negligible. Unoptimised builds only check that they work.
const CALLS_PER_RUN: u32 = if cfg!(debug_assertions) { 2000 } else { 200_000 };

/// Runs per round. A round's figure is their median.
const RUNS: usize = 7;

/// A function that makes a call the given number of times.
pub(crate) type Call = fn(&Subject, u32);

/// The calls, by the name of their figure.
pub(crate) const CALLS: &[(&str, Call)] = &[
    ("get", |subject, count| repeat(count, |key| subject.ring.get(scramble(key), Operation::Write))),
    ("owner", |subject, count| repeat(count, |key| subject.ring.owner(scramble(key), Operation::Write))),
    ("view", |subject, count| {
        let mut view = subject.ring.view();
        repeat(count, |key| drop(black_box(view.get(scramble(key), Operation::Write))));
    }),
    ("shard_known", |subject, count| {
        repeat(count, |number| subject.ring.shuffle_shard(&subject.tenants[(number % TENANTS) as usize], SHARD));
    }),
    ("shard_get", |subject, count| {
        let shard = subject.ring.shuffle_shard(&subject.tenants[0], SHARD);
        repeat(count, |key| shard.get(scramble(key), Operation::Write));
    }),
    ("tenant_get", |subject, count| {
        repeat(count, |number| {
            let shard = subject.ring.shuffle_shard(&subject.tenants[(number % TENANTS) as usize], SHARD);
            shard.get(scramble(number), Operation::Write)
        });
    }),
    ("partition_get", |subject, count| repeat(count, |key| subject.partitions.partition_for_key(scramble(key)))),
    ("partition_shard_known", |subject, count| {
        repeat(count, |number| subject.partitions.shuffle_shard(&subject.tenants[(number % TENANTS) as usize], SHARD));
    }),
    ("hashed_owner", |subject, count| {
        repeat(count, |number| {
            let owner = subject.ring.owner(key_hash(name(subject, number)), Operation::Write);
            black_box(owner.as_deref());
        });
    }),
    ("hashed_view", |subject, count| {
        let mut view = subject.ring.view();
        repeat(count, |number| {
            black_box(view.owner(key_hash(name(subject, number)), Operation::Write));
        });
    }),
    ("hashring", |subject, count| repeat(count, |number| subject.hashring.get(&name(subject, number)))),
    ("ketama", |subject, count| repeat(count, |number| subject.ketama.node(name(subject, number).as_bytes()))),
];

fn name(subject: &Subject, number: u32) -> &str {
    &subject.names[(number % NAMES) as usize]
}

/// Makes `count` calls with consecutive numbers, and drops each result before the next call.
#[inline(always)]
fn repeat<R>(count: u32, mut call: impl FnMut(u32) -> R) {
    let first = fresh_keys();
    for number in first..first + count {
        black_box(&call(number));
    }
}

/// Adds three figures for each call: `NAME` and `NAME_two_threads` in nanoseconds per call and thread, and
/// `NAME_scaling`. Runs alternate between one thread and two, so that both see the same load on the machine.
pub(crate) fn measure(subject: &Subject, figures: &mut Value) {
    for (name, call) in CALLS {
        let runs: Vec<[f64; 2]> = (0..RUNS).map(|_| [1, 2].map(|threads| run(subject, *call, threads))).collect();
        let [one, two] = [0, 1].map(|column| median(runs.iter().map(|run| run[column])));
        figures[*name] = json!(one);
        figures[format!("{name}_two_threads")] = json!(two);
        figures[format!("{name}_scaling")] = json!(2.0 * one / two);
    }
}

/// Returns the nanoseconds per call and thread. The time runs from the first thread's start to the last one's end, so
/// threads that take turns on one core do not look parallel.
fn run(subject: &Subject, call: Call, threads: usize) -> f64 {
    let ready = Barrier::new(threads);
    let timed = || {
        // A new thread starts on a core whose cache does not hold the ring, so every thread makes an untimed run first.
        call(subject, CALLS_PER_RUN);
        ready.wait();
        let start = Instant::now();
        call(subject, CALLS_PER_RUN);
        (start, Instant::now())
    };
    let (start, end) = thread::scope(|scope| {
        let others: Vec<_> = (1..threads).map(|_| scope.spawn(timed)).collect();
        let own = timed();
        let spans = others.into_iter().map(|other| other.join().expect("a lookup should not panic"));
        spans.fold(own, |all, one| (all.0.min(one.0), all.1.max(one.1)))
    });
    (end - start).as_nanos() as f64 / f64::from(CALLS_PER_RUN)
}
