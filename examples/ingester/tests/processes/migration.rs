//! A migration from Consul, with ingesters that also run the sharded actors of `examples/wordcount`.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use actix_web::error::ErrorServiceUnavailable;
use actix_web::{App, HttpServer, post, web};
use annulus::rows::DiskStore;
use annulus::sharding::ShardRouter;
use annulus::{Config, key_hash};
use annulus_testkit::child_process::clean_command;
use ingester::replication::{self, Service};
use reqwest::Method;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;
use wordcount::Count;

use crate::clients::{Clients, Port, QUERIER};
use crate::fleet::{FIRST, Fleet, example, is_ingester, seeds};

const WORDS: usize = 20;

/// Makes this program run an ingester with sharded actors. It has the node's settings, one in each line.
const SETTINGS: &str = "INGESTER_SETTINGS";

fn with_sharded_actors(clients: &Clients, process: &str) -> Command {
    if !is_ingester(process) {
        return example(clients, process);
    }
    let mut command = clean_command(std::env::current_exe().unwrap().to_str().unwrap());
    command.args(["--exact", "migration::ingester_with_sharded_actors", "--ignored", "--nocapture"]);
    let settings = [
        clients.address(process, Port::Http),
        format!("node.id={process}"),
        format!("node.zone={}", &process[..1]),
        format!("node.address={}", clients.address(process, Port::Messages)),
        format!("node.data_dir={process}"),
        format!("memberlist.bind_port={}", clients.port(process, Port::Gossip)),
        format!("memberlist.join_members={}", seeds(clients)),
        "memberlist.bind_addr=127.0.0.1".to_owned(),
    ];
    command.env(SETTINGS, settings.join("\n"));
    command
}

#[post("/count/{word}")]
async fn count(words: web::Data<ShardRouter>, word: web::Path<String>) -> actix_web::Result<String> {
    let total = words.ask(key_hash(&*word), Count(word.clone())).await.map_err(ErrorServiceUnavailable)?;
    Ok(total.to_string())
}

#[actix_web::test]
#[ignore = "a process that the migration starts"]
async fn ingester_with_sharded_actors() {
    let Ok(settings) = std::env::var(SETTINGS) else { return };
    tracing_subscriber::fmt().init();
    let mut sigterm = signal(SignalKind::terminate()).unwrap();
    let (http, settings) = settings.split_once('\n').unwrap();
    let loader = settings.lines().fold(Config::loader().file("annulus.yaml"), |loader, setting| loader.set(setting));
    let config = loader.load().unwrap().config;
    std::fs::create_dir_all(&config.node.data_dir).unwrap();
    let store = DiskStore::open(format!("{}/lines", config.node.data_dir)).unwrap();
    let service = web::Data::new(replication::start(config, Some(store)).await.unwrap());
    let Service { node, ring, .. } = Service::clone(&service);
    let words = web::Data::new(wordcount::start(ring).await.unwrap());

    let status = node.clone();
    let app = move || {
        let pages = web::scope("/annulus").service(annulus::http::actix::scope(&status));
        let app = App::new().app_data(words.clone()).app_data(service.clone());
        app.configure(ingester::http::ingester).service(count).service(pages)
    };
    actix::spawn(HttpServer::new(app).workers(1).disable_signals().bind(http).unwrap().run());
    let report = node.run_until(async { _ = sigterm.recv().await }).await.unwrap();
    assert_eq!(report.unfinished, [""; 0]);
}

async fn count_forever(clients: Arc<Clients>) {
    for round in 0.. {
        sleep(Duration::from_millis(50)).await;
        let balanced = clients.balanced.read().await;
        let ingester = balanced.iter().find(|process| is_ingester(process)).unwrap();
        let word = round % WORDS;
        let total = clients.call(ingester, Method::POST, &format!("count/{word}"), Value::Null).await.unwrap();
        assert_eq!(total, (round / WORDS + 1).to_string(), "the actor of word {word} has lost its state");
    }
}

impl Fleet {
    async fn until_no_shard_moves(&self) {
        let is_settled = |status: &Value| {
            let shards = status["tables"][0]["shards"].as_array();
            shards.is_some_and(|all| all.iter().all(|one| one["owner"].is_string() && one["owner"] == one["target"]))
        };
        for ingester in FIRST.into_iter().filter(|process| is_ingester(process)) {
            self.wait_for(ingester, "annulus/api/v1/shards", is_settled).await;
        }
    }

    async fn restart_all(&mut self) {
        for process in FIRST {
            self.stop(process).await;
            self.add(&[process]).await;
            self.until_no_shard_moves().await;
            self.progress().await;
        }
    }

    async fn guide(&self, order: Value) {
        println!("{order}");
        let path = "annulus/api/v1/migration/guide";
        self.clients.call(QUERIER, Method::POST, path, order.clone()).await.unwrap();
        for process in FIRST {
            let is_reached = |guide: &Value| {
                guide["epoch"]["stage"] == order["goal"] && guide["epoch"]["step"] == "rest" && guide["leads"] == false
            };
            self.wait_for(process, path, is_reached).await;
        }
        self.progress().await;
    }
}

mod slow {
    use annulus_testkit::servers::consul::Consul;
    use serde_json::json;

    use super::*;

    /// Follows `docs/migration.md`, with a rollback. The first restart also gives the fleet a cluster label.
    #[tokio::test]
    async fn ingesters_and_sharded_actors_migrate_from_consul() {
        let Some(mut consul) = Consul::start() else { return };
        let old = format!("consul: {{ host: '{}' }}", consul.host());
        let mut fleet = Fleet::new(with_sharded_actors, &format!("kv: {{ store: consul, {old} }}"));
        fleet.start().await;
        fleet.until_no_shard_moves().await;
        fleet.tasks.push(tokio::spawn(count_forever(fleet.clients.clone())));

        fleet.configure(&format!(
            "kv: {{ store: multi, multi: {{ primary: consul, secondary: memberlist }}, {old} }}\n\
             memberlist: {{ cluster_label: logs }}\n\
             migration: {{ enabled: true, require_parity: true, steady_for: 5s }}"
        ));
        fleet.restart_all().await;
        fleet.guide(json!({ "goal": "dual" })).await;
        fleet.guide(json!({ "goal": "shadow" })).await;
        fleet.guide(json!({ "goal": "flipped", "canary": ["a-1"], "soak_ms": 3000 })).await;
        fleet.guide(json!({ "goal": "shadow", "back": true })).await;
        for goal in ["flipped", "sealed", "clean"] {
            fleet.guide(json!({ "goal": goal })).await;
        }

        fleet.configure("kv: { store: memberlist }\nmemberlist: { cluster_label: logs }");
        fleet.restart_all().await;
        consul.stop();
        fleet.progress().await;
    }
}
