//! Compares a flip under load and the cost of mirroring with dskit: N nodes in one process, and a real Consul.
//!
//! ```sh
//! cargo bench --bench migration                   # 100 instances: four minutes
//! cargo bench --bench migration -- --sizes 300    # more writes than dskit sustains on two cores
//! ```
//!
//! Each side is a process with N nodes, each with a multi store over Consul and gossip and with default settings.
//! Placeholder instances fill the ring to `--sizes`. The nodes write timed heartbeats at the rate that a full ring
//! would, at one per instance every `--beat`. One thread continuously looks up keys, rotating over the nodes. A proxy
//! counts the requests to Consul and their bytes. Each window prints a line of JSON that breaks them down by kind.
//!
//! 1. `before`: Consul is read and written, the mirror is off;
//! 2. `mirror`: both are written, Consul is read;
//! 3. `flip`: from the change of the runtime file until a second after the last node reads gossip;
//! 4. `after`: both are written, gossip is read.
//!
//! | file | subject |
//! |---|---|
//! | `consul` | the Consul server |
//! | `fleet` | the process with N Annulus nodes; `interop/dskit-mirror` is the other side |
//! | `guided` | `--guided`: a whole guided migration of values |
//! | `load` | its requests by kind of key |
//! | `placeholders` | the gossip members of the instances without a node |
//! | `proxy` | measures the load on Consul |
//! | `report` | the tables |

mod consul;
mod fleet;
mod guided;
mod load;
mod placeholders;
mod proxy;
mod report;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use annulus::internal::parse_duration;
use anyhow::{Context, Result};
use clap::{Args, Parser};
use serde_json::json;

use self::consul::Consul;
use self::proxy::Meter;
use self::report::Report;
use annulus_testkit::cluster::runtime_file::{RuntimeFile, WIRED};
use annulus_testkit::measure::fleet::FleetProcess;
use annulus_testkit::peers::go;
use annulus_testkit::servers;

/// Reload interval of the runtime file. Both sides default to 10 s, which would only slow the benchmark.
const RELOAD: Duration = Duration::from_secs(1);

/// Measures a flip under load and the cost of mirroring.
#[derive(Debug, Parser)]
struct Options {
    /// Sizes of the ring. Both sides sustain the default's write rate on two cores.
    #[arg(long, value_delimiter = ',', default_value = "100")]
    sizes: Vec<usize>,
    /// Length of a window, in seconds.
    #[arg(long, default_value_t = 7)]
    seconds: u64,
    /// Number of consecutive windows in each phase but the flip.
    #[arg(long, default_value_t = 3)]
    windows: usize,
    /// Time between the heartbeats of an instance.
    #[arg(long, default_value = "15s", value_parser = parse_duration)]
    beat: Duration,
    /// Number of rounds.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Instead, measure a guided migration of the binary in ANNULUS_VERSION_NOW.
    #[arg(long)]
    guided: bool,
    /// Leave out dskit.
    #[arg(long)]
    no_go: bool,
    /// Lines of JSON only, no tables.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    fleet: FleetOptions,
    /// Internal: run as the child process that hosts the nodes.
    #[arg(long, hide = true)]
    be_fleet: bool,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

/// Options of the child process.
#[derive(Clone, Debug, Args)]
struct FleetOptions {
    /// How many nodes.
    #[arg(long, default_value_t = 20)]
    nodes: usize,
    #[arg(long, default_value = "", hide = true)]
    consul: String,
    #[arg(long, default_value = "runtime.yaml", hide = true)]
    runtime: PathBuf,
    #[arg(long, default_value_t = 0, hide = true)]
    instances: usize,
    #[arg(long, default_value = "1s", value_parser = parse_duration, hide = true)]
    heartbeat: Duration,
}

fn main() -> Result<()> {
    let options = Options::parse();
    if options.be_fleet {
        return fleet::main(&options.fleet);
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let consul_program = servers::consul::program().context("Consul is missing; run scripts/fetch-peers")?;
    if options.guided {
        return runtime.block_on(guided::main(&consul_program));
    }

    let dskit = if options.no_go { None } else { go::build("dskit-mirror", "dskit-mirror", &[]) };
    let own = std::env::current_exe()?;
    let mut report = Report::default();
    for _ in 0..options.rounds {
        for size in &options.sizes {
            for program in [Some(&own), dskit.as_ref()].into_iter().flatten() {
                let consul = runtime.block_on(Consul::start(&consul_program))?;
                let (address, meter) = runtime.block_on(proxy::start(&consul))?;
                let mut side = Side::start(program, *program == own, &address.to_string(), *size, &options)?;
                side.run(&meter, &options, &mut report)?;
            }
        }
    }
    if !options.json {
        report.print(options.windows * options.rounds, options.seconds);
    }
    Ok(())
}

/// A running fleet. Ends when dropped.
struct Side {
    process: FleetProcess,
    name: String,
    size: usize,
    _file: RuntimeFile,
}

impl Side {
    fn start(program: &Path, ours: bool, consul: &str, size: usize, options: &Options) -> Result<Self> {
        let file = RuntimeFile::new(if ours { WIRED } else { "" });
        let nodes = options.fleet.nodes;
        // The nodes also write the heartbeats of the placeholder instances.
        let heartbeat = options.beat.mul_f64(nodes as f64 / size as f64);
        let mut command = Command::new(program);
        if ours {
            command.arg("--be-fleet");
        }
        command.args(["--consul", consul, "--runtime"]).arg(file.path());
        command.args(["--nodes", &nodes.to_string(), "--instances", &size.to_string()]);
        command.args(["--heartbeat", &format!("{}ms", heartbeat.as_millis())]);
        if !ours {
            command.args(["--reload", &format!("{}ms", RELOAD.as_millis())]);
        }
        let mut process = FleetProcess::spawn(&mut command)?;
        // The process prints its name once all its nodes are running and see the ring.
        let name = process.read_reply()?["program"].as_str().unwrap_or_default().to_owned();
        Ok(Self { process, name, size, _file: file })
    }

    fn run(&mut self, meter: &Meter, options: &Options, report: &mut Report) -> Result<()> {
        let settle = Duration::from_secs(3);
        let measure = format!("measure {}", options.seconds);
        let windows = |side: &mut Self, phase: &str, report: &mut Report| {
            (0..options.windows).try_for_each(|_| side.measure(phase, &measure, meter, report))
        };
        std::thread::sleep(settle);
        windows(self, "before", report)?;
        self.process.request("mirror")?;
        std::thread::sleep(settle);
        windows(self, "mirror", report)?;
        self.measure("flip", "flip", meter, report)?;
        windows(self, "after", report)
    }

    /// Runs one measurement, and counts the requests to Consul during it.
    fn measure(&mut self, phase: &str, command: &str, meter: &Meter, report: &mut Report) -> Result<()> {
        let before = meter.read()?;
        let mut line = json!({ "program": self.name, "instances": self.size, "phase": phase });
        for part in [self.process.request(command)?, meter.read()?.rates_since(&before)] {
            let part = part.as_object().cloned().context("the fleet answered something else")?;
            line.as_object_mut().context("an object")?.extend(part);
        }
        println!("{line}");
        report.add(line);
        Ok(())
    }
}
