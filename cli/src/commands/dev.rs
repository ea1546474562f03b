//! `annulus dev`: a throwaway cluster on loopback, for trying Annulus out.
//!
//! All nodes run in this process, each on its own thread with its own sockets. They can therefore share an in-memory
//! store, and no node can outlive the command.
//!
//! | file | job |
//! |---|---|
//! | `dev/cluster.rs` | starts, kills and restarts the nodes |
//! | `dev/settings.rs` | builds the configuration of a node |
//! | `dev/ports.rs` | reserves the ports of a killed node |
//! | `dev/old_store.rs` | checks and cleans the store that a rehearsed migration starts from |
//! | `dev/control.rs` | carries `annulus dev kill` and `restart` to the running cluster |
//! | `dev/overview.rs` | describes the cluster once it is ready |

mod cluster;
mod control;
mod old_store;
mod overview;
mod ports;
mod settings;

use std::io::IsTerminal;
use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tracing_subscriber::EnvFilter;

use self::cluster::Cluster;
use self::control::{Action, Target};
use self::old_store::{OldStore, Server};
use self::overview::Overview;
use crate::address;
use crate::agent::{log_filter, runtime};
use crate::output::Format;
use crate::output::log::{Log, print_stderr};
use crate::signals::{Signal, Signals};

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  annulus dev\n  annulus dev --nodes 6 --migration\n  annulus dev --consul 127.0.0.1:8500"
)]
pub(crate) struct Dev {
    /// Number of nodes, 1 to 20. They are spread over three zones.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=20))]
    nodes: u8,

    /// Start with two stores, to rehearse `annulus migrate`. An in-memory store stands in for Consul or etcd.
    #[arg(long)]
    migration: bool,

    /// Like --migration, but start from this Consul server (no TLS, no ACL token). The cluster uses a unique key
    /// prefix and deletes it on exit.
    #[arg(long, value_name = "HOST:PORT", value_parser = address::host_port, conflicts_with = "etcd")]
    consul: Option<String>,

    /// Like --migration, but start from this etcd server (no TLS, no login). The cluster uses a unique key prefix and
    /// deletes it on exit.
    #[arg(long, value_name = "HOST:PORT", value_parser = address::host_port)]
    etcd: Option<String>,

    /// Filter for the nodes' log on standard error: a level, or directives such as `annulus::actors=debug,info`.
    #[arg(long, default_value = "error", value_name = "FILTER", value_parser = log_filter)]
    log: String,

    #[command(subcommand)]
    command: Option<DevCommand>,
}

#[derive(Debug, Subcommand)]
enum DevCommand {
    /// Crash a node of a running `annulus dev`. The node stops without leaving, so its peers must detect the failure.
    #[command(after_help = "Example:\n  annulus dev kill node-3")]
    Kill(Target),
    /// Start a node again with the same tokens and addresses, and wait until it is ready. A running node is killed
    /// first.
    #[command(after_help = "Example:\n  annulus dev restart node-3")]
    Restart(Target),
}

impl Dev {
    pub(crate) fn run(self, output: Format) -> anyhow::Result<ExitCode> {
        let runtime = runtime()?;
        let result = runtime.block_on(async {
            match &self.command {
                Some(DevCommand::Kill(target)) => target.request(Action::Kill, output).await,
                Some(DevCommand::Restart(target)) => target.request(Action::Restart, output).await,
                None => self.run_cluster(output).await,
            }
        });
        // A DNS lookup of the server's name may still be blocking a thread.
        runtime.shutdown_timeout(Duration::from_secs(1));
        result.map(|()| ExitCode::SUCCESS)
    }

    /// Runs the cluster until a signal arrives, then cleans up. It also cleans up after a failed start.
    async fn run_cluster(&self, output: Format) -> anyhow::Result<()> {
        self.start_logging()?;
        let mut signals = Signals::listen()?;
        let old_store = tokio::select! {
            old_store = self.old_store() => old_store?,
            () = interrupted(&mut signals) => return Ok(()),
        };
        let cluster = Arc::new(Mutex::new(Cluster::new(self.nodes, old_store)?));
        let served = serve(&cluster, &mut signals, output).await;
        let cleaned = cluster.lock().await.clean_up().await;
        if let (Err(_), Err(error)) = (&served, &cleaned) {
            print_stderr(&format!("annulus: {error:#}"));
        }
        served.and(cleaned)?;
        print_stderr("Stopped the cluster and removed its data.");
        Ok(())
    }

    async fn old_store(&self) -> anyhow::Result<Option<OldStore>> {
        Ok(match (&self.consul, &self.etcd) {
            (Some(address), _) => Some(OldStore::Server(Server::consul(address).await?)),
            (_, Some(address)) => Some(OldStore::Server(Server::etcd(address).await?)),
            (None, None) => self.migration.then(OldStore::in_memory),
        })
    }

    fn start_logging(&self) -> anyhow::Result<()> {
        tracing_subscriber::fmt()
            .with_env_filter(EnvFilter::try_new(&self.log)?)
            .with_ansi(std::io::stderr().is_terminal())
            // Each node's thread is named after the node.
            .with_thread_names(true)
            .log_internal_errors(false)
            .with_writer(Log::start()?)
            .fmt_fields(crate::output::log_format::PrintableFields)
            .init();
        Ok(())
    }
}

/// Starts the nodes, prints the overview, and handles control requests until a signal arrives.
async fn serve(cluster: &Arc<Mutex<Cluster>>, signals: &mut Signals, output: Format) -> anyhow::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("cannot listen on 127.0.0.1")?;
    // Handle no signals until startup is done. Otherwise a half-started node could write files and keys after the
    // cleanup.
    let nodes = cluster.lock().await.start().await?;
    let running = async {
        for node in &nodes {
            cluster::wait_until_ready(node, nodes.len()).await?;
        }
        drop(nodes);
        let overview = Overview::new(&*cluster.lock().await, listener.local_addr()?);
        output.print(&overview, || overview.text())?;
        control::serve(listener, cluster).await
    };
    tokio::select! {
        result = running => result,
        () = interrupted(signals) => Ok(()),
    }
}

/// Waits for SIGINT, SIGTERM or SIGHUP. SIGHUP counts because closing the terminal must clean up too.
async fn interrupted(signals: &mut Signals) {
    while matches!(signals.next().await, Signal::Unused(_)) {}
}
