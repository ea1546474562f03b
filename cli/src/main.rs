//! `annulus`: one node as a process of its own, and commands that ask a running node.
//!
//! | file | what |
//! |---|---|
//! | `agent.rs` | `annulus agent`: runs a node until it is asked to end |
//! | `beside.rs` | the server that the agent waits for before its instances serve |
//! | `log.rs` | standard error: the agent's log, and complaints |
//! | `systemd.rs` | what the service manager is told of the agent |
//! | `members.rs`, `problems.rs`, `ring.rs`, `kv.rs`, `migrate.rs`, `label.rs` | ask a running node over HTTP |
//! | `partitions.rs` | rings of partitions |
//! | `guide.rs`, `outlook.rs`, `canary.rs`, `check.rs` | lead a fleet: the plan, who goes first, who watches |
//! | `plan.rs` | what a change of a ring would move |
//! | `status.rs` | asks all nodes how they are |
//! | `preflight.rs` | asks all nodes whether a flip is safe |
//! | `keys.rs` | makes gossip keys, and changes those of running nodes |
//! | `decode.rs` | explains bytes of the wire, without a node |
//! | `wait.rs` | waits until nodes are as a script needs them |
//! | `deploy.rs` | alerts, recording rules and dashboards for a fleet |
//! | `debug.rs` | everything that nodes say about themselves, in one file |
//! | `config.rs` | checks and shows configuration files, without a node |
//! | `client.rs`, `http.rs` | the client of those that ask, and its requests |
//! | `output.rs`, `table.rs` | text and JSON; names from the network are escaped; tables |
//!
//! Exit codes: 0 done, 1 refused or failed (a line on standard error says why), 2 wrong usage.

mod agent;
mod beside;
mod canary;
mod check;
mod client;
#[cfg(test)]
mod compatibility;
mod config;
mod debug;
mod decisions;
mod decode;
mod deploy;
mod guide;
mod http;
mod keys;
mod kv;
mod label;
mod log;
mod members;
mod migrate;
mod outlook;
mod output;
mod partitions;
mod plan;
mod preflight;
mod problems;
mod promql;
mod ring;
mod status;
mod systemd;
mod table;
mod wait;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

use crate::client::NodeArgs;
use crate::output::Format;
use crate::table::View;

/// An embedded hash ring with gossip and a live move from Consul to gossip: run a node, or ask one.
#[derive(Debug, Parser)]
#[command(
    name = "annulus",
    version = env!("ANNULUS_VERSION"),
    arg_required_else_help = true,
    disable_help_subcommand = true
)]
struct Cli {
    #[command(flatten)]
    target: NodeArgs,

    /// What is printed: text for people, or one JSON object and nothing else.
    #[arg(long, global = true, value_enum, default_value_t, value_name = "FORM")]
    output: Format,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node until SIGTERM or SIGINT, then leave gracefully. A second signal ends it at once.
    Agent(agent::Agent),
    /// Show the whole fleet on one screen, and what its nodes do not agree on. Exits 1 when something is wrong.
    Status(View),
    /// Show the members of the gossip cluster.
    Members(View),
    /// Show what is wrong on a node now. Exits 1 when something is.
    Problems(View),
    /// Wait until nodes are as a script needs them. Exits 1 when that takes too long.
    Wait(wait::Wait),
    /// Show rings and their instances; look up the owners of a key.
    Ring(ring::Ring),
    /// Show rings of partitions; change the state of one.
    Partitions(partitions::Partitions),
    /// Read and write the store, through the node.
    #[command(subcommand)]
    Kv(kv::KvCommand),
    /// Show the move from one store to the other, and whether its next step is safe.
    #[command(subcommand)]
    Migrate(migrate::MigrateCommand),
    /// Show who sends which label, and whether the next step of a change of label is safe.
    #[command(subcommand)]
    Label(label::LabelCommand),
    /// Make a gossip key and print it in base64.
    Keygen(keys::Keygen),
    /// Show and change the gossip keys of running nodes. Name every node with --node.
    #[command(subcommand)]
    Keys(keys::KeysCommand),
    /// Check and show configuration files, without a node.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Explain bytes that were seen on the network, layer by layer, and where and why they are refused.
    Decode(decode::Decode),
    /// Print what watches over nodes: alerts and recording rules for Prometheus, dashboards for Grafana.
    #[command(subcommand)]
    Deploy(deploy::DeployCommand),
    /// Collect what somebody needs who looks into a cluster from afar.
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    /// Print what makes a shell complete this command: `source <(annulus completions bash)`.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print the version of this command, and the commit that it was built from.
    Version,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let code = match run(cli) {
        Ok(code) => code,
        // Whoever read our output has seen enough.
        Err(error) if output::is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            log::complain(&format!("annulus: {}", sentence(&error)));
            ExitCode::FAILURE
        }
    };
    log::finish();
    code
}

/// An error and its causes on one line. A cause that the line has already is not repeated.
fn sentence(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).fold(String::new(), |line, cause| match line.as_str() {
        "" => cause,
        known if known.contains(&cause) => line,
        known => format!("{known}: {cause}"),
    })
}

fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    let Cli { target, output, command } = cli;
    match command {
        Command::Agent(agent) => agent.run(),
        Command::Config(command) => command.run(output),
        Command::Decode(decode) => decode.run(output),
        Command::Deploy(command) => command.run(output),
        Command::Status(view) => ask_with_verdict(view.show(&target, output, status::run)),
        Command::Members(view) => ask(view.show(&target, output, members::run)),
        Command::Problems(view) => ask_with_verdict(view.show(&target, output, problems::run)),
        Command::Wait(wait) => ask_with_verdict(wait.run(&target, output)),
        Command::Ring(ring) => ask(ring.run(&target, output)),
        Command::Partitions(partitions) => ask(partitions.run(&target, output)),
        Command::Kv(command) => ask(command.run(&target, output)),
        Command::Migrate(command) => ask_with_verdict(command.run(&target, output)),
        Command::Label(command) => ask_with_verdict(command.run(&target, output)),
        Command::Keygen(command) => command.run(output),
        Command::Keys(command) => ask(command.run(&target, output)),
        Command::Debug(command) => ask(command.run(&target, output)),
        Command::Version => {
            let built = serde_json::json!({ "version": env!("CARGO_PKG_VERSION"), "commit": env!("ANNULUS_REVISION") });
            output.print(&built, || concat!("annulus ", env!("ANNULUS_VERSION")).to_owned())?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "annulus", &mut script);
            output::say(&String::from_utf8_lossy(&script))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Runs a command that asks a node; one thread is enough for that.
fn ask(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<ExitCode> {
    ask_with_verdict(async { command.await.map(|()| ExitCode::SUCCESS) })
}

/// As [`ask`], for a command whose answer may be a no.
fn ask_with_verdict(command: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(command)
}
