//! Migrates five nodes from a real Redis to gossip, and from a real Consul to a real PostgreSQL. Each migration runs
//! under load and includes a rollback and two crashes of the backend's server.

use std::time::Duration;

use annulus::Node;
use annulus::http::types::GuideOrder;
use annulus::kv::{StoreKind, StoreName};
use annulus::migration::{Stage, Step};
use annulus_testkit::checks::ring_monitor::RingMonitor;
use annulus_testkit::checks::workload::Workload;
use annulus_testkit::cluster::fleet::{Fleet, RuntimeFile, WAIT_TIMEOUT, WIRED, until, until_with_state};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::postgres::Postgres;
use annulus_testkit::servers::redis::Redis;
use annulus_testkit::wait_until;
use backend_postgres::PostgresBackend;
use backend_redis::RedisBackend;

const WRITE_PAUSE: Duration = Duration::from_millis(100);

enum Servers {
    RedisToGossip(Redis),
    ConsulToPostgres(Consul, Postgres),
}

impl Servers {
    async fn redis_to_gossip() -> Option<Self> {
        Some(Self::RedisToGossip(Redis::start().await?))
    }

    async fn consul_to_postgres() -> Option<Self> {
        Some(Self::ConsulToPostgres(Consul::start()?, Postgres::start().await?))
    }

    /// Returns the old and the new store.
    fn stores(&self) -> (StoreName, StoreName) {
        match self {
            Self::RedisToGossip(_) => ("redis".parse().unwrap(), StoreKind::Memberlist.into()),
            Self::ConsulToPostgres(..) => (StoreKind::Consul.into(), "postgres".parse().unwrap()),
        }
    }

    /// Starts five nodes. Without a runtime file, they take part in a guided migration.
    async fn start_fleet(&self, runtime: Option<&RuntimeFile>) -> Fleet {
        let (old, new) = self.stores();
        let file = runtime.map(RuntimeFile::path);
        let consul = if let Self::ConsulToPostgres(consul, _) = self { Some(consul.host()) } else { None };
        let mut fleet = Fleet::empty(move |_, config| {
            config.kv.set_multi(old, new);
            if let Some(host) = &consul {
                config.kv.consul.host.clone_from(host);
            }
            config.memberlist.durable = false;
            config.runtime_config.file.extend(file.clone());
            config.migration.enabled = file.is_none();
            config.migration.steady_for = Duration::from_secs(1);
        });
        for number in 1..=5 {
            let builder = fleet.builder(number);
            let builder = match self {
                Self::RedisToGossip(redis) => builder.backend("redis", RedisBackend::new(&redis.url()).unwrap()),
                Self::ConsulToPostgres(_, postgres) => {
                    builder.backend("postgres", PostgresBackend::new(&postgres.url()).unwrap())
                }
            };
            fleet.nodes.push(builder.start().await.unwrap());
        }
        fleet.complete().await;
        fleet
    }

    /// Kills the backend's server, and starts it again once every node has reported a failed request.
    async fn crash_backend(&mut self, fleet: &Fleet) {
        match self {
            Self::RedisToGossip(redis) => redis.kill(),
            Self::ConsulToPostgres(_, postgres) => postgres.kill(),
        }
        let is_primary = fleet.nodes[0].primary_store().is_custom();
        if !is_primary {
            fleet.wait_for_heartbeats().await;
        }
        let is_affected = |node: &Node| match is_primary {
            true => node.rings()[0].own().unwrap().last_error.is_some(),
            false => {
                node.migration().is_some_and(|status| status.outbox_len > 0 && status.last_error_secondary.is_some())
            }
        };
        for node in &fleet.nodes {
            until(&format!("{} notices the crash", node.id()), async || is_affected(node)).await;
        }
        match self {
            Self::RedisToGossip(redis) => redis.restart().await,
            Self::ConsulToPostgres(_, postgres) => postgres.restart().await,
        }
    }

    fn stop_old_store(&mut self) {
        match self {
            Self::RedisToGossip(redis) => redis.kill(),
            Self::ConsulToPostgres(consul, _) => consul.stop(),
        }
    }
}

/// Moves the fleet to a stage by changing the runtime file.
async fn switch(fleet: &Fleet, runtime: &RuntimeFile, stage: Stage, primary: StoreName) {
    let mirror = stage != Stage::Sealed;
    runtime.write(&format!("multi_kv_config: {{ mirror_enabled: {mirror}, primary: {primary} }}\n"));
    for node in &fleet.nodes {
        let has_switched = async || {
            let status = node.migration().unwrap();
            node.primary_store() == primary && status.pending_flip.is_none() && status.mirror_enabled == mirror
        };
        until_with_state(&format!("{} is at {stage}", node.id()), || node.migration(), has_switched).await;
    }
    if mirror {
        fleet.mirrored().await;
    }
}

/// Moves the fleet to a stage by a guided order.
async fn guide(fleet: &Fleet, stage: Stage) {
    let leader = &fleet.nodes[0];
    leader.guide_strict(GuideOrder { back: Some(stage) < leader.stage(), ..GuideOrder::to(stage) }).await.unwrap();
    let has_settled = async || {
        let status = leader.guide_status().await.unwrap();
        !status.leads
            && status.epoch.is_some_and(|epoch| epoch.step == Step::Rest && epoch.stage == stage)
            && fleet.nodes.iter().all(|node| node.stage() == Some(stage))
    };
    assert!(wait_until(WAIT_TIMEOUT, has_settled).await, "{stage} was not reached: {:#?}", leader.guide_status().await);
}

async fn migrate(servers: Option<Servers>, runtime: Option<RuntimeFile>) {
    let Some(mut servers) = servers else { return };
    let (old, new) = servers.stores();
    let fleet = servers.start_fleet(runtime.as_ref()).await;
    let monitor = RingMonitor::start(&fleet.nodes);
    let workload = Workload::with_pause(&fleet.nodes, Some(WRITE_PAUSE));
    let go_to = async |stage: Stage| {
        monitor.phase(&stage.to_string());
        let primary = if stage < Stage::Flipped { old } else { new };
        match &runtime {
            Some(runtime) => switch(&fleet, runtime, stage, primary).await,
            None => guide(&fleet, stage).await,
        }
        assert!(fleet.nodes.iter().all(|node| node.primary_store() == primary), "{stage}");
        workload.wait_for_progress().await;
    };
    workload.wait_for_progress().await;

    // The backend is the primary during one crash and the secondary during the other.
    for stage in [Stage::Shadow, Stage::Flipped] {
        go_to(stage).await;
        monitor.phase("crash");
        servers.crash_backend(&fleet).await;
        workload.wait_for_progress().await;
        fleet.mirrored().await;
    }
    go_to(Stage::Shadow).await;
    workload.assert_nothing_lost(&fleet.nodes).await;
    go_to(Stage::Flipped).await;
    go_to(Stage::Sealed).await;

    monitor.phase("without the old store");
    servers.stop_old_store();
    workload.wait_for_progress().await;
    let report = workload.stop().await;
    report.assert_lookups();
    report.assert_nothing_lost(&fleet.nodes).await;
    fleet.complete().await;
    monitor.assert_no_failures();
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_to_gossip_by_runtime_file() {
    migrate(Servers::redis_to_gossip().await, Some(RuntimeFile::new(WIRED))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_to_gossip_guided() {
    migrate(Servers::redis_to_gossip().await, None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consul_to_postgres_by_runtime_file() {
    migrate(Servers::consul_to_postgres().await, Some(RuntimeFile::new(WIRED))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consul_to_postgres_guided() {
    migrate(Servers::consul_to_postgres().await, None).await;
}
