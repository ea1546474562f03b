//! The child process that runs N Annulus nodes. `interop/dskit-mirror` implements the same commands with dskit.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use annulus::clock::Now;
use annulus::config::RingConfig;
use annulus::kv::{StoreKind, Value as Stored};
use annulus::ring::Desc;
use annulus::{Config, Node, Operation, RingHandle};
use annulus_core::kv::CasAction;
use annulus_core::ring::Instance;
use annulus_testkit::cluster::runtime_file::{FLIPPED, MIRROR};
use annulus_testkit::measure::fleet::{Commands, live_count, migrate_from_consul, node_config, seed};
use anyhow::{Context, Result, bail, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::placeholders::Members;
use crate::{FleetOptions, RELOAD};

const RING: &str = "bench";
const KEY: &str = "collectors/ring";

/// The gates wait for two mirrored heartbeats of each placeholder, after the last copy of the ring.
const WAIT_TIMEOUT: Duration = Duration::from_secs(240);

/// Runs the fleet until the standard input ends.
pub(crate) fn main(options: &FleetOptions) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let fleet = runtime.block_on(Fleet::start(options))?;
    let _members = Members::start((options.nodes..options.instances).map(name), seed(&fleet.nodes))?;
    fleet.wait(|node| live_count(node) >= options.instances)?;
    println!("{}", json!({ "program": "annulus" }));
    let mut commands = Commands::from_stdin();
    loop {
        let line = runtime.block_on(commands.next_or_exit());
        let words: Vec<&str> = line.split_whitespace().collect();
        let answer = match words[..] {
            ["measure", seconds] => {
                let length = Duration::from_secs_f64(seconds.parse()?);
                fleet.measure(|| {
                    std::thread::sleep(length);
                    Ok(())
                })?
            }
            ["mirror"] => {
                fleet.tell(MIRROR)?;
                fleet.wait(|node| node.preflight().is_some_and(|preflight| preflight.safe))?;
                json!({})
            }
            ["flip"] => fleet.flip()?,
            _ => bail!("there is no command {line:?}"),
        };
        println!("{answer}");
    }
}

struct Fleet {
    nodes: Vec<Node>,
    runtime_file: PathBuf,
    writes: Arc<Mutex<Writes>>,
}

/// The compare-and-swap latencies recorded during one measurement, in milliseconds.
#[derive(Default)]
struct Writes {
    took: Vec<f64>,
    failed: u64,
}

impl Fleet {
    async fn start(options: &FleetOptions) -> Result<Self> {
        let mut nodes: Vec<Node> = Vec::new();
        for index in 0..options.nodes {
            let config = config(index, options, seed(&nodes));
            nodes.push(Node::builder(config).start().await?);
            if index == 0 {
                fill(&nodes[0], options.instances).await?;
            }
        }
        let fleet = Self { nodes, runtime_file: options.runtime.clone(), writes: Arc::default() };
        fleet.wait(|node| {
            let complete = node.ring(RING).expect("it is configured").desc().instances.len() >= options.instances;
            complete && live_count(node) >= options.nodes
        })?;
        for (index, node) in fleet.nodes.iter().enumerate() {
            let ids = (index..options.instances).step_by(options.nodes).map(|index| name(index).into()).collect();
            tokio::spawn(heartbeats(node.clone(), ids, options.heartbeat, fleet.writes.clone()));
        }
        Ok(fleet)
    }

    fn wait(&self, condition: impl Fn(&Node) -> bool) -> Result<()> {
        let began = Instant::now();
        for node in &self.nodes {
            while !condition(node) {
                let gates = node.preflight().map(|said| said.gates);
                ensure!(began.elapsed() < WAIT_TIMEOUT, "{} is not ready: {gates:?}", node.id());
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        Ok(())
    }

    fn tell(&self, text: &str) -> Result<()> {
        write_whole(&self.runtime_file, text)
    }

    fn flip(&self) -> Result<Value> {
        let before = self.owners();
        let mut took = Duration::ZERO;
        let mut answer = self.measure(|| {
            let changed = Instant::now();
            self.tell(FLIPPED)?;
            self.wait(|node| node.migration().is_some_and(|status| status.primary == StoreKind::Memberlist))?;
            took = changed.elapsed();
            std::thread::sleep(Duration::from_secs(1));
            Ok(())
        })?;
        let after = self.owners();
        answer["flip_ms"] = json!(took.as_secs_f64() * 1e3);
        answer["owners_moved"] = json!(before.iter().zip(&after).filter(|(before, after)| before != after).count());
        let swaps = self.nodes.iter().filter_map(|node| node.migration()?.last_flip_took_ms);
        answer["swap_ms_max"] = json!(swaps.max());
        answer["generations"] =
            json!(self.nodes.iter().filter_map(|node| Some(node.migration()?.generation)).sum::<u64>());
        Ok(answer)
    }

    /// Runs `something`, and returns the counts and latencies of the writes and lookups made in the meantime.
    fn measure(&self, something: impl FnOnce() -> Result<()>) -> Result<Value> {
        self.take_writes();
        let stop = Arc::new(AtomicBool::new(false));
        let rings: Vec<RingHandle> = self.nodes.iter().map(|node| node.ring(RING).expect("it is configured")).collect();
        let thread = std::thread::spawn({
            let stop = stop.clone();
            move || look_up(&rings, &stop)
        });
        let done = something();
        stop.store(true, Ordering::Relaxed);
        let Ok((mut lookups, failed)) = thread.join() else { bail!("lookups ended early") };
        done?;
        let mut writes = self.take_writes();
        Ok(json!({
            "lookups": lookups.len(),
            "lookups_failed": failed,
            "lookup_p50_ns": at(&mut lookups, 0.5),
            "lookup_p99_ns": at(&mut lookups, 0.99),
            "lookup_p999_ns": at(&mut lookups, 0.999),
            "lookup_max_ns": at(&mut lookups, 1.0),
            "cas": writes.took.len(),
            "cas_failed": writes.failed,
            "cas_p50_ms": at(&mut writes.took, 0.5),
            "cas_p99_ms": at(&mut writes.took, 0.99),
        }))
    }

    fn take_writes(&self) -> Writes {
        self.writes.lock().map(|mut writes| std::mem::take(&mut *writes)).unwrap_or_default()
    }

    /// Returns the owners of a sample of keys, as seen by each node.
    fn owners(&self) -> Vec<String> {
        let sample = |ring: RingHandle| {
            (0..1024_u32).map(move |number| match ring.get(number.wrapping_mul(0x9E37_79B9), Operation::Write) {
                Ok(set) => set.ids().collect::<Vec<_>>().join(","),
                Err(error) => error.to_string(),
            })
        };
        self.nodes.iter().flat_map(|node| sample(node.ring(RING).expect("it is configured"))).collect()
    }
}

fn name(index: usize) -> String {
    format!("node-{index}")
}

fn config(index: usize, options: &FleetOptions, seed: Option<String>) -> Config {
    let mut config = node_config(&name(index), seed);
    migrate_from_consul(&mut config, &options.consul, options.runtime.display().to_string(), RELOAD);
    config.rings = vec![RingConfig::named(RING).with(|ring| {
        // The benchmark writes the heartbeats so that it can time them.
        ring.join = false;
        ring.zone_awareness_enabled = true;
        ring.heartbeat_timeout = Duration::from_secs(3600);
    })];
    config
}

/// Registers the nodes' instances, and placeholders that fill the ring.
async fn fill(node: &Node, instances: usize) -> Result<()> {
    let mut random = SmallRng::seed_from_u64(1);
    let now = Now::read().unix_secs();
    let instance = |index: usize| {
        let mut instance = Instance {
            addr: format!("10.0.{}.{}:9095", index / 250, index % 250).into(),
            timestamp: now,
            registered_timestamp: now,
            zone: format!("zone-{}", index % 3).into(),
            tokens: (0..128).map(|_| random.random()).collect(),
            ..Instance::default()
        };
        instance.normalize();
        (name(index).as_str().into(), instance)
    };
    let desc = Desc { instances: (0..instances).map(instance).collect(), ..Desc::default() };
    node.store().cas(KEY, Box::new(move |_| CasAction::Write(Stored::new(desc.clone())))).await?;
    Ok(())
}

/// Writes a heartbeat every `period`, for each of the instances `ids` in turn, and records each write in `writes`.
async fn heartbeats(node: Node, ids: Vec<Arc<str>>, period: Duration, writes: Arc<Mutex<Writes>>) {
    tokio::time::sleep(period.mul_f64(rand::random())).await;
    let mut ticks = tokio::time::interval(period);
    // Skip missed heartbeats, as the dskit side does.
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    for id in ids.iter().cycle() {
        ticks.tick().await;
        let began = Instant::now();
        let id = Arc::clone(id);
        let heartbeat = move |stored: Option<&Stored>| {
            let Some(mut desc) = stored.and_then(|value| value.downcast_ref::<Desc>()).cloned() else {
                return CasAction::Abort("there is no ring".to_owned());
            };
            match desc.instances.get_mut(&id) {
                Some(mut instance) => instance.timestamp = Now::read().unix_secs().max(instance.timestamp + 1),
                None => return CasAction::Abort("we are not in the ring".to_owned()),
            }
            CasAction::Write(Stored::new(desc))
        };
        let done = node.store().cas(KEY, Box::new(heartbeat)).await;
        let Ok(mut writes) = writes.lock() else { return };
        match done {
            Ok(_) => writes.took.push(began.elapsed().as_secs_f64() * 1e3),
            Err(_) => writes.failed += 1,
        }
    }
}

/// Looks up 50 random keys per millisecond, rotating over the nodes. Returns the latencies in nanoseconds and the
/// number of failures.
fn look_up(rings: &[RingHandle], stop: &AtomicBool) -> (Vec<f64>, u64) {
    let mut took = Vec::new();
    let mut failed = 0;
    let mut random = SmallRng::seed_from_u64(2);
    for ring in rings.iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        for _ in 0..50 {
            let key = random.random();
            let began = Instant::now();
            let set = ring.get(key, Operation::Write);
            took.push(began.elapsed().as_nanos() as f64);
            failed += u64::from(set.is_ok_and(|set| !set.is_empty())) ^ 1;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    (took, failed)
}

fn at(values: &mut [f64], share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    let index = ((values.len() as f64 * share) as usize).min(values.len().saturating_sub(1));
    values.get(index).copied().unwrap_or(0.0)
}

/// Replaces a file atomically, by renaming.
pub(crate) fn write_whole(path: &Path, text: &str) -> Result<()> {
    let fresh = path.with_extension("new");
    std::fs::write(&fresh, text).with_context(|| fresh.display().to_string())?;
    std::fs::rename(&fresh, path).with_context(|| path.display().to_string())
}
