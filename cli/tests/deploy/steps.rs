//! Applies the manifests' steps in order, with agents that get their settings from the manifests.

use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use serde_json::Value;

use crate::agents::Cluster;
use crate::manifests::kit;

/// Migrates a ring from `store` to gossip using that store's folders, with one rollback on the way.
async fn moves(store: &str, settings: &[String]) {
    let kit = kit().unwrap();
    let mut cluster = Cluster::new(&[settings, &["runtime_config.period=100ms".to_owned()]].concat());
    let step = |name: &str| &kit[&format!("from-{store}/{name}")];
    let phase = |phase: &'static str, primary: &'static str| {
        move |status: &Value| status["phase"] == phase && status["primary"] == primary
    };
    let store: &'static str = if store == "consul" { "consul" } else { "etcd" };
    let status = "/api/v1/migration";

    cluster.apply(step("0-before")).await;
    let tokens = cluster.tokens("0-before").await;
    cluster.until("0-before", status, phase("solo", store)).await;

    cluster.apply(step("1-wire")).await;
    cluster.until("1-wire", status, phase("wired", store)).await;
    let alive = |members: &Value| {
        let members = members["members"].as_array().into_iter().flatten();
        members.filter(|member| member["state"] == "alive").count() == 3
    };
    cluster.until("1-wire", "/api/v1/members", alive).await;

    cluster.apply(step("2-mirror")).await;
    cluster.until("2-mirror", status, phase("dual", store)).await;
    let safe = |preflight: &Value| preflight["safe"] == true;
    cluster.until("2-mirror", "/api/v1/migration/preflight", safe).await;

    cluster.apply(step("3-flip")).await;
    cluster.until("3-flip", status, phase("flipped", "memberlist")).await;
    cluster.until("3-flip", "/api/v1/migration/preflight", safe).await;
    cluster.apply(step("3-back")).await;
    cluster.until("3-back", status, phase("dual", store)).await;
    cluster.until("3-back", "/api/v1/migration/preflight", safe).await;
    cluster.apply(step("3-flip")).await;
    cluster.until("3-flip again", status, phase("flipped", "memberlist")).await;

    cluster.apply(step("4-tear-down")).await;
    cluster.until("4-tear-down", status, phase("solo", "memberlist")).await;
    cluster.apply(step("5-clean")).await;
    assert_eq!(cluster.tokens("5-clean").await, tokens, "all instances keep their tokens");

    let page = std::fs::read_to_string(annulus_testkit::root().join("docs/reference/formats.md")).unwrap();
    for file in cluster.kept() {
        // The agents still run, so the list can include the temporary copy of a file that is being replaced.
        let file = file.trim_end_matches(".tmp");
        let is_listed_by_pattern = file.ends_with(".lock") || file.starts_with("ingester.tokens");
        assert!(
            is_listed_by_pattern || page.contains(file),
            "docs/reference/formats.md does not say what becomes of {file}"
        );
    }
}

#[tokio::test]
async fn the_manifests_move_a_ring_from_consul_to_gossip() {
    let (Some(_), Some(consul)) = (kit(), Consul::start()) else { return };
    moves("consul", &[format!("kv.consul.host={}", consul.host())]).await;
}

#[tokio::test]
async fn the_manifests_move_a_ring_from_etcd_to_gossip() {
    let (Some(_), Some(etcd)) = (kit(), Etcd::start()) else { return };
    moves("etcd", &[format!("kv.etcd.endpoints={}", etcd.host())]).await;
}

/// Applies these folders, and checks that no node loses a peer.
async fn relabels(folders: &[&str], labels: &[&str]) {
    let Some(kit) = kit() else { return };
    let mut cluster = Cluster::new(&[]);
    let mut before = None;
    for (folder, label) in folders.iter().zip(labels) {
        cluster.apply(&kit[*folder]).await;
        let sends = |status: &Value| status["label"] == *label;
        cluster.until(folder, "/api/v1/label", sends).await;
        let tokens = cluster.tokens(folder).await;
        assert_eq!(
            tokens,
            *before.get_or_insert_with(|| tokens.clone()),
            "{folder}: an instance was lost or changed tokens"
        );
    }
}

#[tokio::test]
async fn the_manifests_give_a_cluster_a_label_and_then_another_one() {
    let first = ["label/0-before", "label/1-accept", "label/2-send"];
    let change = ["base", "relabel/1-accept"];
    let folders = [&first[..], &change[..], &["relabel/2-send", "relabel/3-verify"][..]].concat();
    relabels(&folders, &["", "", "prod.example", "prod.example", "prod.example", "prod.new", "prod.new"]).await;
}
