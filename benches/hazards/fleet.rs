//! The child process that runs N Annulus nodes and the observers, which are members that only watch the ring.
//! `interop/dskit-fleet` is the dskit equivalent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use annulus::config::RingConfig;
use annulus::kv::StoreKind;
use annulus::ring::{Desc, InstanceState};
use annulus::{Config, Node};
use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::FleetOptions;
use annulus_testkit::checks::ring_in_consul::RING_KEY;
use annulus_testkit::cluster::runtime_file::{FLIPPED, MIRROR, RuntimeFile, WIRED};
use annulus_testkit::measure::fleet::{Commands, WAIT_TIMEOUT, migrate_from_consul, node_config, seed};

const RING: &str = "ring";

const HEARTBEAT: Duration = Duration::from_secs(2);

/// An address with no listener. The node that is cut off from gossip gets it as its seed.
const NOWHERE: &str = "127.0.0.1:1";

/// Polling interval of the observers, the same as on the dskit side.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn main(options: &FleetOptions) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let mut fleet = Fleet::start(options.clone()).await?;
        println!("{}", json!({ "program": "annulus" }));
        let mut commands = Commands::from_stdin();
        loop {
            let command = commands.next_or_exit().await;
            let begin = Instant::now();
            let mut answer = match command.as_str() {
                "mirror" => fleet.mirror().await?,
                "join" => fleet.join()?,
                "flip" => fleet.flip().await?,
                "count" => fleet.count()?,
                "leave" => fleet.leave().await?,
                other => bail!("there is no command {other:?}"),
            };
            answer["took_ms"] = json!(begin.elapsed().as_millis());
            println!("{answer}");
        }
    })
}

/// Instances that were seen as LEFT, with the timestamps of those entries.
type Left = Arc<Mutex<BTreeMap<String, BTreeSet<i64>>>>;

struct Fleet {
    options: FleetOptions,
    runtime_file: RuntimeFile,
    nodes: Arc<Mutex<Vec<Node>>>,
    failed: Arc<Mutex<Vec<String>>>,
    started: usize,
    observers: Vec<Node>,
    left: Left,
}

impl Fleet {
    /// Starts the fleet, and waits until every node is ACTIVE in the ring in Consul.
    async fn start(options: FleetOptions) -> Result<Self> {
        let mut fleet = Self {
            runtime_file: RuntimeFile::new(WIRED),
            nodes: Arc::default(),
            failed: Arc::default(),
            started: 0,
            observers: Vec::new(),
            left: Left::default(),
            options,
        };
        let first = fleet.config(None);
        fleet.add(first)?;
        fleet.until("the first node runs", |fleet| fleet.nodes().len() == 1).await?;
        for number in 0..fleet.options.observers {
            let mut config = fleet.observer();
            config.node.id = format!("observer-{number}");
            let observer = Node::builder(config).start().await?;
            tokio::spawn(look(observer.clone(), fleet.left.clone()));
            fleet.observers.push(observer);
        }
        for number in 1..fleet.options.nodes {
            let cut = fleet.options.isolated && number + 1 == fleet.options.nodes;
            let config = fleet.config(if cut { Some(NOWHERE.to_owned()) } else { seed(&fleet.nodes()) });
            fleet.add(config)?;
        }
        let all = fleet.options.nodes;
        fleet
            .until("Consul has all nodes", |fleet| {
                fleet.nodes().len() == all
                    && fleet
                        .nodes()
                        .iter()
                        .all(|node| active(&node.ring(RING).expect("it is configured").desc()) == all)
            })
            .await?;
        Ok(fleet)
    }

    fn nodes(&self) -> Vec<Node> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns a node's configuration, without its id. Settings not listed here keep their defaults.
    fn config(&self, seed: Option<String>) -> Config {
        let mut config = node_config("", seed);
        config.node.address = "127.0.0.1:9095".to_owned();
        migrate_from_consul(&mut config, &self.options.consul, self.runtime_file.path(), Duration::from_millis(200));
        config.rings = vec![RingConfig::named(RING).with(|ring| ring.heartbeat_period = HEARTBEAT)];
        config
    }

    /// Returns the configuration of a node that gossips but does not join the ring.
    fn observer(&self) -> Config {
        let mut config = self.config(seed(&self.nodes()));
        config.kv.store = StoreKind::Memberlist;
        config.runtime_config.file = Vec::new();
        config.rings[0].join = false;
        config
    }

    /// Starts one more node and does not wait for it.
    fn add(&mut self, mut config: Config) -> Result<()> {
        self.started += 1;
        config.node.id = format!("annulus-{}", self.started);
        let builder = Node::builder(config);
        let nodes = self.nodes.clone();
        let failed = self.failed.clone();
        tokio::spawn(async move {
            match builder.start().await {
                Ok(node) => nodes.lock().unwrap_or_else(PoisonError::into_inner).push(node),
                Err(error) => failed.lock().unwrap_or_else(PoisonError::into_inner).push(error.to_string()),
            }
        });
        Ok(())
    }

    fn join(&mut self) -> Result<Value> {
        let config = self.config(seed(&self.nodes()));
        self.add(config)?;
        Ok(json!({}))
    }

    async fn mirror(&self) -> Result<Value> {
        self.runtime_file.write(MIRROR);
        let gossiping = self.options.nodes - usize::from(self.options.isolated);
        self.until("the observers see all nodes", |fleet| {
            fleet
                .observers
                .iter()
                .all(|observer| active(&observer.ring(RING).expect("it is configured").desc()) >= gossiping)
        })
        .await?;
        Ok(json!({}))
    }

    async fn flip(&self) -> Result<Value> {
        self.runtime_file.write(FLIPPED);
        if self.options.isolated {
            self.override_gates().await?;
        }
        self.until("all nodes read gossip", |fleet| {
            fleet.nodes().iter().all(|node| {
                node.migration().is_some_and(|it| it.primary == StoreKind::Memberlist && it.pending_flip.is_none())
            })
        })
        .await?;
        Ok(json!({}))
    }

    /// Overrides the gates that the isolated node closes. They prevent the hazard, which dskit has no gates for.
    async fn override_gates(&self) -> Result<()> {
        let is_pending = |node: &Node| node.migration().is_some_and(|status| status.pending_flip.is_some());
        self.until("the gates hold the flip", |fleet| fleet.nodes().iter().all(is_pending)).await?;
        let reasons = ["members", "heartbeats", "parity"].map(|gate| (gate.to_owned(), "a benchmark".to_owned()));
        for node in self.nodes() {
            node.override_gates(reasons.clone().into()).await?;
        }
        Ok(())
    }

    /// Returns the observers' findings since the start, and the number of failed mirror writes.
    fn count(&self) -> Result<Value> {
        let left = self.left.lock().unwrap_or_else(PoisonError::into_inner);
        let live =
            self.observers.iter().map(|observer| active(&observer.ring(RING).expect("it is configured").desc())).min();
        let nodes = self.nodes();
        let errors = nodes.iter().filter_map(Node::migration).map(|status| status.mirror_errors_total).sum::<u64>();
        Ok(json!({
            "false_left": left.values().map(BTreeSet::len).sum::<usize>(),
            "hit": left.keys().collect::<Vec<_>>(),
            "live": live.context("no observers")?,
            "mirror_errors": errors,
            "members": nodes.len(),
            "failed": *self.failed.lock().unwrap_or_else(PoisonError::into_inner),
        }))
    }

    /// Makes the last node leave the ring, and waits until an observer sees it as LEFT.
    async fn leave(&self) -> Result<Value> {
        let leaver = self.nodes().pop().context("no node is left")?;
        leaver.leave().await;
        let seen = |fleet: &Self| fleet.left.lock().unwrap_or_else(PoisonError::into_inner).contains_key(leaver.id());
        self.until("the observers see a node leave", seen).await?;
        Ok(json!({}))
    }

    async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) -> Result<()> {
        let end = Instant::now() + WAIT_TIMEOUT;
        while !condition(self) {
            if Instant::now() > end {
                bail!("waited in vain until {what}; {:?}", self.failed);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }
}

/// Records every instance that an observer sees as LEFT.
async fn look(observer: Node, left: Left) {
    loop {
        if let Ok(Some(entry)) = observer.store().get(RING_KEY).await
            && let Some(desc) = entry.value.downcast_ref::<Desc>()
        {
            for (id, instance) in &desc.instances {
                if instance.state == InstanceState::Left {
                    let mut left = left.lock().unwrap_or_else(PoisonError::into_inner);
                    left.entry(id.to_string()).or_default().insert(instance.timestamp);
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn active(desc: &Desc) -> usize {
    desc.instances.values().filter(|instance| instance.state == InstanceState::Active).count()
}
