//! Clusters of several processes, in which single members are killed with SIGKILL and the others report their deaths.

use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use annulus_testkit::measure::fleet::FleetProcess;
use annulus_testkit::measure::process_stats::in_namespace;
use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::ClusterOptions;
use crate::cluster::name;
use crate::runs::{Runner, Side};

/// One member's event that another member is dead.
#[derive(Deserialize, Serialize)]
pub(crate) struct Death {
    /// The reporting member's index within its process.
    pub(crate) observer: usize,
    pub(crate) member: String,
    pub(crate) unix_seconds: f64,
}

/// Reads the wall clock, which all processes share.
pub(crate) fn unix_seconds() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

/// The crash of a victim.
pub(crate) struct Kill {
    victim: String,
    unix_seconds: f64,
    /// Whether each observer listed the victim. A member that missed the join has no death to report.
    knows: Vec<bool>,
}

impl Kill {
    /// Returns the seconds until all observers that knew the victim had reported it, or infinity if one never did.
    pub(crate) fn detection_time(&self, deaths: &[Death]) -> f64 {
        let reports = deaths.iter().filter(|death| death.member == self.victim);
        let reports = reports.filter(|death| death.unix_seconds > self.unix_seconds);
        let delay = |observer| {
            let first = reports.clone().find(|death| death.observer == observer);
            first.map_or(f64::INFINITY, |death| death.unix_seconds - self.unix_seconds)
        };
        (0..self.knows.len()).filter(|observer| self.knows[*observer]).map(delay).fold(0.0, f64::max)
    }
}

/// The first members of a cluster. They share one process, which is never disturbed.
pub(crate) struct Observers<'a> {
    runner: &'a Runner,
    side: Side,
    options: &'a ClusterOptions,
    pub(crate) process: FleetProcess,
}

impl<'a> Observers<'a> {
    /// Starts and joins `count` members in a new network namespace.
    pub(crate) fn start(runner: &'a Runner, side: Side, count: usize, options: &'a ClusterOptions) -> Result<Self> {
        let mut command = runner.command(side, count, options, in_namespace)?;
        Ok(Self { runner, side, options, process: start(&mut command, "storm")? })
    }

    /// Starts the member with this number in a process of its own, and joins it to the cluster.
    pub(crate) fn add_member(&self, number: usize) -> Result<FleetProcess> {
        let namespace = |program: &Path| in_namespace_of(self.process.id(), program);
        let mut command = self.runner.command(self.side, 1, self.options, namespace)?;
        start(command.args(["--first", &number.to_string()]), "join")
    }

    /// Returns whether each observer lists the member with this number as live.
    pub(crate) fn know(&mut self, number: usize) -> Result<Vec<bool>> {
        let mut reply = self.process.request(&format!("knows {}", name(number)))?;
        Ok(serde_json::from_value(reply["knows"].take())?)
    }

    /// Kills the process of the member with this number.
    pub(crate) fn kill(&mut self, number: usize, victim: FleetProcess) -> Result<Kill> {
        let knows = self.know(number)?;
        // Read the clock first, because a verdict can come before the process has been reaped.
        let unix_seconds = unix_seconds();
        victim.kill();
        Ok(Kill { victim: name(number), unix_seconds, knows })
    }
}

/// Returns the deaths that the members of a process have reported. Call it once, at the end of a run.
pub(crate) fn deaths(process: &mut FleetProcess) -> Result<Vec<Death>> {
    Ok(serde_json::from_value(process.request("deaths")?["deaths"].take())?)
}

/// Starts a process whose members record deaths, and sends it the command that makes them join.
fn start(command: &mut Command, join: &str) -> Result<FleetProcess> {
    let mut process = FleetProcess::spawn(command)?;
    process.read_reply()?;
    process.request("record")?;
    process.request(join)?;
    Ok(process)
}

fn in_namespace_of(process_id: u32, program: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.args(["--net", "--target", &process_id.to_string(), "--"]).arg(program);
    command
}
