//! `annulus inspect` against dskit clusters that have merged or split.

use std::time::Instant;

use annulus_testkit::peers::dskit_fleet::{DskitFleet, HTTP_PORT, Member, Program};
use annulus_testkit::peers::{WAIT_TIMEOUT, until};
use annulus_testkit::{http_client, wait_until};
use serde_json::{Value, json};

use super::operator::{active_ingesters, advice, closed, report, report_until, strings};
use super::{INGESTERS, solo};

fn only_gossip() -> Value {
    let store = json!({"store": "memberlist"});
    Program::Mimir.stores(&store, &store)
}

/// Makes a process part of an unlabelled cluster.
fn assign(member: &mut Member, name: &str, bucket: &str, seeds: &[String]) {
    name.clone_into(&mut member.name);
    member.configure(&json!({
        "ingester": {"ring": {"instance_id": name}},
        "distributor": {"ring": {"instance_id": name}},
        "blocks_storage": {"backend": "s3", "s3": {"bucket_name": bucket}},
        "memberlist": {"node_name": name, "cluster_label": "", "join_members": seeds},
    }));
}

fn discover_from(member: &Member) -> [String; 2] {
    [member.url(), format!("--http-port={HTTP_PORT}")]
}

/// Returns the reasons of the closed gates of this name.
fn reason(report: &Value, gate: &str) -> String {
    closed(report, gate).iter().map(|gate| gate["reason"].as_str().unwrap()).collect()
}

/// Restarts the first two members with these settings.
async fn reconfigure_ours(fleet: &mut DskitFleet, yaml: &str) {
    for index in 0..2 {
        fleet.members[index].configure(yaml);
        fleet.restart(index).await;
    }
}

/// Forgets the instances that the gate `health` names on the pages at `urls[0]`, until each ring has two instances.
async fn forget_as_advised(fleet: &DskitFleet, urls: &[String]) {
    let client = http_client().build().unwrap();
    let started = Instant::now();
    loop {
        let report = report(fleet, urls).await;
        if report["rings"][0]["instances"] == 2 && report["rings"][1]["instances"] == 2 {
            return;
        }
        assert!(started.elapsed() < 2 * WAIT_TIMEOUT, "other instances remain: {report:#}");
        for gate in closed(&report, "health") {
            let ring = if gate["ring"] == INGESTERS { "ingester" } else { "distributor" };
            for id in strings(&gate["blame"]) {
                client.post(format!("{}/{ring}/ring?forget={id}", urls[0])).send().await.unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advice_separates_two_clusters_that_merged_through_a_reused_address() {
    let Some(mut fleet) = solo(Program::Mimir, 4).await else { return };
    fleet.configure(&only_gossip());
    let seeds = fleet.seeds();
    for (index, member) in fleet.members[..3].iter_mut().enumerate() {
        assign(member, &format!("ours-{index}"), "ours", &seeds[..3]);
    }
    assign(&mut fleet.members[3], "theirs-0", "theirs", &seeds[3..]);
    fleet.roll().await;
    active_ingesters(&fleet, 3).await;

    // The other cluster gets the address of a process that is still among our seeds.
    fleet.members[2].stop().await;
    for member in &fleet.members[..2] {
        until("the member has left", async || member.gossip_members().await, |names| names.len() == 2).await;
    }
    assign(&mut fleet.members[2], "theirs-1", "theirs", &seeds[2..]);
    fleet.restart(2).await;
    active_ingesters(&fleet, 4).await;

    let discovered = discover_from(&fleet.members[0]);
    let merged =
        report_until(&fleet, &discovered, |report| reason(report, "merge").contains("theirs-0, theirs-1")).await;
    for text in ["s3:theirs", "]: ours-0, ours-1;", "only your own processes' URLs and --override others"] {
        assert!(reason(&merged, "merge").contains(text), "{merged:#}");
    }
    assert_eq!(merged["changes"], json!([]));

    let urls = fleet.urls();
    let ours = [&urls[..2], &["--override=others=another cluster".to_owned()]].concat();
    // The YAML of a label round does not depend on heartbeats.
    let at_once = [&ours[..], &["--window=0s".to_owned()]].concat();
    for round in ["none", "accept", "send"] {
        let report = report_until(&fleet, &at_once, |report| report["remedy"] == true).await;
        assert_eq!(report["label"]["round"], round);
        let yaml = advice(&report, "static").concat().replace("ENVIRONMENT.APPLICATION", "ours");
        reconfigure_ours(&mut fleet, &yaml).await;
    }
    tokio::join!(forget_as_advised(&fleet, &ours), forget_as_advised(&fleet, &urls[2..]));

    // dskit keeps a suspect member for up to two minutes, and a seed that is a member is not checked.
    for member in &fleet.members[..2] {
        let is_evicted = async || member.gossip_members().await.iter().all(|name| name.starts_with("ours"));
        assert!(wait_until(3 * WAIT_TIMEOUT, is_evicted).await, "{} still lists the other cluster", member.name);
    }
    let stale = report_until(&fleet, &ours, |report| reason(report, "islands").contains(&seeds[2])).await;
    assert!(reason(&stale, "islands").contains("remove it from join_members"), "{stale:#}");
    reconfigure_ours(&mut fleet, &json!({"memberlist": {"join_members": seeds[..2]}}).to_string()).await;

    let done = report_until(&fleet, &discovered, |report| report["verdict"] == "safe").await;
    assert_eq!(done["processes"].as_array().unwrap().len(), 2);
    for member in &fleet.members {
        let cluster = member.name.trim_end_matches(char::is_numeric);
        let is_own = |instance: &Value| instance["id"].as_str().unwrap().starts_with(cluster);
        let ring = async || member.ring("ingester").await;
        until("the rings are separate", ring, |ring| ring.len() == 2 && ring.iter().all(is_own)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistyped_label_is_found_from_either_side_and_a_stopped_seed_is_only_named() {
    let Some(mut fleet) = solo(Program::Mimir, 3).await else { return };
    fleet.configure(&only_gossip());
    fleet.restart(0).await;
    fleet.restart(1).await;
    let urls = fleet.urls();
    let seeds = fleet.seeds();
    let discovered = discover_from(&fleet.members[0]);
    let sound = report_until(&fleet, &discovered, |report| report["verdict"] == "safe").await;
    assert!(sound["gates"].to_string().contains(&format!("not queried: {}", urls[2])), "{sound:#}");

    fleet.members[2].configure("memberlist: {cluster_label: typo}");
    fleet.restart(2).await;
    let peers = report(&fleet, &urls[..2]).await;
    assert!(reason(&peers, "islands").contains(&seeds[2]), "{peers:#}");
    let lone = report(&fleet, &urls[2..]).await;
    assert!(reason(&lone, "islands").contains(&seeds[0]), "{lone:#}");
    assert!(reason(&lone, "ring").contains("replication factor 3"), "{lone:#}");
    let all = report(&fleet, &discovered).await;
    assert!(reason(&all, "islands").contains(r#""prod" on db-1, db-2 and "typo" on db-3"#), "{all:#}");
}
