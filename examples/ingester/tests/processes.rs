//! Runs the service as real processes under load. No request may fail, and no acknowledged line may be missing.
//!
//! `tests/whole_product/ingesters.rs` has many more operations and faults, in virtual time.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix_web::error::ErrorServiceUnavailable;
use actix_web::{App, HttpServer, post, web};
use annulus::sharding::ShardRouter;
use annulus::{Config, Node, key_hash};
use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::{PortLease, http_client, wait_until};
use ingester::actor::Ingester;
use ingester::log::Line;
use ingester::replication::{RING, prepare, ring_config};
use reqwest::{Client, Method};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use wordcount::Count;

const DEADLINE: Duration = Duration::from_secs(300);
const TENANTS: usize = 4;
const WORDS: usize = 20;

/// The processes have numbers. The others are ingesters.
const DISTRIBUTOR: usize = 3;
const QUERIER: usize = 4;
const REPLACEMENT: usize = 5;

/// Makes this program run an ingester with sharded actors. It has the node's settings, one in each line.
const SETTINGS: &str = "INGESTER_SETTINGS";

#[derive(Clone)]
struct Http {
    client: Client,
    /// Three ports for each process: HTTP, messages and gossip.
    ports: Vec<u16>,
}

impl Http {
    fn address(&self, process: usize, port: usize) -> String {
        format!("127.0.0.1:{}", self.ports[3 * process + port])
    }

    async fn call(&self, process: usize, method: Method, path: &str, body: Value) -> Result<String, String> {
        let request = self.client.request(method, format!("http://{}/{path}", self.address(process, 0)));
        let request = if body.is_null() { request } else { request.json(&body) };
        let response = request.send().await.map_err(|error| format!("{path}: {error:?}"))?;
        let status = response.status();
        let text = response.text().await.unwrap();
        if status.is_success() { Ok(text) } else { Err(format!("{path}: {status}: {text}")) }
    }

    async fn get(&self, process: usize, path: &str) -> Result<Value, String> {
        let text = self.call(process, Method::GET, path, Value::Null).await?;
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }
}

/// The clients' record.
#[derive(Default)]
struct Load {
    /// The processes that the load balancer has.
    balanced: BTreeSet<usize>,
    rounds: usize,
    lines: [Vec<Line>; TENANTS],
    counts: [u64; WORDS],
}

impl Load {
    async fn round(&mut self, http: &Http, has_words: bool) {
        self.rounds += 1;
        let tenant = self.rounds % TENANTS;
        let path = format!("logs/tenant-{tenant}");
        if self.balanced.contains(&DISTRIBUTOR) {
            let line = Line { time: self.rounds as u64, stream: format!("s{}", self.rounds % 31), text: "text".into() };
            http.call(DISTRIBUTOR, Method::POST, &path, json!([line])).await.unwrap();
            self.lines[tenant].push(line);
        }
        if self.balanced.contains(&QUERIER) {
            assert_eq!(http.get(QUERIER, &path).await.unwrap(), json!(self.lines[tenant]));
        }
        if has_words {
            let word = self.rounds % WORDS;
            self.counts[word] += 1;
            let ingester = *self.balanced.first().unwrap();
            let total = http.call(ingester, Method::POST, &format!("count/{word}"), Value::Null).await.unwrap();
            assert_eq!(total, self.counts[word].to_string(), "the actor of word {word} has lost its state");
        }
    }
}

struct Fleet {
    http: Http,
    processes: BTreeMap<usize, ChildGuard>,
    directory: TempDir,
    /// Whether the ingesters also run sharded actors.
    has_words: bool,
    /// Locked during each round of requests.
    load: Arc<Mutex<Load>>,
    clients: JoinHandle<()>,
}

impl Fleet {
    /// Starts three ingesters, the distributor and the querier with this configuration file, and then the load.
    async fn start(config: &str, has_words: bool) -> Self {
        // actix-web closes an idle connection after 5 s, which would race with a new request.
        let client = http_client().pool_idle_timeout(Duration::from_secs(3)).build().unwrap();
        let http = Http { client, ports: PortLease::new(3 * (REPLACEMENT + 1)).release() };
        let load = Arc::<Mutex<Load>>::default();
        let clients = tokio::spawn(run_clients(http.clone(), load.clone(), has_words));
        let directory = tempfile::tempdir().unwrap();
        let mut fleet = Self { http, processes: BTreeMap::new(), directory, has_words, load, clients };
        fleet.configure(config);
        fleet.add(&[0, 1, 2, DISTRIBUTOR, QUERIER]).await;
        fleet
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn configure(&self, config: &str) {
        std::fs::write(self.path("annulus.yaml"), config).unwrap();
    }

    fn spawn(&self, process: usize) -> ChildGuard {
        let role = match process {
            DISTRIBUTOR => "distributor",
            QUERIER => "querier",
            _ => "ingester",
        };
        let id = format!("{role}-{process}");
        let zone = format!("zone-{}", process % 3);
        let [http, address] = [0, 1].map(|port| self.http.address(process, port));
        let gossip = self.http.ports[3 * process + 2];
        let seeds = [0, 1, 2].map(|seed| self.http.address(seed, 2)).join(",");
        let mut command = clean_command(env!("CARGO_BIN_EXE_ingester"));
        command.args([role, &id, "--http", &http, "--gossip", &gossip.to_string(), "--join", &seeds]);
        command.args(["--config", "annulus.yaml"]);
        if role == "ingester" && self.has_words {
            command = clean_command(std::env::current_exe().unwrap().to_str().unwrap());
            command.args(["--exact", "ingester_with_sharded_actors", "--ignored", "--nocapture"]);
            let node = format!("node.id={id}\nnode.zone={zone}\nnode.address={address}\nnode.data_dir={id}");
            let gossip = format!("memberlist.bind_port={gossip}\nmemberlist.join_members={seeds}");
            command.env(SETTINGS, format!("{http}\n{node}\n{gossip}\nmemberlist.bind_addr=127.0.0.1"));
        } else if role == "ingester" {
            command.args(["--zone", &zone, "--address", &address]);
        }
        let log = File::options().create(true).append(true).open(self.path("log")).unwrap();
        command.current_dir(&self.directory).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap().into()
    }

    /// Starts processes, and gives them load once they are ready and no shard is moving.
    async fn add(&mut self, processes: &[usize]) {
        for &process in processes {
            self.processes.insert(process, self.spawn(process));
        }
        for &process in processes {
            self.wait_for(process, "annulus/ready", |_| true).await;
        }
        if self.has_words {
            let is_settled = |status: &Value| {
                let shards = status["tables"][0]["shards"].as_array();
                shards
                    .is_some_and(|all| all.iter().all(|one| one["owner"].is_string() && one["owner"] == one["target"]))
            };
            for ingester in 0..DISTRIBUTOR {
                self.wait_for(ingester, "annulus/api/v1/shards", is_settled).await;
            }
        }
        self.load.lock().await.balanced.extend(processes);
        self.progress().await;
    }

    /// Takes a process out of the load balancer, and sends it SIGTERM.
    async fn stop(&mut self, process: usize) {
        self.load.lock().await.balanced.remove(&process);
        let mut child = self.processes.remove(&process).unwrap();
        child.signal("TERM");
        assert!(wait_until(DEADLINE, async || !child.is_running()).await);
        assert_eq!(child.wait_for_exit(DEADLINE), Some(0));
    }

    async fn restart_all(&mut self) {
        for process in 0..=QUERIER {
            self.stop(process).await;
            self.add(&[process]).await;
        }
    }

    /// Waits until the clients have used every tenant and every word.
    async fn progress(&self) {
        let end = self.load.lock().await.rounds + WORDS;
        while self.load.lock().await.rounds < end {
            self.pause().await;
        }
    }

    async fn pause(&self) {
        sleep(Duration::from_millis(200)).await;
        assert!(!self.clients.is_finished(), "a client has failed");
    }

    async fn wait_for(&self, process: usize, path: &str, condition: impl Fn(&Value) -> bool) {
        let mut last = Ok(Value::Null);
        let is_met = async || {
            self.pause().await;
            last = self.http.get(process, path).await;
            last.as_ref().is_ok_and(&condition)
        };
        assert!(wait_until(DEADLINE, is_met).await, "process {process}: {last:?}");
    }

    async fn guide(&self, order: Value) {
        println!("{order}");
        let path = "annulus/api/v1/migration/guide";
        self.http.call(QUERIER, Method::POST, &format!("{path}?strict=true"), order.clone()).await.unwrap();
        for process in 0..=QUERIER {
            let is_reached = |guide: &Value| {
                guide["epoch"]["stage"] == order["goal"] && guide["epoch"]["step"] == "rest" && guide["leads"] == false
            };
            self.wait_for(process, path, is_reached).await;
        }
        self.progress().await;
    }

    async fn finish(self) {
        self.progress().await;
        let load = self.load.lock().await;
        let lines: usize = load.lines.iter().map(Vec::len).sum();
        println!("{lines} lines were read back, and {} words counted", load.counts.iter().sum::<u64>());
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.clients.abort();
        if std::thread::panicking() {
            println!("{}", std::fs::read_to_string(self.path("log")).unwrap_or_default());
        }
    }
}

async fn run_clients(http: Http, load: Arc<Mutex<Load>>, has_words: bool) {
    loop {
        sleep(Duration::from_millis(100)).await;
        let mut load = load.lock().await;
        if !load.balanced.is_empty() {
            load.round(&http, has_words).await;
        }
    }
}

#[post("/count/{word}")]
async fn count(words: web::Data<ShardRouter>, word: web::Path<String>) -> actix_web::Result<String> {
    let total = words.ask(key_hash(&*word), Count(word.clone())).await.map_err(ErrorServiceUnavailable)?;
    Ok(total.to_string())
}

/// An ingester that also runs the sharded actors of `examples/wordcount`.
#[actix_web::test]
#[ignore = "a process that the migration starts"]
async fn ingester_with_sharded_actors() {
    let Ok(settings) = std::env::var(SETTINGS) else { return };
    tracing_subscriber::fmt().init();
    let mut sigterm = signal(SignalKind::terminate()).unwrap();
    let (http, settings) = settings.split_once('\n').unwrap();
    let loader = settings.lines().fold(Config::loader().file("annulus.yaml"), |loader, setting| loader.set(setting));
    let mut config = loader.load().unwrap().config;
    config.rings = vec![ring_config(true).with(|ring| ring.min_ready_duration = Duration::from_secs(3))];
    let node = prepare(Node::builder(config)).start().await.unwrap();
    let ring = node.ring(RING).unwrap();
    let _actors = Ingester::builder(node.id(), &ring, format!("{}.log", node.id()).into()).start().await.unwrap();
    let words = web::Data::new(wordcount::start(ring).await.unwrap());

    let status = node.clone();
    let app = move || {
        let pages = web::scope("/annulus").service(annulus::http::actix::scope(&status));
        App::new().app_data(words.clone()).service(count).service(pages)
    };
    actix::spawn(HttpServer::new(app).workers(1).disable_signals().bind(http).unwrap().run());
    let report = node.run_until(async { _ = sigterm.recv().await }).await.unwrap();
    assert_eq!(report.unfinished, [""; 0]);
}

mod slow {
    use super::*;

    /// Follows the example's README.
    #[tokio::test]
    async fn an_ingester_restarts_and_is_replaced_and_another_crashes() {
        let mut fleet = Fleet::start("{}", false).await;
        fleet.stop(2).await;
        fleet.progress().await;
        fleet.add(&[2]).await;

        fleet.add(&[REPLACEMENT]).await;
        fleet.http.call(2, Method::PUT, "removal", Value::Null).await.unwrap();
        fleet.stop(2).await;
        let is_gone = |ring: &Value| ring["instances"].as_array().unwrap().len() == 3;
        for process in [DISTRIBUTOR, QUERIER, REPLACEMENT] {
            fleet.wait_for(process, &format!("annulus/api/v1/rings/{RING}"), is_gone).await;
        }
        fleet.processes.remove(&0);
        fleet.finish().await;
    }

    /// Follows `docs/migration.md`, with a rollback. The first restart also gives the fleet a cluster label.
    #[tokio::test]
    async fn ingesters_and_sharded_actors_migrate_from_consul() {
        let Some(mut consul) = Consul::start() else { return };
        let old = format!("consul: {{ host: '{}' }}", consul.host());
        let mut fleet = Fleet::start(&format!("kv: {{ store: consul, {old} }}"), true).await;

        fleet.configure(&format!(
            "kv: {{ store: multi, multi: {{ primary: consul, secondary: memberlist }}, {old} }}\n\
             memberlist: {{ cluster_label: logs, ready_without_seeds: always }}\n\
             migration: {{ enabled: true, require_parity: true, steady_for: 5s }}"
        ));
        fleet.restart_all().await;
        fleet.guide(json!({ "goal": "dual" })).await;
        fleet.guide(json!({ "goal": "shadow" })).await;
        fleet.guide(json!({ "goal": "flipped", "canary": ["ingester-0"], "soak_ms": 3000 })).await;
        fleet.guide(json!({ "goal": "shadow", "back": true })).await;
        for goal in ["flipped", "sealed", "clean"] {
            fleet.guide(json!({ "goal": goal })).await;
        }

        fleet.configure("kv: { store: memberlist }\nmemberlist: { cluster_label: logs }");
        fleet.restart_all().await;
        consul.stop();
        fleet.finish().await;
    }
}
