//! An operator who waits only for readiness and exit codes, and processes that get `kill -9` at bad moments.

use std::fs;

use annulus::rows::{RowsHealth, RowsStatus};
use reqwest::Method;
use serde_json::{Value, json};

use crate::clients::{DISTRIBUTOR, QUERIER, TENANTS};
use crate::fleet::Fleet;

const STATUS: &str = "annulus/api/v1/rings/ingester/rows/lines";

impl Fleet {
    /// Waits until a change of the layout adds or removes an ingester, and a member has not finished copying.
    async fn until_moving(&self, ingester: &str) {
        let is_moving = |status: &RowsStatus| {
            let mut own = status.members.iter().filter(|member| member.id == ingester);
            let is_copying = status.change.as_ref().is_some_and(|change| !change.waits_for.is_empty());
            is_copying && own.any(|member| member.is_joining || member.is_leaving)
        };
        self.wait_for(QUERIER, STATUS, is_moving).await;
    }

    /// Waits until the layout has exactly these members, and every line has its copies.
    pub(crate) async fn until_healthy(&self, ingesters: &[&str]) {
        let is_healthy = |status: &RowsStatus| {
            let ids: Vec<&str> = status.members.iter().map(|member| member.id.as_str()).collect();
            status.health == RowsHealth::Healthy && status.change.is_none() && ids == ingesters
        };
        self.wait_for(QUERIER, STATUS, is_healthy).await;
    }

    /// Makes ingesters leave for good, by SIGTERM.
    fn begin_removal(&self, ingesters: &[&str]) {
        ingesters.iter().for_each(|ingester| self.processes[*ingester].signal("TERM"));
    }

    async fn remove(&mut self, ingesters: &[&str]) {
        self.begin_removal(ingesters);
        for ingester in ingesters {
            assert_eq!(self.exit_code(ingester).await, Some(0), "{ingester}");
            self.delete_disk(ingester);
        }
    }

    async fn resize_shard(&self, tenant: &str, size: usize) {
        self.clients.call(DISTRIBUTOR, Method::PUT, &format!("shards/{tenant}"), json!(size)).await.unwrap();
    }

    /// Lets the clients check every tenant, and prints the next episode.
    async fn episode(&self, name: &str) {
        self.progress().await;
        println!("after {} writes: {name}", self.clients.ledger.lock().writes);
    }
}

async fn roll_onto_empty_volumes(fleet: &mut Fleet) {
    fleet.episode("each ingester restarts with an empty volume, once the last is ready").await;
    for ingester in ["a-1", "b-1", "c-1"] {
        fleet.stop(ingester).await;
        fleet.delete_disk(ingester);
        fleet.add(&[ingester]).await;
    }
}

async fn join_alone(fleet: &mut Fleet) {
    fleet.episode("one ingester joins").await;
    fleet.add(&["a-3"]).await;
    let status: RowsStatus = fleet.clients.get("a-3", STATUS).await.unwrap();
    let needed = fleet.until("its disk is read", async || fleet.lines_on("a-3").await).await.len() as u64;
    assert!(status.rows_copied > 0 && status.rows_copied * 10 <= needed * 12, "{needed} lines: {status:?}");
}

async fn crash_during_joins(fleet: &mut Fleet) {
    fleet.episode("an ingester crashes and stays down, while another zone has a join").await;
    fleet.spawn(&["c-3"]);
    fleet.until_moving("c-3").await;
    fleet.kill("b-1");
    fleet.admit(&["c-3"]).await;
    fleet.progress().await;
    fleet.add(&["b-1"]).await;

    fleet.episode("a sender crashes and restarts during a join, and so does the joiner").await;
    fleet.spawn(&["b-3"]);
    fleet.until_moving("b-3").await;
    fleet.kill("b-1");
    fleet.kill("b-3");
    fleet.add(&["b-1", "b-3"]).await;
}

async fn scale_up_and_resize(fleet: &mut Fleet) {
    fleet.episode("three zones scale up together, and shards are resized").await;
    fleet.spawn(&["a-2", "b-2", "c-2"]);
    fleet.resize_shard("shop", 3).await;
    fleet.admit(&["a-2", "b-2", "c-2"]).await;
    fleet.resize_shard("bank", 3).await;
    fleet.resize_shard("shop", 6).await;
}

async fn scale_down(fleet: &mut Fleet) {
    fleet.episode("three zones scale down by SIGTERM, and their disks are deleted").await;
    fleet.remove(&["a-1", "b-1", "c-1"]).await;
}

async fn crash_during_a_leave(fleet: &mut Fleet) {
    fleet.episode("an ingester crashes during its leave, and loses its disk").await;
    fleet.begin_removal(&["a-3"]);
    fleet.until_moving("a-3").await;
    fleet.kill("a-3");
    fleet.delete_disk("a-3");
    fleet.until_healthy(&["a-2", "b-2", "b-3", "c-2", "c-3"]).await;
    fleet.clients.call(QUERIER, Method::POST, "annulus/api/v1/rings/ingester/forget/a-3", Value::Null).await.unwrap();
}

async fn outlast_the_timeout(fleet: &mut Fleet) {
    fleet.episode("a leave outlasts its timeout, and the ingester returns").await;
    fleet.stop("b-3").await;
    fleet.configure("rings: [{ name: ingester, join: false, hand_over_timeout: 200ms }]");
    fleet.add(&["b-3"]).await;
    fleet.configure("{}");
    fleet.begin_removal(&["b-3"]);
    assert_eq!(fleet.exit_code("b-3").await, Some(1));
    assert!(fs::read_to_string(fleet.path("b-3.out")).unwrap().contains("keep this instance's disk"));
    fleet.until_healthy(&["a-2", "b-2", "c-2", "c-3"]).await;
    fleet.add(&["b-3"]).await;
}

async fn lose_two_zones(fleet: &mut Fleet) {
    fleet.episode("a drain evicts two zones, which leave for good").await;
    fleet.remove(&["b-2", "c-2"]).await;
    fleet.add(&["b-2", "c-2"]).await;

    fleet.episode("two zones crash together, and restart").await;
    fleet.clients.ledger.lock().may_fail = true;
    let crashed = ["a-2", "b-2", "b-3"];
    crashed.iter().for_each(|ingester| fleet.kill(ingester));
    fleet.add(&crashed).await;
    fleet.progress().await;
    fleet.clients.ledger.lock().may_fail = false;
}

async fn deploy(fleet: &mut Fleet) {
    fleet.episode("lines are written during a deploy").await;
    for ingester in ["a-2", "b-2", "c-3"] {
        fleet.stop(ingester).await;
        fleet.progress().await;
        fleet.add(&[ingester]).await;
    }
}

mod slow {
    use super::*;
    use crate::fleet::example;

    #[tokio::test]
    async fn every_line_keeps_three_copies_through_careless_operations_and_crashes() {
        let mut fleet = Fleet::new(example, "{}");
        fleet.write_old_logs(1000);
        fleet.start().await;

        roll_onto_empty_volumes(&mut fleet).await;
        join_alone(&mut fleet).await;
        crash_during_joins(&mut fleet).await;
        scale_up_and_resize(&mut fleet).await;
        scale_down(&mut fleet).await;
        crash_during_a_leave(&mut fleet).await;
        outlast_the_timeout(&mut fleet).await;
        lose_two_zones(&mut fleet).await;
        deploy(&mut fleet).await;

        fleet.episode("the clients stop").await;
        fleet.clients.balanced.write().await.clear();
        fleet.until_healthy(&["a-2", "b-2", "b-3", "c-2", "c-3"]).await;
        fleet.until("each line has three copies", async || fleet.check_copies().await).await;
        for tenant in TENANTS {
            fleet.clients.read(tenant).await;
        }
        let ledger = fleet.clients.ledger.lock();
        println!(
            "{} writes, {} reads, {} failures while two zones were down",
            ledger.writes, ledger.reads, ledger.failures
        );
    }
}
