//! Checks that routes and commands still return the statuses and JSON fields of every release.
//!
//! One fleet goes through a migration, and each response is reduced to the paths and types of its fields. `rows.rs`
//! checks the fields of replicated rows in the same way.

use std::time::Duration;

use annulus::config::{PartitionRingConfig, Secret, TokenStrategy};
use annulus::kv::StoreKind;
use annulus::sharding::{LeaseStore, OwnedShard, Sharding};
use annulus::testing::MemoryBackend;
use annulus_testkit::checks::releases::{Facts, assert_compatible, promised};
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::cluster::fleet::{Fleet, MIRROR, RING, RuntimeFile, two_stores, until};
use annulus_testkit::{PortLease, root, wait_until};
use serde_json::{Value, json};

const KEYS: [&str; 2] = ["AAAAAAAAAAAAAAAAAAAAAA==", "AQEBAQEBAQEBAQEBAQEBAQ=="];

/// How long to retry a request until its response has every released field. Some fields appear only after a round of
/// gossip.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Fields whose presence and content depend on which gate happens to be closed.
const TRANSIENT: [&str; 3] = ["closed", "objection", "warning"];

/// Adds the path and type of every field of `value` to `facts`.
pub(super) fn note(facts: &mut Facts, path: &str, value: &Value) {
    let kind = match value {
        Value::Null => None,
        Value::Bool(_) => Some("boolean"),
        Value::Number(_) => Some("number"),
        Value::String(_) => Some("string"),
        Value::Array(items) => {
            items.iter().for_each(|item| note(facts, &format!("{path}[]"), item));
            Some("array")
        }
        Value::Object(fields) => {
            let stable = fields.iter().filter(|(name, _)| !TRANSIENT.contains(&name.as_str()));
            stable.for_each(|(name, field)| note(facts, &format!("{path}.{name}"), field));
            Some("object")
        }
    };
    // Record the path without its type too, because a field that is null in the released baseline only has to exist.
    facts.insert(path.to_owned());
    facts.extend(kind.map(|kind| format!("{path} is {kind}")));
}

struct Client {
    url: String,
    http: reqwest::Client,
    promised: Facts,
    seen: Facts,
}

impl Client {
    /// Sends `METHOD PATH`, or runs `annulus ARGUMENTS`. Each `{}` stands for `variable`, which differs between runs.
    async fn call(&mut self, call: &str, variable: &str, body: Option<Value>) -> Value {
        let (method, rest) = call.split_once(' ').unwrap();
        let (status, output) = if method == "annulus" {
            let mut command = annulus_command();
            command.args(rest.split(' ').map(|word| word.replace("{}", variable)));
            command.args(["--output", "json", "--node", &self.url]).current_dir(root());
            let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
            (output.status.code().unwrap(), output.stdout)
        } else {
            let url = format!("{}{}", self.url, rest.replace("{}", variable));
            let request = self.http.request(method.parse().unwrap(), url).header("accept", "application/json");
            let request = match body {
                Some(Value::String(text)) => request.body(text),
                Some(body) => request.json(&body),
                None => request,
            };
            let response = request.send().await.unwrap();
            (response.status().as_u16().into(), response.bytes().await.unwrap().into())
        };
        self.seen.insert(format!("{call} -> {status}"));
        let value = serde_json::from_slice(&output).unwrap_or_default();
        note(&mut self.seen, &format!("{call} -> $"), &value);
        value
    }

    async fn once(&mut self, calls: &[&str]) {
        for call in calls {
            self.call(call, "", None).await;
        }
    }

    async fn read(&mut self, calls: &[&str]) {
        for call in calls {
            let prefix = format!("{call} -> ");
            let is_complete = async || {
                self.call(call, "", None).await;
                self.promised.difference(&self.seen).all(|fact| !fact.starts_with(&prefix))
            };
            if !wait_until(WAIT_TIMEOUT, is_complete).await {
                let missing = self.promised.difference(&self.seen).filter(|fact| fact.starts_with(&prefix));
                panic!("released fields are missing; see docs/upgrades.md: {:#?}", missing.collect::<Vec<_>>());
            }
        }
    }
}

async fn start(runtime: &RuntimeFile) -> (Fleet, Client) {
    let ports = PortLease::new(3);
    let path = runtime.path();
    let numbers = ports.ports();
    let url = format!("http://127.0.0.1:{}", numbers[0]);
    let mut fleet = Fleet::empty(move |number, config| {
        two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
        config.runtime_config.file = vec![path.clone()];
        config.migration.enabled = true;
        config.migration.shadow_lookups = 1.0;
        config.migration.steady_for = Duration::from_secs(1);
        config.rings[0].heartbeat_timeout = Duration::from_secs(60);
        // Gives the plan of a migration a ring whose tokens a restart would change.
        config.rings[0].token_generation_strategy = TokenStrategy::Balanced;
        config.memberlist.suspicion_mult = Some(30);
        config.memberlist.encryption_keys = vec![Secret::from(KEYS[0])];
        // Gives the verdict a notice.
        config.memberlist.gossip_verify_incoming = false;
        config.memberlist.message_history_buffer_bytes = "16MiB".parse().unwrap();
        config.http.listen = format!("127.0.0.1:{}", numbers[number - 1]);
        config.http.drills_enabled = true;
        config.partition_rings = vec![PartitionRingConfig::named("parts").with(|ring| {
            ring.instance_ring = RING.to_owned();
            ring.partitions = vec![number.try_into().unwrap()];
            ring.min_partition_owners_duration = Duration::ZERO;
        })];
    });
    ports.release();
    let leases = MemoryBackend::default();
    for number in 1..=3 {
        fleet.nodes.push(fleet.builder(number).backend("leases", leases.clone()).serve().await.unwrap());
    }
    fleet.complete().await;
    fleet.mirrored().await;
    let http = annulus_testkit::http_client().build().unwrap();
    (fleet, Client { url, http, promised: promised("json"), seen: Facts::new() })
}

async fn rings_and_members(client: &mut Client) {
    client
        .read(&[
            "GET /",
            "GET /live",
            "GET /ready",
            "GET /api/v1/verdict",
            "GET /api/v1/explain",
            "GET /api/v1/explain/actor_panicked",
            "annulus explain",
            "annulus explain actor_panicked",
            "GET /no-such-route",
            "GET /memberlist",
            "GET /api/v1/members",
            "GET /api/v1/summary",
            "GET /api/v1/fleet",
            "GET /api/v1/label",
            "GET /api/v1/label/plan?to=next",
            "GET /ring",
            "GET /ring/ingester",
            "GET /api/v1/rings",
            "GET /api/v1/rings/ingester?tokens",
            "GET /api/v1/rings/ingester/lookup?key=a&op=read",
            "GET /api/v1/rings/ingester/lookup?hash=7",
            "GET /api/v1/rings/ingester/shard?tenant=a&size=2&lookback=1h",
            "GET /partition-ring/parts",
            "GET /api/v1/partition-rings",
            "GET /api/v1/partition-rings/parts",
            "GET /actors",
            "GET /config",
            "GET /runtime_config",
            "annulus status",
            "annulus members",
            "annulus wait --for members=3",
            "annulus ring",
            "annulus ring ingester",
            "annulus ring lookup ingester a",
            "annulus ring shard ingester a 2",
            "annulus ring plan ingester --add node-4=zone-a",
            "annulus partitions",
            "annulus partitions parts",
            "annulus label status",
            "annulus label plan --to next",
        ])
        .await;
    client.call("PUT /api/v1/partition-rings/parts/3", "", Some(json!({ "state_change_locked": false }))).await;
    client
        .once(&[
            "PUT /api/v1/rings/ingester/read-only",
            "DELETE /api/v1/rings/ingester/read-only",
            "POST /api/v1/rings/ingester/forget/unknown",
            "annulus ring read-only ingester --off",
            "annulus ring forget ingester --unhealthy --dry-run",
            "annulus partitions state parts 3 inactive",
            "annulus partitions lock parts 3",
            "POST /api/v1/partition-rings/parts/forget/gone",
        ])
        .await;
}

async fn values_and_keys(client: &mut Client) {
    client.call("PUT /api/v1/kv/annulus/kv/a?confirm=2&within_ms=30000", "", Some(json!({ "x": 1 }))).await;
    client.once(&[r#"annulus kv put annulus/kv/b {"x":1}"#, r#"annulus kv put annulus/kv/c {"x":1}"#]).await;
    client
        .read(&[
            "GET /api/v1/kv?prefix=annulus/kv/",
            "GET /api/v1/kv/annulus/kv/a",
            "GET /api/v1/kv/collectors/ring",
            "GET /api/v1/kv/collectors/ingester-partitions",
            "GET /store",
            "GET /store/annulus/kv/a",
            "GET /api/v1/messages",
            "GET /api/v1/keys",
            "annulus kv get annulus/kv/a",
            "annulus kv list",
            "annulus kv catch-up",
            "GET /api/v1/catch-up",
            "annulus keys list",
        ])
        .await;
    client.once(&["DELETE /api/v1/catch-up", "annulus kv catch-up --skip", "annulus kv accept-loss"]).await;
    client.once(&["GET /api/v1/export?partial", "annulus kv import tests/data/backup-v1.jsonl --dry-run"]).await;
    let backup = std::fs::read_to_string(root().join("tests/data/backup-v1.jsonl")).unwrap();
    let imported = client.call("POST /api/v1/import?dry_run", "", Some(backup.into())).await;
    assert_eq!(imported["keys"], json!([{ "key": "annulus/kv/settings", "outcome": "added" }]));
    client.once(&["DELETE /api/v1/kv/annulus/kv/b", "annulus kv delete annulus/kv/c", "DELETE /api/v1/messages"]).await;
    let [first, second] = KEYS.map(|key| annulus::wire::Key::from_base64(key).unwrap().id());
    client.call("POST /api/v1/keys", "", Some(json!({ "key": KEYS[1] }))).await;
    client.call("POST /api/v1/keys/{}/use", &first, None).await;
    client.call("DELETE /api/v1/keys/{}", &second, None).await;
    client.call("annulus keys use {} --partial", &first, None).await;
}

async fn raw_values_and_backups(client: &mut Client) {
    client.call("PUT /api/v1/kv/annulus/kv/raw?raw=true", "", Some("bytes".into())).await;
    client.once(&["GET /api/v1/kv/annulus/kv/raw?raw=true", "GET /api/v1/kv/annulus/kv/a?raw=true"]).await;
    client.once(&["annulus kv export annulus/kv/ --format consul --partial", "DELETE /api/v1/kv/annulus/kv/raw"]).await;
    let backup = std::fs::read_to_string(root().join("tests/data/backup-v1.jsonl")).unwrap();
    for call in ["POST /api/v1/import?dry_run&merge", "POST /api/v1/import?dry_run&raw"] {
        client.call(call, "", Some(backup.as_str().into())).await;
    }
    client.read(&["GET /api/v1/export?saved=true", "annulus kv delete --recurse annulus/kv/ --dry-run"]).await;
    client.once(&["GET /api/v1/kv?application=true", "DELETE /api/v1/kv/collectors/ring?application=true"]).await;
}

/// Makes a value differ between the stores, so that the parity report lists it.
async fn differing_stores(client: &mut Client, fleet: &Fleet, runtime: &RuntimeFile) {
    runtime.write("multi_kv_config: { mirror_enabled: false }");
    until("the mirror is off", async || fleet.nodes.iter().all(|node| !node.migration().unwrap().mirror_enabled)).await;
    client.call("PUT /api/v1/kv/annulus/kv/a", "", Some(json!({ "x": 1, "y": 2 }))).await;
    client.read(&["GET /api/v1/migration/parity", "annulus migrate parity"]).await;
    let parity = client.call("GET /api/v1/migration/parity", "", None).await;
    let names = ["missing_in_secondary", "missing_in_primary"];
    assert_eq!(names.map(|name| &parity["values"]["annulus/kv/a"][name]), [2, 0], "{parity}");
    client.read(&["annulus migrate resolve", "annulus migrate resolve --all --keep inmemory --dry-run"]).await;
    let discard = json!({ "key": "annulus/kv/a", "discard": true, "dry_run": true });
    client.call("POST /api/v1/migration/resolve", "", Some(discard)).await;
    client.read(&["GET /api/v1/migration/preflight", "annulus migrate preflight", "annulus migrate plan"]).await;
    runtime.write(MIRROR);
    fleet.mirrored().await;
}

async fn guided_migration(client: &mut Client) {
    client.call("POST /api/v1/migration/guide", "", Some(json!({ "goal": "dual", "check_only": true }))).await;
    client.once(&["annulus migrate mirror", "POST /api/v1/migration/restore"]).await;
    client
        .read(&[
            "GET /migration",
            "GET /api/v1/migration",
            "GET /api/v1/migration/history",
            "GET /api/v1/migration/guide",
            "GET /api/v1/migration/log",
            "GET /api/v1/migration/retirement",
            "GET /api/v1/migration/inventory",
            "GET /api/v1/migration/progress",
            "annulus migrate status",
            "annulus migrate log",
        ])
        .await;
    let refused = client.call("POST /api/v1/migration/forget", "", Some(json!({ "node": "node-2" }))).await;
    assert!(refused.to_string().contains("node-2 is still a gossip member"), "{refused}");
    let gates = json!({ "gates": { "parity": "a test" } });
    let refused = client.call("POST /api/v1/migration/override", "", Some(gates)).await;
    assert!(refused.to_string().contains("no flip by the runtime file waits"), "{refused}");
    client.once(&["annulus migrate abort"]).await;
}

async fn shard_tables(client: &mut Client, fleet: &Fleet) {
    for node in &fleet.nodes {
        let run = |shard: OwnedShard| async move { drop(shard.stopping().await) };
        Sharding::builder(&node.ring(RING).unwrap(), "jobs", 8).balance_by_load().start(run).await.unwrap();
    }
    fleet.nodes[0].shard_tables()[0].settled().await.unwrap();
    client
        .read(&[
            "GET /shards",
            "GET /api/v1/shards?table=jobs&ring=ingester",
            "annulus shards",
            "PUT /api/v1/shards/balancing/pause",
            "DELETE /api/v1/shards/balancing/pause",
            "annulus shards pause-balancing",
            "annulus shards resume-balancing",
            "annulus shards drain",
            "PUT /api/v1/shards/drain",
            "DELETE /api/v1/shards/drain",
            "annulus shards resume",
        ])
        .await;
    let ring = fleet.nodes[0].ring(RING).unwrap();
    let store = LeaseStore::named(["leases"]);
    let job = Sharding::singleton(&ring, "job", store, |_| std::future::pending()).await.unwrap();
    job.settled().await.unwrap();
    client
        .once(&[
            "PUT /api/v1/shards/leases?to=leases&dry_run=true",
            "DELETE /api/v1/shards/leases",
            "annulus shards move-leases --to leases",
        ])
        .await;
}

async fn without_a_node(client: &mut Client, runtime: &RuntimeFile) {
    let file = runtime.directory().join("input");
    let name = file.to_str().unwrap();
    std::fs::write(&file, "0082a55365714e6f01a44e6f6465a161").unwrap();
    client.call("annulus decode {}", name, None).await;
    let yaml = format!("{name}.yaml");
    let settings = "node: { id: a, address: '127.0.0.1:1' }\nrings: [{ name: r }]\n\
                    memberlist: { cluster_label: a, gossip_verify_incoming: false }";
    std::fs::write(&yaml, settings).unwrap();
    client.call("annulus config check --config {}", &yaml, None).await;
    client.call("annulus config print --config {}", &yaml, None).await;
    client
        .once(&[
            "annulus version",
            "annulus keygen",
            "annulus config convert --from mimir tests/data/dskit/mimir-demo.yaml",
        ])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_json_fields_are_returned() {
    let runtime = RuntimeFile::new(MIRROR);
    let (fleet, mut client) = start(&runtime).await;
    rings_and_members(&mut client).await;
    values_and_keys(&mut client).await;
    raw_values_and_backups(&mut client).await;
    differing_stores(&mut client, &fleet, &runtime).await;
    guided_migration(&mut client).await;
    shard_tables(&mut client, &fleet).await;
    without_a_node(&mut client, &runtime).await;

    client.once(&["POST /api/v1/drills/ring-watcher/ingester?fault=panic"]).await;
    until("the panic is a problem", async || fleet.nodes[0].problems().iter().any(|it| it.code == "actor_panicked"))
        .await;
    client.read(&["GET /api/v1/problems", "GET /api/v1/actors", "annulus problems"]).await;
    fleet.stop().await;
    assert_compatible("json", &client.seen);
}
