//! Triggers every alert in `deploy/prometheus` on five real nodes during a migration, and resolves it by following its
//! runbook. A real Prometheus evaluates the rules, with durations scaled to a sixtieth.
//!
//! `cli/tests/command/alerts.rs` is the short version.
//!
//! `ANNULUS_WRITE_DOCS=1 scripts/soak alerts` replaces the runbooks' empty or outdated example outputs.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_core::wire::{Label, Message, PacketOptions, Suspect, encode_message, encode_packets};
use annulus_testkit::checks::runbook;
use annulus_testkit::child_process::libfaketime;
use annulus_testkit::cluster::fleet::{FLIPPED, RING, until};
use annulus_testkit::cluster::hosts::Host;
use annulus_testkit::cluster::monitored::{MonitoredFleet, RUNTIME};
use annulus_testkit::faults::firewall::Firewall;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::net::UdpSocket;

use crate::is_whole;

const PROGRAM: &str = env!("CARGO_BIN_EXE_annulus");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_alert_fires_on_a_real_fault_and_resolves_with_its_runbook() {
    if !is_whole() {
        return println!("the short share of this is cli/tests/command/alerts.rs");
    }
    let Some(watched) = MonitoredFleet::start(PROGRAM, "0.0167").await else { return };
    let mut on_call = OnCall { watched, fired: BTreeSet::new(), page: read_page() };
    on_call.node_alerts().await;
    on_call.ring_alerts().await;
    on_call.gossip_alerts().await;
    on_call.migration_alerts().await;
    let all: BTreeSet<_> = on_call.watched.runbooks.keys().cloned().collect();
    assert_eq!(on_call.fired, all, "every alert must have fired");
    if is_writing() {
        std::fs::write(annulus_testkit::root().join("docs/runbooks.md"), &on_call.page).unwrap();
    }
    println!("SOAK alerts: each of {} alerts fired for its cause, and ended by its runbook", all.len());
}

fn read_page() -> String {
    std::fs::read_to_string(annulus_testkit::root().join("docs/runbooks.md")).unwrap()
}

fn is_writing() -> bool {
    std::env::var_os("ANNULUS_WRITE_DOCS").is_some()
}

/// A simulated on-call engineer.
struct OnCall {
    watched: MonitoredFleet,
    /// The alerts that fired so far.
    fired: BTreeSet<String>,
    /// The text of the runbooks, with updated outputs.
    page: String,
}

impl OnCall {
    /// Waits until an alert fires, then runs its runbook's diagnostic commands on `host` and checks their output.
    async fn fires(&mut self, alert: &str, host: &str) {
        self.watched.prometheus.fires(alert).await;
        for (command, shown) in self.watched.runbooks[alert].shown.clone() {
            // Commands that report a fault exit with code 1.
            let typed = format!("{command} || true");
            let mut printed = String::new();
            let mut missing = Ok(());
            let says = async || {
                printed = self.watched.fleet.run_shell(host, &typed, async |asked| panic!("{asked}")).await;
                missing = runbook::check_output(&printed, &shown);
                is_writing() || missing.is_ok()
            };
            let agrees = annulus_testkit::wait_until(Duration::from_secs(30), says).await;
            assert!(agrees, "{alert}, {command}: {missing:?}, it printed\n{printed}");
            if shown.is_empty() || missing.is_err() {
                self.record_output(alert, &command, &self.watched.fleet.with_example_addresses(&printed));
            }
        }
        self.fired.insert(alert.to_owned());
    }

    /// Replaces a command's example output in the runbook.
    fn record_output(&mut self, alert: &str, command: &str, printed: &str) {
        let section = self.page.find(&format!("\n## {alert}\n")).unwrap();
        let typed = format!("\n$ {command}\n");
        let start = section + self.page[section..].find(&typed).unwrap() + typed.len();
        let end = start + self.page[start..].find("```").unwrap();
        let lines: String = printed.lines().map(|line| format!("{}\n", line.trim_end())).collect();
        self.page.replace_range(start..end, &lines);
    }

    /// Checks one alert, resolves it, and waits until the fleet is healthy.
    async fn fire_and_resolve(&mut self, alert: &str, host: &str) {
        self.fires(alert, host).await;
        self.watched.cure(alert, host).await;
        self.watched.wait_until_healthy().await;
    }

    async fn write_runtime(&mut self, text: &str) {
        for number in 1..=5 {
            self.watched.fleet.host(&format!("ingester-{number}")).write("runtime.yaml", text);
        }
    }

    async fn node_alerts(&mut self) {
        self.watched.prometheus.scrape(&[]);
        self.fire_and_resolve("AnnulusNotScraped", "ingester-1").await;

        self.watched.fleet.host("ingester-5").kill();
        self.fires("AnnulusNodeDown", "ingester-1").await;
        self.fires("AnnulusInstanceUnhealthy", "ingester-1").await;
        self.watched.cure("AnnulusInstanceUnhealthy", "ingester-1").await;
        self.watched.cure("AnnulusNodeDown", "ingester-5").await;
        self.watched.wait_until_healthy().await;

        self.watched.fleet.stop("ingester-5").await;
        let host = self.watched.fleet.host("ingester-5");
        std::fs::remove_file(host.file("runtime.yaml")).unwrap();
        // Also remove the saved copy of the runtime file.
        std::fs::remove_dir_all(host.file("data")).unwrap();
        std::fs::create_dir(host.file("data")).unwrap();
        self.watched.fleet.start("ingester-5").await;
        self.fire_and_resolve("AnnulusRolloutStuck", "ingester-5").await;

        let url = self.watched.fleet.host("ingester-2").url();
        let drill = client().post(format!("{url}/api/v1/drills/gossip?fault=panic")).send().await.unwrap();
        assert!(drill.status().is_success(), "{drill:?}");
        self.fire_and_resolve("AnnulusActorRestarts", "ingester-2").await;

        let Some(library) = libfaketime() else { panic!("there is no libfaketime") };
        self.watched.fleet.stop("ingester-5").await;
        let host = self.watched.fleet.host("ingester-5");
        host.write("clock", "+600");
        host.environment = vec![
            ("LD_PRELOAD".into(), library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE".into(), host.file("clock").display().to_string()),
            ("FAKETIME_DONT_FAKE_MONOTONIC".into(), "1".into()),
            ("FAKETIME_CACHE_DURATION".into(), "1".into()),
        ];
        self.watched.fleet.start("ingester-5").await;
        self.fire_and_resolve("AnnulusClockSkew", "ingester-5").await;
        self.watched.fleet.host("ingester-5").environment.clear();

        let gone = format!(":7946', '{}:7946']", self.watched.fleet.ip(99));
        self.watched.restart_with("ingester-5", ":7946']", &gone).await;
        self.fire_and_resolve("AnnulusProblem", "ingester-5").await;
    }

    async fn ring_alerts(&mut self) {
        self.watched.restart_with("ingester-5", "key: ring", "key: rnig").await;
        self.fires("AnnulusRingMembersMismatch", "ingester-5").await;
        self.watched.cure("AnnulusRingMembersMismatch", "ingester-5").await;
        self.watched.consul.request("DELETE", "/v1/kv/collectors/rnig", b"");
        self.watched.wait_until_healthy().await;

        let dead = ["ingester-2", "ingester-3", "ingester-4", "ingester-5"];
        dead.iter().for_each(|name| self.watched.fleet.host(name).kill());
        self.fires("AnnulusLookupsFail", "ingester-1").await;
        for name in dead {
            self.watched.run_remedy("AnnulusLookupsFail", name).await;
        }
        self.watched.prometheus.resolves("AnnulusLookupsFail").await;
        self.watched.wait_until_healthy().await;

        let stopped = ["ingester-3", "ingester-4", "ingester-5"];
        for name in stopped {
            self.watched.fleet.stop(name).await;
        }
        self.fires("AnnulusRingDegraded", "ingester-1").await;
        for name in stopped {
            self.watched.run_remedy("AnnulusRingDegraded", name).await;
        }
        self.watched.wait_until_healthy().await;

        // A suspended process accepts connections but never responds.
        self.watched.consul.pause();
        self.fires("AnnulusStoreFailure", "ingester-1").await;
        self.fires("AnnulusWatchStale", "ingester-1").await;
        self.watched.cure("AnnulusWatchStale", "ingester-1").await;
        self.watched.cure("AnnulusStoreFailure", "ingester-1").await;
        self.watched.wait_until_healthy().await;

        // Start a node with a new name and a dead instance's tokens. Wait until that instance is unhealthy first,
        // because tokens that conflict with a live instance are regenerated.
        self.watched.fleet.host("ingester-4").kill();
        self.watched.prometheus.fires("AnnulusInstanceUnhealthy").await;
        let tokens = std::fs::read_to_string(self.watched.fleet.host("ingester-4").file("tokens")).unwrap();
        self.watched.add_with("ingester-6", |host| host.write("tokens", &tokens)).await;
        self.fires("AnnulusInstanceOwnsNothing", "ingester-6").await;
        self.watched.cure("AnnulusInstanceOwnsNothing", "ingester-1").await;
        self.watched.fleet.stop("ingester-6").await;
        self.watched.fleet.start("ingester-4").await;
        self.watched.wait_until_healthy().await;

        let deactivate = "annulus partitions state ingest 1 inactive";
        self.watched.fleet.run_shell("ingester-1", deactivate, async |asked| panic!("{asked}")).await;
        self.fire_and_resolve("AnnulusPartitionUnavailable", "ingester-1").await;

        self.watched.add_with("ingester-7", |_| {}).await;
        self.watched.restart_with("ingester-7", "id: ingester-7", "id: ingester-5").await;
        self.fires("AnnulusDuplicateId", "ingester-7").await;
        self.watched.cure("AnnulusDuplicateId", "ingester-7").await;
        self.watched.wait_until_healthy().await;
    }

    async fn gossip_alerts(&mut self) {
        self.watched.add_with("stranger-1", |_| {}).await;
        self.fires("AnnulusGossipMembersTooHigh", "ingester-1").await;
        self.watched.cure("AnnulusGossipMembersTooHigh", "stranger-1").await;
        self.watched.wait_until_healthy().await;

        let seeds = self.watched.seeds();
        self.watched.restart_with("ingester-5", &seeds, "[]").await;
        self.fire_and_resolve("AnnulusGossipMembersTooLow", "ingester-5").await;

        for alert in ["AnnulusGossipMembersOutOfSync", "AnnulusForeignLabel"] {
            self.watched.restart_with("ingester-5", "cluster_label: prod", "cluster_label: prodd").await;
            let host = if alert == "AnnulusForeignLabel" { "ingester-1" } else { "ingester-5" };
            self.fires(alert, host).await;
            self.watched.cure(alert, "ingester-5").await;
            self.watched.wait_until_healthy().await;
        }

        let ip = self.watched.fleet.ip(5);
        self.watched.port = Some(Firewall::start((ip, 7000).into(), (ip, 7946).into()).await);
        self.watched
            .restart_with("ingester-5", "cluster_label: prod", "cluster_label: prod, advertise_port: 7000")
            .await;
        self.fires("AnnulusUdpBlocked", "ingester-1").await;
        self.watched.cure("AnnulusUdpBlocked", "ingester-5").await;
        self.watched.restart_with("ingester-5", ", advertise_port: 7000", "").await;
        self.watched.port = None;
        self.watched.wait_until_healthy().await;

        let to = (self.watched.fleet.ip(1), 7946);
        self.watched.forger = Some(tokio::spawn(async move {
            let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let options = PacketOptions { label: Label::new("prod").unwrap(), ..PacketOptions::default() };
            let mut nonces = StdRng::seed_from_u64(1);
            for round in 1..u32::MAX {
                let suspect = Suspect { incarnation: round * 200_000, node: "ingester-5".into(), from: "x".into() };
                let message = encode_message(&Message::Suspect(suspect));
                for packet in encode_packets(&[message], &options, true, &mut nonces) {
                    socket.send_to(&packet, to).await.unwrap();
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }));
        self.fire_and_resolve("AnnulusIncarnationJumps", "ingester-1").await;
    }

    async fn migration_alerts(&mut self) {
        let seeds = self.watched.seeds();
        self.watched.fleet.host("ingester-5").write("runtime.yaml", "multi_kv_config: { mirror_enabled: ");
        self.fire_and_resolve("AnnulusBadRuntimeConfig", "ingester-5").await;
        for alert in ["AnnulusInconsistentRuntimeConfig", "AnnulusPhasesDisagree"] {
            let behind = "multi_kv_config: { mirror_enabled: false, primary: consul }\n";
            self.watched.fleet.host("ingester-5").write("runtime.yaml", behind);
            self.fire_and_resolve(alert, "ingester-5").await;
        }

        self.watched.restart_with("ingester-5", "cluster_label: prod", "cluster_label: prodd").await;
        self.fires("AnnulusGateClosed", "ingester-1").await;
        self.watched.cure("AnnulusGateClosed", "ingester-5").await;
        self.watched.wait_until_healthy().await;

        // The flip.
        self.write_runtime(FLIPPED).await;
        self.phase("flipped").await;
        self.watched.wait_until_healthy().await;

        let put = r#"annulus kv put annulus/kv/limits '{"rate": 1}' && annulus kv export"#;
        self.watched.fleet.run_shell("ingester-1", put, async |asked| panic!("{asked}")).await;
        let dead = ["ingester-3", "ingester-4", "ingester-5"];
        dead.iter().for_each(|name| self.watched.fleet.host(name).kill());
        self.fires("AnnulusExportBlocked", "ingester-1").await;
        for name in dead {
            self.watched.run_remedy("AnnulusExportBlocked", name).await;
        }
        self.watched.wait_until_healthy().await;

        // A separate cluster with the same label merges with the fleet, through a node that has seeds in both.
        let other_seed = format!("['{}:7946'", self.watched.fleet.ip(self.watched.fleet.hosts.len() as u8 + 1));
        for (name, own_seeds) in
            [("stranger-2", "[]".to_owned()), ("stranger-3", seeds.replacen('[', &format!("{other_seed}, "), 1))]
        {
            let gossip_only = |host: &Host| {
                let config = std::fs::read_to_string(host.file("annulus.yaml")).unwrap();
                host.write(
                    "annulus.yaml",
                    &config.replace("store: multi", "store: memberlist").replace(&seeds, &own_seeds),
                );
            };
            self.watched.add_with(name, gossip_only).await;
            // A registration counts as old after two heartbeat timeouts.
            tokio::time::sleep(Duration::from_secs(15)).await;
        }
        self.fires("AnnulusSuspectedMerge", "ingester-1").await;
        self.watched.run_remedy("AnnulusSuspectedMerge", "stranger-3").await;
        self.watched.cure("AnnulusSuspectedMerge", "stranger-2").await;
        self.watched.wait_until_healthy().await;

        // The next two alerts are both triggered by pausing Consul.
        self.watched.consul.pause();
        let writes = self.writes();
        for alert in ["AnnulusMirrorLag", "AnnulusOutboxGrowing"] {
            self.fires(alert, "ingester-1").await;
        }
        writes.abort();
        self.watched.cure("AnnulusMirrorLag", "ingester-1").await;
        self.watched.cure("AnnulusOutboxGrowing", "ingester-1").await;
        self.watched.wait_until_healthy().await;

        self.write_runtime("multi_kv_config: { mirror_enabled: false, primary: memberlist }\n").await;
        self.fires("AnnulusRollbackUnsafe", "ingester-1").await;
        for number in 1..=5 {
            self.watched.run_remedy("AnnulusRollbackUnsafe", &format!("ingester-{number}")).await;
        }
        self.watched.wait_until_healthy().await;

        // A node starts with the old configuration and dies, so only Consul has its instance.
        self.watched
            .add_with("ingester-9", |host| {
                let config = std::fs::read_to_string(host.file("annulus.yaml")).unwrap();
                let config = config.replace("store: multi", "store: consul").replace("label: prod", "label: other");
                host.write("annulus.yaml", &config.replace(&seeds, "[]"));
            })
            .await;
        self.watched.fleet.host("ingester-9").kill();
        for alert in ["AnnulusParityLost", "AnnulusShadowMismatches"] {
            self.watched.fleet.start("ingester-9").await;
            let url = format!("{}/api/v1/rings/{RING}", self.watched.fleet.host("ingester-9").url());
            until("it is in Consul", async || {
                let ring: serde_json::Value = client().get(&url).send().await.unwrap().json().await.unwrap();
                ring["instances"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .any(|one| one["id"] == "ingester-9" && one["state"] == "ACTIVE")
            })
            .await;
            self.watched.fleet.host("ingester-9").kill();
            let lookups = self.lookups();
            self.fires(alert, "ingester-1").await;
            self.watched.cure(alert, "ingester-1").await;
            lookups.abort();
            self.watched.wait_until_healthy().await;
        }

        let large = serde_json::json!({ "a": "x".repeat(480_000) }).to_string();
        self.put("annulus/kv/large", large).await;
        self.fire_and_resolve("AnnulusValueTooLarge", "ingester-1").await;

        self.watched.consul.pause();
        self.write_runtime(RUNTIME).await;
        self.fires("AnnulusFlipStuck", "ingester-1").await;
        self.watched.cure("AnnulusFlipStuck", "ingester-1").await;
        self.phase("dual").await;
        self.watched.wait_until_healthy().await;
    }

    async fn phase(&self, phase: &str) {
        let all = format!("sum(annulus_migration_phase{{phase=\"{phase}\"}}) == 5");
        until(&format!("all are {phase}"), async || !self.watched.prometheus.query(&all).await.is_empty()).await;
    }

    async fn put(&mut self, key: &str, value: String) {
        let url = format!("{}/api/v1/kv/{key}", self.watched.fleet.host("ingester-1").url());
        let answer = client().put(url).body(value).send().await.unwrap();
        assert!(answer.status().is_success(), "{answer:?}");
    }

    /// Keeps writing new keys.
    fn writes(&mut self) -> tokio::task::JoinHandle<()> {
        let url = self.watched.fleet.host("ingester-1").url();
        again(move |client, number| client.put(format!("{url}/api/v1/kv/annulus/kv/new-{number}")).body(r#"{"a":1}"#))
    }

    /// Keeps looking up keys.
    fn lookups(&mut self) -> tokio::task::JoinHandle<()> {
        let url = self.watched.fleet.host("ingester-1").url();
        again(move |client, number| client.get(format!("{url}/api/v1/rings/{RING}/lookup?key=k{number}")))
    }
}

fn client() -> reqwest::Client {
    annulus_testkit::http_client().build().unwrap()
}

/// Sends a request ten times a second, passing `request` a counter that increases each time.
fn again(
    request: impl Fn(&reqwest::Client, u64) -> reqwest::RequestBuilder + Send + 'static,
) -> tokio::task::JoinHandle<()> {
    let client = client();
    tokio::spawn(async move {
        for number in 0..u64::MAX {
            let _ = request(&client, number).send().await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
}
