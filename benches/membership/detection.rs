//! Times how long all members take to detect `kill -9` of one member's process.
//!
//! Each pair of a size and a side has its own cluster, and all clusters run at once. The victim restarts under its name
//! after each kill. Otherwise dead members would pile up, and lengthen memberlist's suspicions.

use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::{Result, ensure};

use crate::runs::{Runner, Side};
use crate::victims::{Observers, deaths};
use crate::{Options, SETTLE};

/// How long a victim runs after all members know it. A random part of a probe interval is added.
const LIFETIME: Duration = Duration::from_secs(5);

/// Polling interval for member lists. It does not affect the times, which come from the members' events.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) fn main(runner: &Runner, options: &Options) -> Result<()> {
    let mut table = Table::new("detection", ["Nodes", "Annulus, s", "memberlist, s", "memberlist / Annulus"]);
    thread::scope(|scope| {
        let start = |side, nodes| scope.spawn(move || run(runner, side, nodes, options));
        let start_sides = |&nodes: &usize| runner.sides().map(|side| start(side, nodes)).collect();
        let runs: Vec<Vec<_>> = options.nodes.iter().map(start_sides).collect();
        for (nodes, sides) in options.nodes.iter().zip(runs) {
            let mut times =
                sides.into_iter().map(|run| run.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            let annulus = times.next().transpose()?.unwrap_or_default();
            let memberlist = times.next().transpose()?.unwrap_or_default();
            table.row(nodes, [annulus.plain(), memberlist.plain(), memberlist.ratio_to(&annulus)]);
        }
        anyhow::Ok(())
    })?;
    table.headline_cell("detection-annulus", "10", "Annulus, s");
    table.headline_cell("detection-memberlist", "10", "memberlist, s");
    if options.no_go {
        table.incomplete("memberlist did not run");
    }
    table.print(&format!("Median (range) of {} kills, until the last member has reported the death", options.kills));
    Ok(())
}

/// Returns the detection times in one cluster, in seconds.
fn run(runner: &Runner, side: Side, nodes: usize, options: &Options) -> Result<Samples> {
    ensure!(nodes >= 2, "a cluster needs a victim and an observer");
    let number = nodes - 1;
    let mut observers = Observers::start(runner, side, nodes - 1, &options.cluster)?;
    let await_all = |observers: &mut Observers<'_>, is_live: bool| {
        let deadline = Instant::now() + options.cluster.limit;
        while observers.know(number)?.contains(&!is_live) {
            let event = if is_live { "join" } else { "death" };
            ensure!(Instant::now() < deadline, "{side:?}, {nodes} nodes: a member missed the victim's {event}");
            sleep(POLL_INTERVAL);
        }
        anyhow::Ok(())
    };
    sleep(SETTLE);

    let mut kills = Vec::new();
    for _ in 0..options.kills {
        let victim = observers.add_member(number)?;
        await_all(&mut observers, true)?;
        sleep(LIFETIME + Duration::from_secs(1).mul_f64(rand::random()));
        kills.push(observers.kill(number, victim)?);
        await_all(&mut observers, false)?;
        // A member updates its list before it reports the death.
        sleep(POLL_INTERVAL);
    }
    let deaths = deaths(&mut observers.process)?;
    Ok(kills.iter().map(|kill| kill.detection_time(&deaths)).collect())
}
