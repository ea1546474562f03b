//! `annulus inspect` against real dskit members on a real Consul, at each step of a migration and with each fault.
//!
//! Every inspection also checks that Consul receives no write and that no member lists the inspector.

mod clusters;
mod namespace;
mod operator;
mod pods;

use std::process::Stdio;

use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::peers::WAIT_TIMEOUT;
use annulus_testkit::peers::dskit_fleet::{DskitFleet, HTTP_PORT, Program};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use self::operator::{
    active_ingesters, advice, all_urls, apply, apply_runtime, apply_static, blocked, closed, command, report_until,
    run, safe, strings,
};

const INGESTERS: &str = "collectors/ring";
const DISTRIBUTORS: &str = "collectors/distributor";

/// Returns the `kvstore` settings of a ring that reads Consul and has gossip as its second store.
fn multi(mirror: bool) -> Value {
    json!({"store": "multi", "multi": {"primary": "consul", "secondary": "memberlist", "mirror_enabled": mirror}})
}

/// Returns a configuration with a short heartbeat timeout, which bounds the time to confirm a fault.
fn short_timeouts(program: Program) -> Value {
    let ring = json!({"ring": {"heartbeat_timeout": "12s"}});
    let ingester = if program == Program::Cortex { json!({"lifecycler": ring}) } else { ring.clone() };
    json!({"ingester": ingester, "distributor": ring})
}

/// Defines members with a cluster label, which use only Consul.
async fn solo(program: Program, size: usize) -> Option<DskitFleet> {
    let mut fleet = DskitFleet::new(program, size).await?;
    fleet.configure(&short_timeouts(program));
    fleet.configure("memberlist: {cluster_label: prod}");
    if size == 1 && program == Program::Mimir {
        fleet.configure("ingester: {ring: {replication_factor: 1}}");
    }
    Some(fleet)
}

/// Defines three members that mirror both rings to gossip.
async fn dual(program: Program) -> Option<DskitFleet> {
    let mut fleet = solo(program, 3).await?;
    fleet.configure(&program.stores(&multi(true), &multi(true)));
    Some(fleet)
}

/// Returns the stage of one ring.
fn stage_of<'a>(report: &'a Value, key: &str) -> &'a Value {
    &report["rings"].as_array().unwrap().iter().find(|ring| ring["key"] == key).unwrap()["stage"]
}

/// Returns the key movement of one ring.
fn movement<'a>(report: &'a Value, key: &str) -> &'a Value {
    report["movement"]["rings"].as_array().unwrap().iter().find(|ring| ring["key"] == key).unwrap()
}

/// Returns the share of the token space that an instance owns, from dskit's ring page.
fn share_of(instances: &[Value], id: &str) -> f64 {
    let mut tokens = Vec::new();
    for instance in instances {
        let own = instance["tokens"].as_array().unwrap().iter();
        tokens.extend(own.map(|token| (u32::try_from(token.as_u64().unwrap()).unwrap(), instance["id"] == id)));
    }
    tokens.sort_unstable();
    let previous = tokens.iter().cycle().skip(tokens.len() - 1);
    let owned = tokens.iter().zip(previous).filter(|((_, is_own), _)| *is_own);
    owned.map(|((token, _), (start, _))| f64::from(token.wrapping_sub(*start))).sum::<f64>() / 2_f64.powi(32)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advice_takes_cortex_through_all_five_steps_with_static_yaml_for_the_distributor_ring() {
    let Some(mut fleet) = solo(Program::Cortex, 2).await else { return };
    fleet.roll().await;

    let wire = safe(&fleet, &[], "solo", Some("wire")).await;
    assert!(!fleet.proxy.requests().is_empty(), "the command reads Consul at the address in /config");
    apply(&mut fleet, &wire).await;
    let mirror = safe(&fleet, &[], "wired", Some("mirror")).await;
    apply(&mut fleet, &mirror).await;
    let flip = safe(&fleet, &[], "dual", Some("flip")).await;

    // The runtime file alone flips only the ingester ring.
    apply_runtime(&mut fleet, &flip).await;
    let half = blocked(&fleet, &all_urls(&fleet, &[]), "stage", &["db-1", "db-2"]).await;
    assert_eq!([stage_of(&half, INGESTERS), stage_of(&half, DISTRIBUTORS)], ["flipped", "dual"]);
    assert_eq!(half["remedy"], true);
    apply_static(&mut fleet, &half).await;

    let seal = safe(&fleet, &[], "flipped", Some("seal")).await;
    apply(&mut fleet, &seal).await;
    let finish = safe(&fleet, &[], "sealed", Some("finish")).await;
    apply(&mut fleet, &finish).await;
    fleet.consul.stop();
    let finished = safe(&fleet, &[], "finished", None).await;
    assert!(advice(&finished, "static").is_empty(), "{finished:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advice_takes_mimir_through_all_five_steps_and_no_key_moves_until_a_scale_up() {
    let Some(mut fleet) = solo(Program::Mimir, 2).await else { return };
    fleet.roll().await;
    let folder = tempfile::tempdir().unwrap();
    let saved = folder.path().join("before.json");
    let saved = saved.to_str().unwrap();

    let wire = safe(&fleet, &[], "solo", Some("wire")).await;
    apply(&mut fleet, &wire).await;
    let mirror = safe(&fleet, &[], "wired", Some("mirror")).await;
    apply_runtime(&mut fleet, &mirror).await;
    let flip = safe(&fleet, &["--save", saved], "dual", Some("flip")).await;
    apply_runtime(&mut fleet, &flip).await;

    let seal = safe(&fleet, &["--against", saved], "flipped", Some("seal")).await;
    assert_eq!(seal["rollback"]["verdict"], "safe", "{seal:#}");
    assert_eq!(seal["rollback"]["changes"], mirror["changes"]);
    let moved = movement(&seal, INGESTERS);
    assert_eq!([&moved["owner_changed"], &moved["replicas_changed"]], [0.0, 0.0], "{moved:#}");
    assert_eq!(movement(&seal, DISTRIBUTORS)["owner_changed"], 0.0);
    apply_runtime(&mut fleet, &seal).await;
    let finish = safe(&fleet, &[], "sealed", Some("finish")).await;
    assert!([&mirror, &flip, &seal].iter().all(|report| advice(report, "static").is_empty()));
    apply(&mut fleet, &finish).await;

    let new = fleet.define("db-3");
    let gossip = json!({"store": "memberlist"});
    fleet.members[new].configure(&Program::Mimir.stores(&gossip, &gossip));
    fleet.members[new].configure("memberlist: {cluster_label: prod}");
    fleet.restart(new).await;
    let expected = share_of(&active_ingesters(&fleet, 3).await, "db-3");
    let finished = safe(&fleet, &["--against", saved], "finished", None).await;
    let moved = movement(&finished, INGESTERS);
    assert_eq!(strings(&moved["added"]), ["db-3"]);
    assert!((moved["owner_changed"].as_f64().unwrap() - expected).abs() < 1e-6, "{expected} is not in {moved:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unwired_process_is_blamed_with_or_without_its_url_until_the_advice_wires_it() {
    let Some(mut fleet) = solo(Program::Mimir, 3).await else { return };
    for member in &mut fleet.members[..2] {
        member.configure(&Program::Mimir.stores(&multi(false), &multi(false)));
    }
    fleet.roll().await;

    let all = fleet.urls();
    let first = &fleet.urls()[..1];
    let (report, _) =
        tokio::join!(blocked(&fleet, &all, "stage", &["db-3"]), blocked(&fleet, first, "members", &["db-3"]));
    assert_eq!([&report["stage"], &report["moving_to"]], ["solo", "wired"]);

    let text = run(&fleet, &all).await;
    assert_eq!(text.status.code(), Some(1));
    let text = String::from_utf8(text.stdout).unwrap();
    assert!(text.contains("db-3") && text.contains("store: multi"), "{text}");

    for yaml in advice(&report, "static") {
        fleet.members[2].configure(yaml);
    }
    fleet.restart(2).await;
    safe(&fleet, &[], "wired", Some("mirror")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_does_not_mirror_blocks_the_flip_although_others_copy_its_heartbeats() {
    let Some(mut fleet) = solo(Program::Mimir, 3).await else { return };
    fleet.configure(&Program::Mimir.stores(&multi(false), &multi(false)));
    fleet.set_runtime_file_of(0..2, "multi_kv_config: {mirror_enabled: true}").await;
    fleet.roll().await;

    let port = HTTP_PORT.to_string();
    let all = fleet.urls();
    let mirroring = &fleet.urls()[..2];
    let discovered = [all[0].clone(), "--http-port".to_owned(), port];
    let (report, _, partial) = tokio::join!(
        blocked(&fleet, &all, "stage", &["db-3"]),
        blocked(&fleet, &discovered, "stage", &["db-3"]),
        // Without its URL, nothing shows whether db-3 mirrors.
        report_until(&fleet, mirroring, |report| {
            assert_ne!(report["verdict"], "safe", "{report:#}");
            report["verdict"] == "unknown" && strings(&report["blame"]) == ["db-3"]
        }),
    );
    assert_eq!([&report["stage"], &report["moving_to"], &partial["stage"]], ["wired", "dual", "dual"]);
    assert_eq!(strings(&closed(&report, "agreement")[0]["blame"]), ["db-3"]);

    apply(&mut fleet, &report).await;
    safe(&fleet, &[], "dual", Some("flip")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fault_in_only_the_second_ring_blocks_the_flip() {
    let Some(mut fleet) = dual(Program::Cortex).await else { return };
    fleet.members[1].configure(&Program::Cortex.stores(&multi(true), &json!({"store": "consul"})));
    fleet.roll().await;

    let all = fleet.urls();
    let ingesters = ["--ring", INGESTERS];
    let (report, _) =
        tokio::join!(blocked(&fleet, &all, "stage", &["db-2"]), safe(&fleet, &ingesters, "dual", Some("flip")));
    assert_eq!([stage_of(&report, INGESTERS), stage_of(&report, DISTRIBUTORS)], ["dual", "solo"]);
    let yaml = advice(&report, "static").concat();
    assert!(yaml.contains("distributor:") && !yaml.contains("ingester:"), "{yaml}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_heartbeats_block_the_flip_and_watch_reports_the_recovery() {
    let Some(mut fleet) = dual(Program::Mimir).await else { return };
    let link = FaultProxy::start(fleet.consul.addr()).await;
    fleet.members[1].consul = link.host();
    fleet.roll().await;
    safe(&fleet, &[], "dual", Some("flip")).await;

    // db-2 still gossips and serves HTTP, but cannot write heartbeats.
    link.set(Fault::Cut);
    let all = fleet.urls();
    report_until(&fleet, &all, |report| report["verdict"] != "safe").await;
    blocked(&fleet, &all, "health", &["db-2"]).await;

    let arguments = all_urls(&fleet, &["--watch=1s", "--output=json"]);
    let mut watch = command(&arguments).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut next_verdict = async || {
        let line = lines.next_line().await.unwrap().expect("--watch keeps running");
        serde_json::from_str::<Value>(&line).unwrap()["verdict"].clone()
    };
    let recovery = async {
        assert_eq!(next_verdict().await, "unsafe");
        link.set(Fault::None);
        while next_verdict().await != "safe" {}
    };
    tokio::time::timeout(2 * WAIT_TIMEOUT, recovery).await.expect("--watch reports the recovery");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_label_blocks_the_mirror_until_the_advice_has_rolled_it_out_in_three_rounds() {
    let Some(mut fleet) = DskitFleet::new(Program::Mimir, 2).await else { return };
    fleet.configure(&Program::Mimir.stores(&multi(false), &multi(false)));
    fleet.roll().await;

    let all = fleet.urls();
    for round in ["none", "accept", "send"] {
        let report = report_until(&fleet, &all, |report| {
            assert_eq!(report["verdict"], "unsafe", "{report:#}");
            report["label"]["next_round"] == "safe"
        })
        .await;
        assert_eq!(report["label"]["round"], round, "{report:#}");
        assert!(!closed(&report, "label").is_empty() && report["remedy"] == true, "{report:#}");
        for yaml in advice(&report, "static") {
            fleet.configure(yaml);
        }
        fleet.restart(0).await;
        if round == "accept" {
            let half = blocked(&fleet, &all, "label", &["db-2"]).await;
            assert_eq!([&half["label"]["round"], &half["label"]["moving_to"]], ["accept", "send"]);
            assert_eq!(half["label"]["next_round"], "unsafe");
        }
        fleet.restart(1).await;
    }
    let done = safe(&fleet, &[], "wired", Some("mirror")).await;
    assert_eq!(done["label"]["round"], "verify");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_and_gossip_addresses_alone_give_the_stage_and_reveal_an_instance_of_another_cluster() {
    let Some(mut fleet) = dual(Program::Mimir).await else { return };
    fleet.roll().await;
    let all = fleet.urls();
    let consul = fleet.proxy.host();
    let gossip = fleet.members[0].gossip();
    let addresses = ["--consul", &consul, "--gossip", &gossip, "--label", "prod", "--heartbeat-timeout", "12s"];
    let addresses = addresses.map(str::to_owned);

    let healthy = report_until(&fleet, &addresses, |report| {
        assert_ne!(report["verdict"], "safe", "the stores cannot show that every process mirrors: {report:#}");
        report["verdict"] == "unknown" && report["stage"] == "dual"
    })
    .await;
    assert_eq!(healthy["inferred"], true);
    assert_eq!([stage_of(&healthy, INGESTERS), stage_of(&healthy, DISTRIBUTORS)], ["dual", "dual"]);

    // The other cluster has the same label and uses only gossip.
    let other = fleet.define("other-1");
    let store = json!({"store": "memberlist"});
    fleet.members[other].configure(&Program::Mimir.stores(&store, &store));
    fleet.members[other].configure("memberlist: {cluster_label: prod}");
    fleet.restart(other).await;
    tokio::join!(blocked(&fleet, &all, "foreign", &["other-1"]), blocked(&fleet, &addresses, "foreign", &["other-1"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_or_nonsensical_consul_gives_unknown_and_a_killed_process_is_blamed() {
    let Some(mut fleet) = dual(Program::Cortex).await else { return };
    fleet.roll().await;
    let arguments = all_urls(&fleet, &["--timeout=1s"]);
    for fault in [Fault::DropRequests, Fault::answer("GET", "200 OK", "<html>")] {
        fleet.proxy.set(fault);
        let report = report_until(&fleet, &arguments, |report| {
            assert_ne!(report["verdict"], "safe", "{report:#}");
            report["verdict"] == "unknown"
        })
        .await;
        let mut sources = report["gates"].as_array().unwrap().iter().filter(|gate| gate["name"] == "sources");
        assert!(sources.any(|gate| gate["reason"].as_str().unwrap().contains(&fleet.proxy.host())), "{report:#}");
    }

    fleet.proxy.set(Fault::None);
    fleet.members[2].kill();
    blocked(&fleet, &fleet.urls(), "health", &["db-3"]).await;
}
