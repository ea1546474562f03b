//! The child process that runs N Annulus nodes. `interop/memberlist-bench` runs the same phases with memberlist.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use annulus::config::{Compression, Profile};
use annulus::swim::MemberState;
use annulus::{Config, Node, NodeEvent};
use annulus_testkit::measure::fleet::{Commands, live_count, node_config};
use annulus_testkit::measure::process_stats::{Memory, cpu_seconds, loopback};
use anyhow::{Context, Result, bail};
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use tokio::task::LocalSet;

use crate::victims::{Death, unix_seconds};
use crate::{ClusterOptions, Threads};

const PORT: u16 = 7946;

/// Polling interval for member lists, the same as on the memberlist side.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) fn main(first: usize, nodes: usize, options: &ClusterOptions) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        let mut commands = Commands::from_stdin();
        let before = Memory::now()?;
        let mut cluster = Cluster::start(first..first + nodes, options).await?;
        let (death_sender, deaths) = mpsc::channel();
        println!(
            "{}",
            json!({
                "program": "annulus",
                "nodes": nodes,
                "profile": options.profile,
                "compression": options.compression,
                "threads": format!("{:?}", options.threads).to_lowercase(),
            })
        );
        loop {
            let command = commands.next_or_exit().await;
            let words: Vec<&str> = command.split_whitespace().collect();
            let answer = match words[..] {
                ["storm"] => cluster.storm(options.limit).await?,
                ["idle", seconds] => {
                    let mut answer = cluster.idle(Duration::from_secs(seconds.parse()?)).await?;
                    let after = Memory::now()?;
                    answer["rss_kb"] = json!((after.resident - before.resident) / nodes as f64);
                    answer["anon_kb"] = json!((after.anonymous - before.anonymous) / nodes as f64);
                    answer
                }
                ["leave"] => json!({ "left_ms": cluster.the_last_leaves(options.limit).await? }),
                ["join"] => {
                    for node in &cluster.nodes {
                        node.join(vec![SocketAddr::from((address(0)?, PORT))]).await?;
                    }
                    json!({})
                }
                ["record"] => {
                    cluster.record_deaths(&death_sender);
                    json!({})
                }
                ["knows", name] => {
                    let knows = |node| matches!(state(node, name), Some(MemberState::Alive | MemberState::Suspect));
                    json!({ "knows": cluster.nodes.iter().map(knows).collect::<Vec<_>>() })
                }
                ["deaths"] => json!({ "deaths": deaths.try_iter().collect::<Vec<_>>() }),
                _ => bail!("there is no command {command:?}"),
            };
            println!("{answer}");
        }
    })
}

struct Cluster {
    nodes: Vec<Node>,
}

pub(crate) fn name(index: usize) -> String {
    format!("node-{index:03}")
}

fn address(index: usize) -> Result<Ipv4Addr> {
    Ok(Ipv4Addr::new(127, 1, u8::try_from(index / 200)?, u8::try_from(1 + index % 200)?))
}

fn config(index: usize, options: &ClusterOptions) -> Result<Config> {
    let mut config = node_config(&name(index), None);
    config.node.address = format!("{}:80", address(index)?);
    let memberlist = &mut config.memberlist;
    memberlist.bind_addr = vec![IpAddr::V4(address(index)?)];
    memberlist.bind_port = PORT;
    memberlist.profile = match options.profile.as_str() {
        "lan" => Profile::Lan,
        "local" => Profile::Local,
        "wan" => Profile::Wan,
        "grafana" => Profile::Grafana,
        other => bail!("there is no profile {other}"),
    };
    memberlist.compression = match options.compression.as_str() {
        "none" => Compression::None,
        "lzw" => Compression::Lzw,
        "snappy" => Compression::Snappy,
        other => bail!("there is no compression {other}"),
    };
    Ok(config)
}

impl Cluster {
    async fn start(indices: Range<usize>, options: &ClusterOptions) -> Result<Self> {
        let mut nodes = Vec::with_capacity(indices.len());
        for index in indices {
            let builder = Node::builder(config(index, options)?);
            nodes.push(match options.threads {
                Threads::Shared => builder.start_local()?,
                Threads::Own => builder.start().await?,
            });
        }
        Ok(Self { nodes })
    }

    /// Joins all nodes to the first one at once, and waits until every node sees all others.
    async fn storm(&self, limit: Duration) -> Result<Value> {
        let (bytes, _) = loopback()?;
        let cpu = cpu_seconds()?;
        let start = Instant::now();
        for node in &self.nodes[1..] {
            tokio::spawn(join(node.clone(), SocketAddr::from((address(0)?, PORT))));
        }
        let mut complete = vec![0.0; self.nodes.len()];
        while complete.contains(&0.0) && start.elapsed() < limit {
            tokio::time::sleep(POLL_INTERVAL).await;
            for (node, complete) in self.nodes.iter().zip(&mut complete) {
                if *complete == 0.0 && live_count(node) >= self.nodes.len() {
                    *complete = milliseconds(start);
                }
            }
        }
        Ok(json!({
            "joined_ms": complete,
            "join_cpu_s": cpu_seconds()? - cpu,
            "join_mb": (loopback()?.0 - bytes) / 1e6,
        }))
    }

    /// Forwards each node's future [`NodeEvent::MemberFailed`] events to `deaths`.
    fn record_deaths(&self, deaths: &mpsc::Sender<Death>) {
        for (observer, node) in self.nodes.iter().enumerate() {
            let mut events = node.events();
            let deaths = deaths.clone();
            tokio::spawn(async move {
                while let Some(event) = events.next().await {
                    if let NodeEvent::MemberFailed { name } = event {
                        let _ = deaths.send(Death { observer, member: name, unix_seconds: unix_seconds() });
                    }
                }
            });
        }
    }

    /// Measures the cost of an idle cluster.
    async fn idle(&self, length: Duration) -> Result<Value> {
        let (bytes, packets) = loopback()?;
        let cpu = cpu_seconds()?;
        let start = Instant::now();
        tokio::time::sleep(length).await;
        let (bytes_after, packets_after) = loopback()?;
        let node_seconds = self.nodes.len() as f64 * start.elapsed().as_secs_f64();
        Ok(json!({
            "idle_cpu_ms_per_s": (cpu_seconds()? - cpu) * 1e3 / node_seconds,
            "idle_bytes_per_s": (bytes_after - bytes) / node_seconds,
            "idle_packets_per_s": (packets_after - packets) / node_seconds,
        }))
    }

    /// Makes the last node leave. Returns, for each other node, the milliseconds until it saw the leave, or 0 if it did
    /// not within `limit`.
    async fn the_last_leaves(&mut self, limit: Duration) -> Result<Value> {
        let leaver = self.nodes.pop().context("no node is left")?;
        let name = leaver.id().to_owned();
        let start = Instant::now();
        tokio::spawn(async move { leaver.leave().await });
        let mut gone = vec![0.0; self.nodes.len()];
        while gone.contains(&0.0) && start.elapsed() < limit {
            tokio::time::sleep(POLL_INTERVAL).await;
            for (node, gone) in self.nodes.iter().zip(&mut gone) {
                if *gone == 0.0 && state(node, &name).is_none_or(|state| state == MemberState::Left) {
                    *gone = milliseconds(start);
                }
            }
        }
        Ok(json!(gone))
    }
}

/// Retries joining through `seed` until it succeeds, as the memberlist benchmark does.
async fn join(node: Node, seed: SocketAddr) {
    while node.join(vec![seed]).await.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn state(node: &Node, name: &str) -> Option<MemberState> {
    let members = node.members();
    let place = members.list.binary_search_by(|member| member.name.as_str().cmp(name)).ok()?;
    Some(members.list[place].state)
}

fn milliseconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}
