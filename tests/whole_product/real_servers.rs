//! A short migration on real Consul and etcd, with the same clients and oracle.

use annulus::Node;
use annulus::config::{Config, StoreKind};
use annulus::migration::{Stage, Step};
use annulus::node::GuideOrder;
use annulus_testkit::cluster::fleet::{Fleet, id};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::clients::{Client, Workload};
use crate::oracle::{Oracle, SharedOracle};
use crate::{SECOND, values};

struct Run {
    fleet: Fleet,
    oracle: SharedOracle,
    workload: Workload,
}

impl Run {
    fn clients(&self) -> Vec<Client> {
        self.fleet.nodes.iter().map(|node| Client { node: node.clone(), oracle: self.oracle.clone() }).collect()
    }

    /// Sends requests, one at a time and only after the last one was mirrored, so that no key needs the operator.
    async fn work(&mut self, rounds: usize) {
        for _ in 0..rounds {
            for (_, request) in self.workload.requests(&self.clients()) {
                request.await;
                sleep(SECOND / 10).await;
                for node in &self.fleet.nodes {
                    node.wait_for_migration(|status| status.outbox_len == 0).await.unwrap();
                }
            }
        }
    }

    async fn audit(&self) {
        join_all(self.clients().iter().map(Client::read_all)).await;
        let oracle = self.oracle.lock();
        oracle.verdict().unwrap_or_else(|error| panic!("{}{error}", oracle.report()));
    }

    /// Starts or restarts each node in turn.
    async fn roll_out(&mut self, configure: impl Fn(&mut Config)) {
        for number in 1..=3 {
            if self.fleet.nodes.len() == 3 {
                self.fleet.take(&id(number)).leave().await;
            }
            let mut config = self.fleet.config(number);
            configure(&mut config);
            self.oracle.lock().note("", format!("{} starts with {:?}", id(number), config.kv.names()));
            self.fleet.nodes.push(values::register(Node::builder(config)).start().await.unwrap());
            self.fleet.nodes.last().unwrap().joined().await.unwrap();
            self.work(5).await;
        }
        self.fleet.complete().await;
        self.audit().await;
    }

    async fn guide(&mut self, goal: Stage, back: bool) {
        self.oracle.lock().note("", format!("the operator orders {goal}"));
        let leader = self.fleet.nodes[0].clone();
        let end = Instant::now() + 180 * SECOND;
        leader.guide_strict(GuideOrder { back, ..GuideOrder::to(goal) }).await.unwrap();
        loop {
            self.work(3).await;
            let status = leader.guide_status().await.unwrap();
            if status.epoch.as_ref().is_some_and(|epoch| epoch.step == Step::Rest && epoch.stage == goal) {
                return self.audit().await;
            }
            assert!(Instant::now() < end, "{goal} was not reached: {status:#?}");
        }
    }
}

async fn migrate(old: StoreKind, new: StoreKind) {
    let (Some(mut consul), Some(mut etcd)) = (Consul::start(), Etcd::start()) else { return };
    let hosts = (consul.host(), etcd.host());
    let fleet = Fleet::empty(move |_, config| {
        config.kv.consul.host = hosts.0.clone();
        config.kv.etcd.endpoints = vec![hosts.1.clone()];
        config.memberlist.durable = false;
        config.memberlist.left_ingesters_timeout = 10 * SECOND;
        config.memberlist.obsolete_entries_timeout = 10 * SECOND;
        config.migration.steady_for = SECOND;
    });
    let mut run = Run { fleet, oracle: Oracle::shared(), workload: Workload::new(1) };
    run.roll_out(|config| config.kv.set_store(old)).await;
    run.roll_out(|config| {
        config.kv.set_multi(old, new);
        config.migration.enabled = true;
    })
    .await;
    run.guide(Stage::Flipped, false).await;
    run.guide(Stage::Shadow, true).await;
    for goal in [Stage::Flipped, Stage::Sealed, Stage::Clean] {
        run.guide(goal, false).await;
    }
    match old {
        StoreKind::Consul => consul.stop(),
        _ => etcd.stop(),
    }
    run.roll_out(|config| config.kv.set_store(new)).await;
    run.fleet.stop().await;
}

#[tokio::test]
async fn values_survive_a_migration_from_consul_to_etcd() {
    migrate(StoreKind::Consul, StoreKind::Etcd).await;
}

#[tokio::test]
async fn values_survive_a_migration_from_etcd_to_gossip() {
    migrate(StoreKind::Etcd, StoreKind::Memberlist).await;
}
