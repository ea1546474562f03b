//! `annulus agent`: runs one node as a standalone process.

#[cfg(target_os = "linux")]
mod systemd;
/// A placeholder for platforms without systemd.
#[cfg(not(target_os = "linux"))]
mod systemd {
    pub(crate) struct Systemd;

    impl Systemd {
        pub(crate) fn watch(_: &annulus::Node) -> Self {
            Self
        }

        pub(crate) fn reload(&self, node: &annulus::Node) {
            node.reload();
        }

        pub(crate) async fn leaving(&self) {}
    }
}
mod wait_for_port;

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use annulus::{Exit, Node, http};
use anyhow::{Context, bail};
use clap::{Arg, Args, ValueEnum};
use tokio::sync::oneshot;
use tracing_subscriber::EnvFilter;

use self::systemd::Systemd;
use self::wait_for_port::PortWaiter;
use crate::commands::config::ConfigSource;
use crate::output::escape;
use crate::output::log::{self, Log, print_stderr};
use crate::output::log_format::{PrintableFields, WithNodeId, set_node_id};
use crate::signals::{Signal, Signals};

const EXAMPLES: &str = "\
Examples:
  annulus agent --config annulus.yaml
  annulus agent --set node.id=node-1 --set memberlist.bind_addr=127.0.0.1

Settings come from the --config files, then ANNULUS__SECTION__KEY environment variables, then --set. Later sources \
override earlier ones, and any one of them is enough. Beyond loopback, gossip needs a key from `annulus keygen` in \
ANNULUS__MEMBERLIST__ENCRYPTION_KEYS. To try a local cluster, run `annulus dev`.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, mut_arg("config", optional_file))]
pub(crate) struct Agent {
    #[command(flatten)]
    source: ConfigSource,

    /// Filter for the log on standard error: a level, or directives such as `annulus::actors=debug,info`.
    #[arg(long, env = "RUST_LOG", hide_env_values = true, default_value = "info", value_name = "FILTER")]
    #[arg(value_parser = log_filter)]
    log: String,

    /// Format of the log.
    #[arg(long, value_enum, default_value_t, value_name = "FORM")]
    log_format: LogFormat,

    /// Keep the ring instances JOINING until this TCP port accepts connections. Use it when the agent is a sidecar,
    /// with the port of your server.
    #[arg(long, env = "ANNULUS_WAIT_FOR_PORT", hide_env_values = true, value_name = "HOST:PORT")]
    #[arg(value_parser = crate::address::host_port)]
    wait_for_port: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum LogFormat {
    #[default]
    Text,
    Json,
}

/// Makes `--config` optional when `--set` or the environment provides settings.
fn optional_file(config: Arg) -> Arg {
    let in_environment = std::env::vars_os().any(|(name, _)| name.to_string_lossy().starts_with("ANNULUS__"));
    let config = config.required(false);
    if in_environment { config } else { config.required_unless_present("set") }
}

/// Validates the argument of `--log`.
pub(crate) fn log_filter(text: &str) -> Result<String, String> {
    EnvFilter::try_new(text).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

impl Agent {
    pub(crate) fn run(self) -> anyhow::Result<ExitCode> {
        let log = self.start_logging()?;
        let runtime = runtime()?;
        let ended = runtime.block_on(self.serve(log));
        // A thread may be blocked on a file read forever, so do not wait for it.
        runtime.shutdown_timeout(Duration::from_secs(1));
        ended
    }

    fn start_logging(&self) -> anyhow::Result<Log> {
        let log = Log::start()?;
        let colours = std::io::stderr().is_terminal();
        let logs = tracing_subscriber::fmt()
            .with_env_filter(EnvFilter::try_new(&self.log)?)
            .with_ansi(colours)
            // Internal errors would bypass the log's queue and write to standard error directly.
            .log_internal_errors(false)
            .with_writer(log.clone());
        match self.log_format {
            LogFormat::Text => {
                let text = tracing_subscriber::fmt::format().with_ansi(colours);
                logs.fmt_fields(PrintableFields).event_format(WithNodeId::Text(text)).init();
            }
            LogFormat::Json => logs.json().map_event_format(WithNodeId::Json).init(),
        }
        Ok(log)
    }

    async fn serve(self, log: Log) -> anyhow::Result<ExitCode> {
        catch_sigxfsz()?;
        let config = self.source.load()?.config;
        set_node_id(&config.node.id);
        let mut signals = Signals::listen()?;
        // Bind and read certificates first, so that a failure happens before the node joins the cluster.
        let server = http::Server::from_config(&config.http).await?;
        let mut builder = Node::builder(config).http_by_host().revision(env!("ANNULUS_REVISION"));
        let beside = self.wait_for_port.map(PortWaiter::new);
        if let Some(beside) = &beside {
            builder = beside.delay_activation(builder);
        }
        let node = builder.start().await?;
        if let Some(beside) = beside {
            crate::task::spawn(beside.wait_for_server(node.clone()));
        }
        crate::task::spawn(log.watch(node.clone()));
        let systemd = Systemd::watch(&node);
        if let Some(address) = node.gossip_addr() {
            tracing::info!(%address, "gossip is listening");
        }
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = async move { drop(stopped.await) };
        let mut http = crate::task::spawn(serve_http(server, node.clone(), stopped));

        loop {
            tokio::select! {
                signal = signals.next() => match signal {
                    Signal::End => break,
                    Signal::Reload => {
                        tracing::info!("SIGHUP: reloading the runtime files and the admin token");
                        systemd.reload(&node);
                    }
                    Signal::Unused(name) => tracing::info!("ignoring {name}: the agent does not use this signal"),
                },
                exit = node.closed() => return unexpected_exit(exit),
                result = &mut http => {
                    node.leave().await;
                    result?.context("the HTTP server failed, so the node left the cluster")?;
                    bail!("the HTTP server stopped unexpectedly, so the node left the cluster");
                }
            }
        }
        tracing::info!("leaving; a second signal ends the process immediately");
        crate::task::spawn(async move {
            while signals.next().await != Signal::End {}
            print_stderr("annulus: received a second signal; exiting before the node has finished leaving");
            log::finish();
            std::process::exit(1);
        });
        systemd.leaving().await;
        let report = node.leave().await;
        for part in &report.unfinished {
            print_stderr(&format!("annulus: not finished: {}", escape(part)));
        }
        drop(stop);
        http.await??;
        match node.closed().await {
            Exit::Stopped if report.unfinished.is_empty() => Ok(ExitCode::SUCCESS),
            // The shutdown did not finish every step, such as removing the ring entry, so exit with a failure.
            Exit::Stopped => Ok(ExitCode::FAILURE),
            failed @ Exit::Failed { .. } => unexpected_exit(failed),
        }
    }
}

/// Serves HTTP until `stopped` completes. Without a server, it only waits.
async fn serve_http(
    server: Option<http::Server>,
    node: Node,
    stopped: impl Future<Output = ()> + Send + 'static,
) -> Result<(), http::ServeError> {
    match server {
        Some(server) => server.run(node, stopped).await,
        None => {
            stopped.await;
            Ok(())
        }
    }
}

/// Returns the error for a node that ended without a shutdown request.
fn unexpected_exit(exit: Exit) -> anyhow::Result<ExitCode> {
    match exit {
        Exit::Failed { actor, cause } => bail!("the node failed: {}: {}", escape(&actor), escape(&cause)),
        Exit::Stopped => bail!("the node stopped unexpectedly"),
    }
}

/// Makes a write beyond the file size limit (`ulimit -f`) fail like a write to a full disk. Without a handler, SIGXFSZ
/// would end the process as soon as an unrotated log reached the limit.
#[cfg(unix)]
fn catch_sigxfsz() -> std::io::Result<()> {
    /// The signal's number on Linux, the BSDs and macOS.
    const SIGXFSZ: i32 = 25;
    // The handler stays installed after the stream is dropped.
    tokio::signal::unix::signal(tokio::signal::unix::SignalKind::from_raw(SIGXFSZ)).map(drop)
}

#[cfg(not(unix))]
#[expect(clippy::unnecessary_wraps, reason = "as on Unix")]
fn catch_sigxfsz() -> std::io::Result<()> {
    Ok(())
}

/// Starts a runtime with a thread for each core.
pub(crate) fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let built = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    built.map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => anyhow::anyhow!(log::no_thread(&error)),
        _ => anyhow::Error::new(error).context("cannot start the runtime"),
    })
}
