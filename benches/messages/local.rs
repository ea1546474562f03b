//! Calls within one process.

use std::time::Instant;

use actix::Actor as _;
use annulus::key_hash;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::Result;
use futures_util::future::try_join_all;

use crate::ROUNDS;
use crate::actor::{Compute, Echo, Worker, owner};

pub(crate) async fn compare() -> Result<()> {
    let plain = Worker.start();
    let (_node, sharded) = owner(None, None).await?;
    let [(_first, one), (_second, two)] = [owner(Some(1), None).await?, owner(Some(2), None).await?];
    let echo = || Echo("x".repeat(64));
    let keys = || (0..256).map(|key| key_hash(format!("key-{key}")));
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        rounds.push([
            nanos(200_000, || sharded.ask(7, echo())).await?,
            nanos(200_000, || plain.send(echo())).await?,
            nanos(10, || try_join_all(keys().map(|key| one.ask(key, Compute)))).await?,
            nanos(10, || try_join_all(keys().map(|key| two.ask(key, Compute)))).await?,
        ]);
    }
    let mut table = Table::new("messages-local", ["Work", "Time", "Compared with", "Time", "Ratio"]);
    let rows = [("`ask` on the actor's thread", "actix `send`"), ("256 CPU-bound calls, `threads(1)`", "`threads(2)`")];
    for (row, (work, other)) in rows.into_iter().enumerate() {
        let [first, second] = [0, 1].map(|side| rounds.iter().map(|round| round[2 * row + side]).collect::<Samples>());
        table.row(work, [first.time(), other.to_owned(), second.time(), first.ratio_to(&second)]);
    }
    table.print(&format!("Median (range) of {ROUNDS} rounds"));
    Ok(())
}

/// Returns the mean time of `count` consecutive calls.
async fn nanos<T, E, F: Future<Output = Result<T, E>>>(count: u32, call: impl Fn() -> F) -> Result<f64, E> {
    let began = Instant::now();
    for _ in 0..count {
        call().await?;
    }
    Ok(began.elapsed().as_nanos() as f64 / f64::from(count))
}
