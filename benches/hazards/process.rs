//! Starts and controls the child process that runs the Annulus fleet or the dskit fleet.
//!
//! The process reads one command per line from standard input and replies with one line of JSON. `mirror` and `flip`
//! reply when all nodes have applied the change. `join` replies immediately, and `count` returns the observers'
//! findings. `leave` replies once the observers have seen the last node leave the ring. The process exits at end of
//! input.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use crate::FleetOptions;
use annulus_testkit::measure::fleet::FleetProcess;
use annulus_testkit::peers::go;

/// A timeout that only a hung process reaches.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The implementation under test.
#[derive(Clone, Debug)]
pub(crate) struct Side {
    pub(crate) name: &'static str,
    program: PathBuf,
    arguments: &'static [&'static str],
}

impl Side {
    pub(crate) fn annulus() -> Result<Self> {
        Ok(Self { name: "annulus", program: std::env::current_exe()?, arguments: &["--be-fleet"] })
    }

    /// Returns the dskit side, or `None` if Go is not installed.
    pub(crate) fn dskit(built: Option<PathBuf>) -> Option<Self> {
        let program = built.or_else(|| go::build("dskit-fleet", "dskit-fleet", &[]))?;
        Some(Self { name: "dskit", program, arguments: &[] })
    }
}

/// Starts a fleet, and blocks until Consul has all its nodes.
pub(crate) fn start_fleet(side: &Side, options: &FleetOptions) -> Result<FleetProcess> {
    let mut command = Command::new(&side.program);
    command.args(side.arguments).args(["--consul", &options.consul]);
    command.args(["--nodes", &options.nodes.to_string(), "--observers", &options.observers.to_string()]);
    if options.isolated {
        command.arg("--isolated");
    }
    let mut fleet = FleetProcess::spawn(&mut command)?.with_reply_timeout(WAIT_TIMEOUT);
    fleet.read_reply()?;
    Ok(fleet)
}
