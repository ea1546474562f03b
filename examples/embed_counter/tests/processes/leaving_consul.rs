//! Five processes under load follow `docs/migration.md` until Consul is switched off. Run with `scripts/soak retire`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_testkit::child_process::clean_command;
use annulus_testkit::servers::consul::{self, Consul};
use annulus_testkit::servers::etcd::Etcd;
use annulus_testkit::servers::kubernetes::Kubernetes;
use annulus_testkit::servers::postgres::Postgres;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Clients, DEADLINE, Fleet, MAX_NODES, PAUSE, PROGRAM, assert_rising_epochs};

const NOTES: &str = "kv/annulus/kv/notes";
const RETIREMENT: &str = "migration/retirement";

impl Clients {
    /// Adds numbered entries to a value in the node's store until the load stops. Returns their number.
    async fn write_notes(self: Arc<Self>) -> usize {
        let mut written = 0;
        while !self.stopped.load(Ordering::Relaxed) {
            sleep(PAUSE).await;
            let entries = self.entries.read().await;
            let note = json!({ written.to_string(): written });
            self.api(entries[written % entries.len()], Method::PUT, NOTES, Some(note)).await;
            written += 1;
        }
        written
    }
}

/// Runs the manual's clean-up command, and checks that exactly the seals remain.
fn clean_up(consul: &Consul) {
    let page = std::fs::read_to_string(annulus_testkit::root().join("docs/stores.md")).unwrap();
    let script: Vec<_> =
        page.lines().filter(|line| line.contains("except_redirects") && !line.contains("etcdctl")).collect();
    let path = format!("{}:/usr/bin:/bin", consul::program().unwrap().parent().unwrap().display());
    let mut shell = clean_command("/bin/sh");
    let output =
        shell.args(["-c", &script.join("\n")]).env("PATH", path).env("CONSUL_HTTP_ADDR", consul.host()).output();
    let keys = consul.request("GET", "/v1/kv/?keys", &[]);
    let keys: Vec<_> = keys.split('"').filter(|part| part.starts_with("prod/")).collect();
    assert_eq!(
        keys,
        ["counters", "reporter"].map(|name| format!("prod/collectors/ring-leases/{name}/table")),
        "{output:?}"
    );
}

/// Moves the ring and values to `store`, and the leases to `leases`. `settings` is added to the `kv` section.
async fn leave_consul(store: &str, leases: &str, settings: &str, arguments: &[&str]) {
    let (Some(mut consul), Some(postgres)) = (Consul::start(), Postgres::start().await) else { return };
    let file = tempfile::NamedTempFile::with_suffix(".yaml").unwrap();
    let configure = |kv: &str, more: &str| {
        let ring = "{ name: servers, key: ring, replication_factor: 1 }";
        std::fs::write(&file, format!("rings: [{ring}]\nkv: {{ root: prod/, {kv} }}\n{more}\n")).unwrap();
    };
    let old = format!("consul: {{ host: '{}' }}", consul.host());
    configure(&format!("store: consul, {old}"), "");
    let common = ["--config", file.path().to_str().unwrap(), "--postgres", &postgres.url()];
    let mut fleet = Fleet::start(PROGRAM, &[&common[..], arguments].concat()).await;
    fleet.add(&[3, 4]).await;
    let clients = fleet.clients.clone();
    let load = clients.start_load(DEADLINE);
    let notes = tokio::spawn(clients.clone().write_notes());
    clients.progress(300).await;

    println!("adding {store} and {leases}");
    let multi = format!("store: multi, multi: {{ primary: consul, secondary: {store} }}");
    configure(
        &format!("{multi}, lease_stores: [consul, {leases}], {old}{settings}"),
        "migration: { enabled: true, require_parity: true, steady_for: 5s }",
    );
    fleet.restart(0..MAX_NODES).await;
    for goal in ["flipped", "sealed", "clean"] {
        println!("migrating to {goal}");
        clients.api(0, Method::POST, "migration/guide", Some(json!({ "goal": goal }))).await;
        fleet.wait_for("migration/guide", |guide| guide["epoch"]["stage"] == goal && guide["leads"] == false).await;
    }
    let tables =
        |found: &Value| Value::from_iter(found["uses"].as_array().unwrap().iter().map(|one| one["table"].clone()));
    fleet.wait_for(RETIREMENT, |found| tables(found) == json!(["counters", "reporter"])).await;

    println!("moving the leases");
    let runs = assert_rising_epochs(&fleet.log());
    clients.api(1, Method::PUT, &format!("shards/leases?to={leases}"), None).await;
    fleet.wait_for(RETIREMENT, |found| found["uses"] == json!([])).await;

    // The manual removes Consul from the configuration first. Killing it earlier proves that it is unused.
    println!("killing Consul");
    clean_up(&consul);
    consul.stop();
    let longer_than_a_lease = Duration::from_secs(15);
    clients.progress_for(longer_than_a_lease).await;
    assert_eq!(assert_rising_epochs(&fleet.log()), runs, "a shard restarted:\n{}", fleet.log());
    configure(&format!("store: {store}, lease_stores: [{leases}]{settings}"), "");
    fleet.restart(0..MAX_NODES).await;
    clients.stop_load(load).await;

    let notes = notes.await.unwrap();
    fleet.wait_for(NOTES, |found| (0..notes).all(|note| found["value"][note.to_string()]["value"] == note)).await;
    fleet.assert_orderly_history().await;
    let history = clients.history();
    let log = fleet.log();
    let [shards, singleton] = assert_rising_epochs(&log);
    assert!(runs[1] > 0 && singleton > runs[1], "the singleton must start in both stores:\n{log}");
    println!("{} requests, {notes} values, {shards} runs of shards, {singleton} of the singleton", history.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; run scripts/soak retire"]
async fn a_fleet_leaves_consul_for_gossip_and_kubernetes() {
    let Some(kubernetes) = Kubernetes::start().await else { return };
    let account = kubernetes.lease_account().await;
    leave_consul("memberlist", "kubernetes", "", &["--kubeconfig", account.kubeconfig.to_str().unwrap()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; run scripts/soak retire"]
async fn a_fleet_leaves_consul_for_etcd() {
    let Some(etcd) = Etcd::start() else { return };
    leave_consul("etcd", "etcd", &format!(", etcd: {{ endpoints: ['{}'] }}", etcd.host()), &[]).await;
}
