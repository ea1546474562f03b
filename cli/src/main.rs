//! The `annulus` command: runs nodes, and queries or changes running nodes over HTTP.
//!
//! | file | job |
//! |---|---|
//! | `agent.rs`, `agent/` | `annulus agent`: runs one node until it receives a signal |
//! | `commands/` | the other subcommands, by name: `annulus migrate plan` is in `commands/migrate/plan.rs` |
//! | `arguments.rs`, `address.rs` | parse the command line and the addresses in it |
//! | `client.rs`, `client/` | the HTTP client |
//! | `input.rs` | reads files and standard input |
//! | `output.rs`, `output/` | print text, tables, JSON and the log, and escape names that come from the network |
//! | `signals.rs` | handles signals |
//! | `task.rs` | spawns tasks |
//!
//! Exit codes: 0 for success, 1 for a refusal or failure (with the reason on standard error), 2 for a usage error.
//! `inspect` exits with 3 if its verdict is unknown.

mod address;
mod agent;
mod arguments;
mod client;
mod commands;
#[cfg(test)]
mod compatibility;
mod input;
mod output;
mod signals;
mod task;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use futures_util::FutureExt as _;

use crate::client::NodeArgs;
use crate::output::Format;
use crate::output::table::View;

const GLOBAL_OPTIONS: &str = "Global options";

/// Run, inspect and migrate a hash ring that is stored in gossip, Consul or etcd.
#[derive(Debug, Parser)]
#[command(
    name = "annulus",
    version = env!("ANNULUS_VERSION"),
    arg_required_else_help = true,
    disable_help_subcommand = true,
    after_help = "To try Annulus on this machine, run `annulus dev`."
)]
struct Cli {
    #[command(flatten, next_help_heading = GLOBAL_OPTIONS)]
    target: NodeArgs,

    /// Output format. With `json`, standard output contains only JSON.
    #[arg(long, global = true, value_enum, default_value_t, value_name = "FORM", help_heading = GLOBAL_OPTIONS)]
    output: Format,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a throwaway cluster on this machine. Ctrl-C stops it and removes its data.
    Dev(commands::dev::Dev),
    /// Run one node. On SIGTERM or SIGINT it leaves the cluster gracefully; a second signal ends it immediately.
    Agent(agent::Agent),
    /// Show the health verdict, dead instances and the state of every node. Exits with 1 unless the fleet is healthy.
    #[command(after_help = "Example:\n  annulus status --node http://10.0.0.5:8080")]
    Status(commands::status::Status),
    /// List the members of the gossip cluster.
    #[command(after_help = "Examples:\n  annulus members\n  annulus members --where state=dead")]
    Members(View),
    /// List a node's current problems. Exits with 1 if there are any.
    #[command(after_help = "Example:\n  annulus problems --node http://10.0.0.5:8080")]
    Problems(View),
    /// Explain a problem code or an alert, with its remedy. Needs no running node.
    Explain(commands::explain::Explain),
    /// Wait until nodes meet a condition. Exits with 1 on timeout.
    Wait(commands::wait::Wait),
    /// Show rings, look up the owners of a key, and manage ring instances.
    Ring(commands::ring::Ring),
    /// Show partition rings, change the state of a partition, or remove an owner.
    Partitions(commands::partitions::Partitions),
    /// Show replicated rows, found their first layout, or accept the loss of disks.
    #[command(subcommand)]
    Rows(commands::rows::RowsCommand),
    /// Show each shard's owner, epoch and moves, or drain a node of its shards.
    Shards(commands::shards::Shards),
    /// Read and write the key-value store through a node.
    #[command(subcommand)]
    Kv(commands::kv::KvCommand),
    /// Run or inspect a migration from one store to another.
    #[command(subcommand)]
    Migrate(commands::migrate::MigrateCommand),
    /// Check whether the next migration step of a Cortex, Mimir, Loki or Tempo fleet is safe. Only reads.
    Inspect(Box<commands::inspect::Inspect>),
    /// Show the cluster labels in use, and check whether the next step of a label change is safe.
    #[command(subcommand)]
    Label(commands::label::LabelCommand),
    /// Generate a gossip encryption key and print it in base64.
    Keygen(commands::keygen::Keygen),
    /// List and rotate the gossip encryption keys of running nodes. Name every node with --node.
    #[command(subcommand)]
    Keys(commands::keys::KeysCommand),
    /// Check, print and convert configuration files. Needs no running node.
    #[command(subcommand)]
    Config(commands::config::ConfigCommand),
    /// Decode captured gossip traffic layer by layer, and show where and why a node would reject it.
    Decode(commands::decode::Decode),
    /// Print Prometheus alerts, recording rules and Grafana dashboards.
    #[command(subcommand)]
    Deploy(commands::deploy::DeployCommand),
    /// Collect diagnostics from a cluster.
    #[command(subcommand)]
    Debug(commands::debug::DebugCommand),
    /// Print a shell completion script.
    #[command(after_help = "Example:\n  source <(annulus completions bash)")]
    Completions {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Print the version, and the commit that this binary was built from.
    #[command(after_help = "Example:\n  annulus version --output json")]
    Version,
}

fn main() -> ExitCode {
    std::panic::set_hook(Box::new(output::log::report_panic));
    let cli: Cli = arguments::parse();
    let code = match run(cli) {
        Ok(code) => code,
        // The reader, such as `head`, closed the pipe. That is not a failure.
        Err(error) if output::is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            output::log::print_stderr(&format!("annulus: {}", format_error(&error)));
            ExitCode::FAILURE
        }
    };
    output::log::finish();
    code
}

/// Formats an error and its causes on one line, skipping causes that the line already contains.
fn format_error(error: &anyhow::Error) -> String {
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
        Command::Dev(dev) => dev.run(output),
        Command::Config(command) => command.run(target.ca_cert(), output),
        Command::Decode(decode) => decode.run(output),
        Command::Deploy(command) => command.run(output),
        Command::Status(status) => block_on_with_code(status.run(&target, output)),
        Command::Members(view) => block_on(view.show(&target, output, commands::members::run)),
        Command::Problems(view) => block_on_with_code(view.show(&target, output, commands::problems::run)),
        Command::Explain(explain) => explain.run(output),
        Command::Wait(wait) => block_on_with_code(wait.run(&target, output)),
        Command::Ring(ring) => block_on(ring.run(&target, output)),
        Command::Partitions(partitions) => block_on(partitions.run(&target, output)),
        Command::Rows(command) => block_on_with_code(command.run(&target, output)),
        Command::Shards(shards) => block_on(shards.run(&target, output)),
        Command::Kv(command) => block_on(command.run(&target, output)),
        Command::Migrate(command) => block_on_with_code(command.run(&target, output)),
        Command::Inspect(inspect) => block_on_with_code(inspect.run(target.ca_cert(), output)),
        Command::Label(command) => block_on_with_code(command.run(&target, output)),
        Command::Keygen(command) => command.run(output),
        Command::Keys(command) => block_on(command.run(&target, output)),
        Command::Debug(command) => block_on(command.run(&target, output)),
        Command::Version => {
            let built = serde_json::json!({ "version": env!("CARGO_PKG_VERSION"), "commit": env!("ANNULUS_REVISION") });
            output.print(&built, || concat!("annulus ", env!("ANNULUS_VERSION")).to_owned())?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "annulus", &mut script);
            output::print_text(&String::from_utf8_lossy(&script))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Runs a command that queries nodes, on a single-threaded runtime.
fn block_on(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<ExitCode> {
    block_on_with_code(async { command.await.map(|()| ExitCode::SUCCESS) })
}

/// Like [`block_on`], for a command that chooses its own exit code.
fn block_on_with_code(command: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    // Boxing lets all commands share one instantiation of the scheduler.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(command.boxed_local())
}
