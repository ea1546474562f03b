//! A write to the actors of three instances, beside three bare TCP echoes. Each side has four processes.

use std::convert::Infallible;
use std::process::Command;

use annulus::config::RingConfig;
use annulus::instances::InstanceActors;
use annulus::{Node, NodeBuilder, Operation, RingHandle};
use annulus_testkit::PortLease;
use annulus_testkit::measure::fleet::{Commands, FleetProcess, WAIT_TIMEOUT, node_config};
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::actor::{Echo, Worker};
use crate::{ROUNDS, load};

const RING: &str = "work";
const ACTOR: &str = "worker";
const REPLICAS: usize = 3;

/// Returns an instance at `port`, or else a node that only reads the ring.
fn node(id: &str, seed: Option<&str>, port: Option<u16>) -> NodeBuilder {
    let mut config = node_config(id, seed.map(str::to_owned));
    config.node.address = format!("127.0.0.1:{}", port.unwrap_or(80));
    config.rings = vec![RingConfig::named(RING).with(|ring| ring.join = port.is_some())];
    Node::builder(config)
}

pub(crate) async fn serve(id: &str, seed: Option<&str>) -> Result<()> {
    let port = PortLease::new(1).release()[0];
    let node = node(id, seed, Some(port)).instance_actor(RING, ACTOR).start().await?;
    let ring = node.ring(RING).context("no ring")?;
    let actor = InstanceActors::builder(&ring, ACTOR).actor(|_| async { Ok::<_, Infallible>(Worker) });
    actor.handle::<Echo>().start().await?;
    println!("{}", json!(node.gossip_addr()));
    Commands::from_stdin().next_or_exit().await;
    Ok(())
}

struct Distributor {
    ring: RingHandle,
    replicas: InstanceActors,
}

impl Distributor {
    /// Also waits for the third replica, so that both sides of the comparison do the same work.
    async fn write(&self, text: String) -> Result<String> {
        let expected = &text;
        let write = self.ring.batch(Operation::Write, &[7], |instance, _| {
            let reply = self.replicas.ask(instance, Echo(text.clone()));
            async move {
                // The quorum would hide an error of one replica.
                assert_eq!(reply.await.as_ref(), Ok(expected));
                Ok::<_, Infallible>(())
            }
        });
        let (written, rest) = write.await;
        written?;
        rest.await;
        Ok(text)
    }
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn write(seed: &str) -> Result<()> {
    let node = node("distributor", Some(seed), None).start().await?;
    let ring = node.ring(RING).context("no ring")?;
    ring.wait_for_instances(REPLICAS).await?;
    let replicas = InstanceActors::builder(&ring, ACTOR).start_gateway()?;
    println!("{}", load::measure(Distributor { ring, replicas }, |client, text| client.write(text)).await?);
    Ok(())
}

pub(crate) fn compare() -> Result<()> {
    let mut ours = Vec::new();
    let mut bare = Vec::new();
    for _ in 0..ROUNDS {
        ours.push(annulus_round()?);
        bare.push(tcp_round()?);
    }

    let heads = ["Write", "Writes/s, 64 in flight", "Annulus ÷ this", "Median latency, 1 in flight", "Annulus ÷ this"];
    let mut table = Table::new("quorum", heads);
    let figures = |results: &[Value]| ["rate", "latency"].map(|field| Samples::field(results, field));
    let [our_rate, our_latency] = figures(&ours);
    for (title, results) in [("Annulus, three instances", &ours), ("Three bare TCP echoes", &bare)] {
        let [rate, latency] = figures(results);
        table.row(title, [rate.plain(), our_rate.ratio_to(&rate), latency.time(), our_latency.ratio_to(&latency)]);
    }
    table.print(&format!("Median (range) of {ROUNDS} rounds"));
    Ok(())
}

fn annulus_round() -> Result<Value> {
    let first = Server::start(&["replica", "replica-0"])?;
    let others = (1..REPLICAS).map(|number| Server::start(&["replica", &format!("replica-{number}"), &first.address]));
    let _others = others.collect::<Result<Vec<_>>>()?;
    start(&["distributor", &first.address])?.read_reply()
}

fn tcp_round() -> Result<Value> {
    let servers = (0..REPLICAS).map(|_| Server::start(&["tcp-echo"])).collect::<Result<Vec<_>>>()?;
    let mut arguments = vec!["tcp-caller"];
    arguments.extend(servers.iter().map(|server| server.address.as_str()));
    start(&arguments)?.read_reply()
}

/// A process that has printed its address. It ends when this is dropped.
struct Server {
    address: String,
    _process: FleetProcess,
}

impl Server {
    fn start(arguments: &[&str]) -> Result<Self> {
        let mut process = start(arguments)?;
        let address = process.read_reply()?.as_str().context("no address")?.to_owned();
        Ok(Self { address, _process: process })
    }
}

fn start(arguments: &[&str]) -> Result<FleetProcess> {
    let process = FleetProcess::spawn(Command::new(std::env::current_exe()?).args(arguments))?;
    Ok(process.with_reply_timeout(WAIT_TIMEOUT))
}
