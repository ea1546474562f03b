//! Runs one process of the log service. See `README.md`.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use actix_web::{App, HttpServer, web};
use annulus::Config;
use anyhow::{Context as _, Result, anyhow, ensure};
use clap::{Parser, ValueEnum};
use ingester::http;
use ingester::import::open_store;
use ingester::replication;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Role {
    /// Stores lines.
    Ingester,
    /// Writes clients' lines to the ingesters.
    Distributor,
    /// Reads lines from the ingesters.
    Querier,
}

/// A replicated log service.
#[derive(Parser)]
struct Arguments {
    /// This process's part in the service.
    role: Role,
    /// A name that is unique, and stays the same through restarts.
    id: String,
    /// The address for HTTP.
    #[arg(long)]
    http: SocketAddr,
    /// The address at which the other processes reach this ingester.
    #[arg(long, required_if_eq("role", "ingester"))]
    address: Option<SocketAddr>,
    /// This ingester's zone.
    #[arg(long, required_if_eq("role", "ingester"))]
    zone: Option<String>,
    /// The port for gossip, on the host of --http.
    #[arg(long, default_value_t = 0)]
    gossip: u16,
    /// The gossip addresses of some ingesters.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003")]
    join: Vec<String>,
    /// Keep the ring in Consul at this address, instead of in gossip.
    #[arg(long)]
    consul: Option<String>,
    /// A configuration file with further settings of the node, such as those of a migration.
    #[arg(long)]
    config: Option<PathBuf>,
    /// The directory in which each process has a folder.
    #[arg(long, default_value = "ingester-data")]
    data: PathBuf,
    /// The ingester's folder comes from a backup or another ingester. It keeps its lines, and joins as a new disk.
    #[arg(long)]
    restored: bool,
}

impl Arguments {
    fn folder(&self) -> PathBuf {
        self.data.join(&self.id)
    }

    fn node_config(&self) -> Result<Config> {
        // Beyond loopback, the gossip key comes from ANNULUS__MEMBERLIST__ENCRYPTION_KEYS.
        let mut loader = Config::loader().environment().set(format!("node.id={}", self.id));
        if let Some(file) = &self.config {
            loader = loader.file(file);
        }
        if let Some(host) = &self.consul {
            loader = loader.set("kv.store=consul").set(format!("kv.consul.host={host}"));
        }
        let mut config = loader.load()?.config;
        config.node.address = self.address.map(|address| address.to_string()).unwrap_or_default();
        config.node.zone = self.zone.clone().unwrap_or_default();
        config.node.data_dir = self.folder().display().to_string();
        config.memberlist.bind_addr = vec![self.http.ip()];
        config.memberlist.bind_port = self.gossip;
        config.memberlist.join_members.clone_from(&self.join);
        Ok(config)
    }
}

#[actix_web::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    tracing_subscriber::fmt().init();
    let mut sigterm = signal(SignalKind::terminate())?;
    let listener = TcpListener::bind(arguments.http).context("cannot listen for HTTP")?;
    std::fs::create_dir_all(arguments.folder()).context("cannot create the data directory")?;

    let store = match arguments.role {
        Role::Ingester => Some(open_store(&arguments.folder(), arguments.restored).await?),
        Role::Distributor | Role::Querier => None,
    };
    let service = web::Data::new(replication::start(arguments.node_config()?, store).await?);
    let node = service.node.clone();

    // Serve the role's routes, and the node's pages and API for the command `annulus`.
    let routes = match arguments.role {
        Role::Ingester => http::ingester,
        Role::Distributor => http::distributor,
        Role::Querier => http::querier,
    };
    let app = move || {
        let pages = web::scope("/annulus").service(annulus::http::actix::scope(&service.node));
        App::new().app_data(service.clone()).configure(routes).service(pages)
    };
    let server = HttpServer::new(app).disable_signals().shutdown_timeout(1).listen(listener)?.run();
    let server_handle = server.handle();
    actix::spawn(server);
    if node.gossip_addr().is_some() {
        node.announce_api(format!("http://{}/annulus", arguments.http)).await?;
    }

    // Stop on SIGTERM or Ctrl-C. The exit code 0 means that the disk may be deleted, except after `DELETE /removal`.
    let stop = async {
        tokio::select! {
            _ = sigterm.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    let report = node.run_until(stop).await.map_err(|exit| anyhow!("{exit}"))?;
    server_handle.stop(true).await;
    ensure!(report.unfinished.is_empty(), "the node did not leave cleanly: {}", report.unfinished.join("; "));
    Ok(())
}
