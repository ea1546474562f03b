//! Counts false deaths and times real ones while some members stall, like the Lifeguard paper's interval experiment.
//!
//! Each pair of a detector and a stall pattern has its own cluster, and all clusters run at once. A cluster has three
//! kinds of member:
//!
//! * Healthy members share one process, which is never disturbed. Every death of one of them is false.
//! * Stalled members have a process each, which is repeatedly suspended with SIGSTOP.
//! * Victims have a process each. At intervals, the oldest is killed and a new one joins.

use std::collections::VecDeque;
use std::ops::Range;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use annulus::internal::parse_duration;
use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::measure::fleet::FleetProcess;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::cluster::name;
use crate::runs::{Runner, Side};
use crate::victims::{Death, Kill, Observers, deaths};
use crate::{ClusterOptions, Options, SETTLE};

/// The numbers of the members of each kind. Later victims continue the sequence.
const HEALTHY: Range<usize> = 0..24;
const STALLED: Range<usize> = 24..32;
const VICTIMS: Range<usize> = 32..36;

/// Time between kills. A victim lives for four such intervals.
const KILL_INTERVAL: Duration = Duration::from_secs(8);

/// A member normally starts and joins in milliseconds. A longer time than this shows that other load stalls members.
const OVERLOAD: Duration = Duration::from_secs(1);

/// The title, implementation and profile of each detector. The last one is the control.
const DETECTORS: [(&str, Side, &str); 3] = [
    ("Annulus", Side::Annulus, "lan"),
    ("memberlist", Side::Memberlist, "lan"),
    ("control", Side::Memberlist, "no-lifeguard"),
];

#[derive(Debug, Args)]
pub(crate) struct AlarmOptions {
    /// Stall patterns for --alarms, each as the time suspended and the time running.
    #[arg(long, value_delimiter = ',', default_value = "4s/1s,4s/1ms,16s/1ms,48s/1ms", value_parser = Stall::parse)]
    stalls: Vec<Stall>,
}

/// One cycle of a stalled member.
#[derive(Clone, Copy, Debug)]
struct Stall {
    suspended: Duration,
    /// A lower bound, because sending the signals also takes time.
    running: Duration,
}

impl Stall {
    fn parse(text: &str) -> Result<Self> {
        let (suspended, running) = text.split_once('/').context("expected two times, such as 16s/1ms")?;
        let stall = Self { suspended: parse_duration(suspended)?, running: parse_duration(running)? };
        ensure!(!stall.suspended.is_zero(), "the time suspended must not be zero");
        Ok(stall)
    }

    /// Runs as many cycles as fit into `length`. Their number is the same for each detector, whatever the load.
    fn repeat(self, process: &ChildGuard, length: Duration) {
        for _ in 0..length.as_nanos() / (self.suspended + self.running).as_nanos() {
            process.pause();
            sleep(self.suspended);
            process.resume();
            sleep(self.running);
        }
    }
}

/// The events of one cluster.
struct Outcome {
    seen_by_healthy: Vec<Death>,
    seen_by_stalled: Vec<Death>,
    kills: Vec<Kill>,
    slowest_join: Duration,
}

/// Counts the events that declare one of `members` dead.
fn count(deaths: &[Death], members: Range<usize>) -> usize {
    let names: Vec<String> = members.map(name).collect();
    deaths.iter().filter(|death| names.contains(&death.member)).count()
}

pub(crate) fn main(runner: &Runner, options: &Options) -> Result<()> {
    let kills = options.kills;
    let heads = [
        "Suspended / running",
        "Detector",
        "False deaths seen by healthy members",
        "False deaths seen by stalled members",
        "Deaths of stalled members",
        "Detection of a kill, s",
    ];
    let mut table = Table::new("alarms", heads).label_columns(2);
    let mut false_deaths_in_control = 0;
    thread::scope(|scope| {
        let mut runs = Vec::new();
        for &stall in &options.alarm_options.stalls {
            for (title, side, profile) in DETECTORS {
                let cluster = ClusterOptions { profile: profile.to_owned(), ..options.cluster.clone() };
                runs.push((stall, title, scope.spawn(move || run(runner, side, &cluster, stall, kills))));
                // Keep the clusters from resuming their members at the same moment and competing for the CPU.
                sleep(Duration::from_millis(330));
            }
        }
        for (stall, title, run) in runs {
            let outcome = run.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            if outcome.slowest_join > OVERLOAD {
                table.incomplete("the machine was overloaded, so healthy members may have stalled too");
            }
            let by_healthy = count(&outcome.seen_by_healthy, HEALTHY);
            let by_stalled = count(&outcome.seen_by_stalled, HEALTHY);
            if title == "control" {
                false_deaths_in_control += by_healthy + by_stalled;
            }
            let times: Samples =
                outcome.kills.iter().map(|kill| kill.detection_time(&outcome.seen_by_healthy)).collect();
            let cells = [
                title.to_owned(),
                by_healthy.to_string(),
                by_stalled.to_string(),
                count(&outcome.seen_by_healthy, STALLED).to_string(),
                times.plain(),
            ];
            table.row(format!("{:?} / {:?}", stall.suspended, stall.running), cells);
        }
        anyhow::Ok(())
    })?;
    if false_deaths_in_control == 0 {
        table.incomplete("the stalls caused no false death in the control");
    }
    let length = length(kills, &options.cluster).as_secs();
    table.print(&format!("Events in {length} s, and median (range) of {kills} kills, in one cluster per row"));
    Ok(())
}

/// Returns how long members stall, which includes the time to detect the last kill.
fn length(kills: u16, options: &ClusterOptions) -> Duration {
    KILL_INTERVAL * kills.into() + options.limit
}

/// Runs the scenario in one cluster.
fn run(runner: &Runner, side: Side, options: &ClusterOptions, stall: Stall, kills: u16) -> Result<Outcome> {
    let mut healthy = Observers::start(runner, side, HEALTHY.len(), options)?;
    let mut stalled = STALLED.map(|number| healthy.add_member(number)).collect::<Result<Vec<_>>>()?;
    let mut victims = VICTIMS.map(|number| healthy.add_member(number)).collect::<Result<VecDeque<_>>>()?;
    sleep(SETTLE);

    let mut slowest_join = Duration::ZERO;
    let kills = thread::scope(|scope| {
        for process in stalled.iter().map(FleetProcess::child) {
            scope.spawn(move || stall.repeat(process, length(kills, options)));
            // Again, avoid resuming members at the same moment.
            sleep(Duration::from_millis(40));
        }
        let mut killed = Vec::new();
        for round in 0..usize::from(kills) {
            sleep(KILL_INTERVAL);
            let victim = victims.pop_front().context("no victim is left")?;
            killed.push(healthy.kill(VICTIMS.start + round, victim)?);
            let joining = Instant::now();
            victims.push_back(healthy.add_member(VICTIMS.end + round)?);
            slowest_join = slowest_join.max(joining.elapsed());
        }
        sleep(options.limit);
        anyhow::Ok(killed)
    })?;
    let mut seen_by_stalled = Vec::new();
    for process in &mut stalled {
        seen_by_stalled.extend(deaths(process)?);
    }
    Ok(Outcome { seen_by_healthy: deaths(&mut healthy.process)?, seen_by_stalled, kills, slowest_join })
}
