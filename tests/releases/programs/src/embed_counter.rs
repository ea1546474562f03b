//! A counter service on actix-web, with one actor per shard. Any instance accepts a request and forwards it to the
//! instance that runs the counter's shard. See `docs/sharding.md`.
//!
//! Without leases, counters live in memory and are saved to a shared directory when their shard moves. They survive
//! scaling and restarts, but a crash loses the additions since the last move.
//!
//! ```text
//! cargo run -p embed_counter -- a 9001 7001 --directory /tmp/counters &
//! cargo run -p embed_counter -- b 9002 7002 127.0.0.1:7001 --directory /tmp/counters &
//! curl -X POST http://127.0.0.1:9001/counters/apples    # {"value":1,"node":"a",…}, also at port 9002
//! annulus shards drain --node http://127.0.0.1:9001/annulus
//! curl http://127.0.0.1:9001/counters/apples            # {"value":1,"node":"b",…}
//! ```
//!
//! With leases in etcd or Consul, every addition is written to PostgreSQL before it is acknowledged. The shard's epoch
//! fences the write, so an owner that was paused or cut off cannot overwrite the work of its successor.
//!
//! ```text
//! cargo run -p embed_counter -- a 9001 7001 --etcd 127.0.0.1:2379 --postgres postgresql://me@localhost/counters
//! ```
//!
//! With `--config`, a file selects the stores of the ring `servers` and of the leases, so the service can change both
//! as in `docs/migration.md`. It then also runs a singleton.

mod actor;
mod database;
mod storage;

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use actix::Addr;
use actix_web::error::{ErrorNotFound, ErrorServiceUnavailable};
use actix_web::http::Method;
use actix_web::{App, HttpRequest, HttpServer, route, web};
use annulus::config::{Config, RingConfig};
use annulus::sharding::{LeaseStore, OwnedShard, Sharding};
use annulus::stores::consul::{ConsulBackend, ConsulOptions};
use annulus::stores::etcd::{EtcdBackend, EtcdOptions};
use annulus::{Exit, Node, key_hash};
use annulus_kubernetes::KubernetesBackend;
use anyhow::Context as _;
use clap::{ArgGroup, Parser};
use http::request::Parts;
use serde::Serialize;

use crate::embed_counter::actor::{Add, Counters, Get};
use crate::embed_counter::database::Database;
use crate::embed_counter::storage::Storage;

/// The number of shards. It cannot change once there is data.
const SHARDS: u32 = 64;

/// A sharded counter service.
#[derive(Parser)]
#[command(group(ArgGroup::new("mode").required(true).args(["directory", "etcd", "consul", "config"])))]
struct Arguments {
    /// This instance's name.
    id: String,
    /// The port for requests.
    http_port: u16,
    /// The port for gossip.
    gossip_port: u16,
    /// The gossip addresses of other instances, in addition to those in the configuration file.
    seeds: Vec<String>,
    /// Run without leases, and save shards in this directory, which all instances share.
    #[arg(long, conflicts_with_all = ["postgres", "lease"])]
    directory: Option<PathBuf>,
    /// Keep leases in etcd at this address.
    #[arg(long, requires = "postgres")]
    etcd: Option<String>,
    /// Keep leases in Consul at this address.
    #[arg(long, requires = "postgres")]
    consul: Option<String>,
    /// Read the stores and the ring `servers` from this configuration file. Requires --postgres.
    #[arg(long, requires = "postgres")]
    config: Option<PathBuf>,
    /// Register the cluster of this kubeconfig file as the store `kubernetes`.
    #[arg(long, requires = "config")]
    kubeconfig: Option<PathBuf>,
    /// Write counters to the PostgreSQL database at this URL.
    #[arg(long)]
    postgres: Option<String>,
    /// The duration of a lease, in seconds.
    #[arg(long, default_value_t = 10)]
    lease: u64,
}

impl Arguments {
    fn node_config(&self, address: SocketAddr) -> anyhow::Result<Config> {
        let builder = Config::builder(&self.id);
        let builder = match &self.config {
            None => builder.ring_with(RingConfig::named("servers").with(|ring| ring.replication_factor = 1)),
            Some(file) => {
                let loader = Config::loader().custom_stores(["kubernetes"]).file(file);
                let loaded =
                    loader.set(format!("node.id={}", self.id)).set(format!("node.address={address}")).load()?;
                builder.with(|config| *config = loaded.config)
            }
        };
        Ok(builder
            .bind(address.ip(), self.gossip_port)
            .with(|config| config.memberlist.join_members.extend_from_slice(&self.seeds))
            .address(address.to_string())
            .build()?)
    }

    fn lease_store(&self) -> anyhow::Result<Option<LeaseStore>> {
        Ok(match (self.etcd.clone(), self.consul.clone()) {
            (Some(host), _) => {
                Some(EtcdBackend::new(EtcdOptions { endpoints: vec![host], ..Default::default() })?.into())
            }
            (_, Some(host)) => Some(ConsulBackend::new(ConsulOptions { host, ..Default::default() })?.into()),
            (None, None) => self.config.is_some().then(LeaseStore::node),
        })
    }

    async fn storage(&self) -> anyhow::Result<Storage> {
        match (&self.postgres, &self.directory) {
            (Some(url), _) => {
                Ok(Storage::Postgres(Database::connect(url).await.context("cannot use PostgreSQL")?.into()))
            }
            (None, directory) => Storage::directory(directory.clone().context("--directory is missing")?).await,
        }
    }
}

/// A counter's value, and where it was served.
#[derive(Serialize)]
struct Reply {
    value: i64,
    node: String,
    shard: u32,
    epoch: u64,
}

/// Returns the counter that a path names. The routing layer and the handler must derive the same key.
fn counter_name(path: &str) -> Option<&str> {
    path.strip_prefix("/counters/")
}

/// Reads a counter (GET) or adds one to it (POST). Runs on the instance that runs the counter's shard.
#[route("/counters/{name}", method = "GET", method = "POST")]
async fn counter(
    request: HttpRequest,
    node: web::Data<Node>,
    sharding: web::Data<Sharding<Addr<Counters>>>,
) -> actix_web::Result<web::Json<Reply>> {
    let name = counter_name(request.uri().path()).ok_or_else(|| ErrorNotFound("no such counter"))?.to_owned();
    // A planned handoff of the shard to another node waits until `actor` is dropped.
    let actor = sharding.local(key_hash(&name)).map_err(ErrorServiceUnavailable)?;
    let sent = if request.method() == Method::POST { actor.send(Add(name)).await } else { actor.send(Get(name)).await };
    let value = sent.map_err(ErrorServiceUnavailable)?.map_err(ErrorServiceUnavailable)?;
    let shard = actor.guard().shard();
    let epoch = actor.guard().epoch();
    Ok(web::Json(Reply { value, node: node.id().to_owned(), shard, epoch }))
}

/// Logs the health of the cluster every minute, on one instance at a time.
async fn report(node: Node, lease: OwnedShard) {
    tracing::info!(node = %node.id(), epoch = lease.epoch(), "starting the reporter");
    loop {
        tokio::time::sleep(Duration::from_secs(60)).await;
        tracing::info!("{}", node.verdict().summary);
    }
}

#[actix_web::main]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let signal = stop_signal()?;
    let storage = Rc::new(arguments.storage().await?);
    // Listen before joining, because peers forward requests here as soon as a shard starts.
    let listener = TcpListener::bind(("127.0.0.1", arguments.http_port)).context("cannot listen for requests")?;

    let mut node = Node::builder(arguments.node_config(listener.local_addr()?)?);
    if let Some(file) = &arguments.kubeconfig {
        node = node.backend("kubernetes", KubernetesBackend::from_kubeconfig(file).await?);
    }
    let node = node.start().await?;
    if node.gossip_addr().is_some() {
        node.announce_api(format!("http://{}/annulus", listener.local_addr()?)).await?;
    }

    let ring = node.ring("servers").context("the configuration has no ring named servers")?;
    let mut builder = Sharding::builder(&ring, "counters", SHARDS);
    if let Some(store) = arguments.lease_store()? {
        builder = builder.leases(store, Duration::from_secs(arguments.lease));
    }
    let id = arguments.id;
    let sharding = builder.start_actors(move |shard| Counters::load(id.clone(), shard, storage.clone())).await?;

    let reporting = node.clone();
    let job = move |lease| report(reporting.clone(), lease);
    let _reporter = match arguments.config {
        Some(_) => Some(Sharding::singleton(&ring, "reporter", LeaseStore::node(), job).await?),
        None => None,
    };

    // Requests without a key, such as those for the pages under /annulus/, are served locally.
    let layer = sharding.route(|request: &Parts| counter_name(request.uri.path()).map(key_hash));
    let shared = web::Data::new(node.clone());
    let sharding = web::Data::new(sharding);
    let app = move || {
        let pages = web::scope("/annulus").service(annulus::http::actix::scope(&shared));
        App::new().app_data(shared.clone()).app_data(sharding.clone()).service((counter, pages)).wrap(layer.clone())
    };

    // The node hands over its shards and leaves before the server stops. Until then, the server keeps forwarding
    // requests.
    let running = node.clone();
    let left = async move { drop(running.run_until(signal).await) };
    HttpServer::new(app).workers(2).shutdown_signal(left).listen(listener)?.run().await?;
    if let exit @ Exit::Failed { .. } = node.closed().await {
        anyhow::bail!("{exit}");
    }
    Ok(())
}

/// Returns a future that completes on SIGTERM or Ctrl-C.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = tokio::signal::windows::ctrl_close()?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_in_the_configuration_file_are_kept() -> anyhow::Result<()> {
        let file = tempfile::Builder::new().suffix(".yaml").tempfile()?;
        std::fs::write(&file, "memberlist: { join_members: ['127.0.0.1:7002'] }")?;
        let path = file.path().to_string_lossy();
        let command = ["embed_counter", "a", "9001", "7001", "127.0.0.1:7003", "--postgres", "url", "--config", &path];
        let config = Arguments::try_parse_from(command)?.node_config("127.0.0.1:9001".parse()?)?;
        assert_eq!(config.memberlist.join_members, ["127.0.0.1:7002", "127.0.0.1:7003"]);
        Ok(())
    }
}
