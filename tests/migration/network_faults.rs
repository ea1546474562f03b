//! Migrates a ring out of a real Consul and a real etcd, and from gossip into Consul, under load and with every kind of
//! fault on the connections to the servers.
//!
//! In every test, a checker tracks each acknowledged write and a witness polls all nodes. No live instance may be LEFT
//! or missing, no owner may change, and no node may see an older ring than before.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use annulus::Node;
use annulus::config::Config;
use annulus::kv::StoreKind;
use annulus::migration::{Keep, MigrationStatus};
use annulus_testkit::checks::ring_monitor::RingMonitor;
use annulus_testkit::checks::workload::Workload;
use annulus_testkit::cluster::fleet::{
    self, Fleet, MIRROR, RuntimeFile, identities, is_complete, ring_text, two_stores, until, until_with_state,
};
use annulus_testkit::faults::proxy::FaultProxy;
use annulus_testkit::faults::relay::Relay;
use annulus_testkit::faults::store_link::{FlipOutcome, LinkFault, StoreLink};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use futures_util::StreamExt as _;

const NODES: usize = 3;

/// Every kind of fault, split between two fleets that run concurrently, because most of the time is spent waiting for
/// timeouts.
const HALVES: [&[LinkFault]; 2] = {
    let (some, others) = LinkFault::ALL.split_at(4);
    [some, others]
};

const WRITE_PAUSE: Duration = Duration::from_millis(100);

const WIRED: &str = "multi_kv_config: { mirror_enabled: false }\n";

fn primary(store: StoreKind) -> String {
    format!("multi_kv_config: {{ mirror_enabled: true, primary: {store} }}\n")
}

/// A migrating fleet with its workload and observers.
struct Move {
    fleet: Fleet,
    workload: Workload,
    witness: RingMonitor,
    runtime: RuntimeFile,
    old: StoreKind,
    new: StoreKind,
}

impl Move {
    /// Starts a fleet under load, with its ring in one store or two.
    async fn start(
        customise: impl Fn(usize, &mut Config) + Send + Sync + 'static,
        runtime: RuntimeFile,
        old: StoreKind,
        new: StoreKind,
    ) -> Self {
        let path = runtime.path();
        let fleet = Fleet::start(NODES, move |number, config| {
            config.rings[0].heartbeat_timeout = Duration::from_secs(9);
            config.rings[0].unregister_on_shutdown = false;
            config.runtime_config.file = vec![path.clone()];
            config.memberlist.leave_timeout = Duration::from_secs(2);
            customise(number, config);
        })
        .await;
        let workload = Workload::with_pause(&fleet.nodes, Some(WRITE_PAUSE));
        let witness = RingMonitor::start(&fleet.nodes);
        Self { fleet, workload, witness, runtime, old, new }
    }

    /// Restarts each node in turn with its current configuration.
    async fn roll(&mut self) {
        for number in 1..=NODES {
            self.restart(number).await;
        }
    }

    async fn restart(&mut self, number: usize) -> Node {
        let node = self.fleet.take(&fleet::id(number));
        self.workload.retire(node.id()).await;
        self.witness.unwatch(&node);
        node.leave().await;
        let node = self.fleet.add(number).await;
        for node in &self.fleet.nodes {
            self.whole(node).await;
        }
        self.workload.add(&node);
        self.witness.add(&node);
        node
    }

    async fn whole(&self, node: &Node) {
        let what = format!("the ring of {} is complete", node.id());
        until_with_state(&what, || ring_text(node), async || is_complete(node, NODES)).await;
    }

    /// Waits until every node's migration status meets the condition.
    async fn all(&self, what: &str, condition: impl Fn(&MigrationStatus) -> bool) {
        for node in &self.fleet.nodes {
            let what = format!("{} {what}", node.id());
            let said = || node.migration();
            until_with_state(&what, said, async || said().is_some_and(|status| condition(&status))).await;
        }
    }

    /// Waits until a flip would be safe, so that a fault finds the gates open.
    async fn gates_open(&self) {
        let preflights = || Vec::from_iter(self.fleet.nodes.iter().filter_map(Node::preflight));
        until_with_state("all gates are open", preflights, async || preflights().iter().all(|one| one.safe)).await;
    }

    async fn flipped(&self, to: StoreKind) {
        self.fleet.primary(to).await;
        self.workload.wait_for_progress().await;
    }

    /// Keeps the values in `store` until every node finds the stores equal. Goes round twice, because repair resumes
    /// only with a comparison that begins after all nodes have recorded their rollback.
    async fn agree_on(&self, store: StoreKind) {
        for node in self.fleet.nodes.iter().chain(&self.fleet.nodes) {
            until("the stores are equal", async || keep(node, store).await == Some(0)).await;
        }
    }

    /// Enables the mirror, flips, rolls back and disables the mirror. At each step, calls `trouble` to inject a fault
    /// and `heal` to remove it. `becoming` states whether a flip to the old and to the new store can complete during
    /// the fault.
    async fn there_and_back(&self, what: &str, becoming: [FlipOutcome; 2], trouble: impl Fn(), heal: impl Fn()) {
        let [old, new] = becoming;
        let phase = |step: &str| self.witness.phase(&format!("{what}, {step}"));
        phase("mirror on");
        trouble();
        self.runtime.write(MIRROR);
        self.all("mirrors", |status| status.mirror_enabled).await;
        self.workload.wait_for_lookups().await;
        heal();
        self.fleet.mirrored().await;
        self.workload.wait_for_progress().await;
        self.gates_open().await;

        phase("flip");
        trouble();
        self.runtime.write(&primary(self.new));
        self.asked_to_flip(self.old, self.new, new).await;
        heal();
        self.flipped(self.new).await;
        self.fleet.mirrored().await;
        self.agree_on(self.new).await;
        self.gates_open().await;

        phase("flip back");
        trouble();
        self.runtime.write(&primary(self.old));
        self.asked_to_flip(self.new, self.old, old).await;
        heal();
        self.flipped(self.old).await;
        self.agree_on(self.old).await;
        self.fleet.mirrored().await;

        phase("mirror off");
        trouble();
        self.runtime.write(WIRED);
        self.all("does not mirror", |status| !status.mirror_enabled).await;
        self.workload.wait_for_lookups().await;
        heal();
        self.all("has sent everything", |status| status.outbox_len == 0).await;
        self.workload.wait_for_progress().await;
    }

    /// Checks the result of a requested flip. If `becoming` allows the flip, it must complete. If it is blocked, every
    /// node must stay on `from` and report why.
    async fn asked_to_flip(&self, from: StoreKind, to: StoreKind, becoming: FlipOutcome) {
        let waits = |status: &MigrationStatus| status.pending_flip.is_some() && status.primary == from;
        match becoming {
            FlipOutcome::Primary => self.flipped(to).await,
            FlipOutcome::Never => {
                self.all("waits", waits).await;
                self.workload.wait_for_lookups().await;
                self.all("still waits", waits).await;
            }
            FlipOutcome::Perhaps => {
                self.all("waits or has flipped", |status| waits(status) || status.primary == to).await;
                self.workload.wait_for_lookups().await;
            }
        }
    }

    /// Asserts that no write was lost and that the observers saw no anomaly.
    async fn end(self, what: &str, injected: u64) {
        let lookups = self.workload.lookups_done();
        let writes = self.workload.writes_done();
        let report = self.workload.stop().await;
        report.assert_lookups();
        report.assert_nothing_lost(&self.fleet.nodes).await;
        self.witness.assert_no_failures();
        println!("{what}: {writes} writes acknowledged, {lookups} lookups, {injected} faults injected");
        self.fleet.stop().await;
    }
}

/// The steps that determine a starting node's static configuration: only the old store (`BEFORE`), both stores
/// (`MULTI`), or only the new store (`TORN_DOWN`).
const BEFORE: u8 = 0;
const MULTI: u8 = 1;
const TORN_DOWN: u8 = 2;

/// Runs all five steps between a server and gossip, in either direction, with faults on the connection to the server.
/// `meanwhile` acts on the server during a fault. `gone` runs once the old store is no longer needed.
async fn five_steps(
    [old, new]: [StoreKind; 2],
    way: Arc<StoreLink>,
    troubles: &[LinkFault],
    meanwhile: impl Fn(LinkFault),
    gone: impl FnOnce(),
) {
    let step = Arc::new(AtomicU8::new(BEFORE));
    let now = step.clone();
    let to = way.clone();
    let customise = move |_: usize, config: &mut Config| {
        to.configure(config);
        match now.load(Ordering::Relaxed) {
            BEFORE => config.kv.store = old,
            MULTI => two_stores(config, old, new),
            _ => {
                config.kv.store = new;
                config.migration.teardown = true;
            }
        }
    };
    let [from, into] = [old, new];
    // The faults affect only the connection to the server, so gossip can always become primary.
    let becoming = |store: StoreKind, trouble: LinkFault| match store {
        StoreKind::Memberlist => FlipOutcome::Primary,
        _ => trouble.flip_outcome(),
    };
    let mut moving = Move::start(customise, RuntimeFile::new(WIRED), from, into).await;
    let before = identities(&moving.fleet.nodes[0]);

    moving.witness.phase("wire");
    step.store(MULTI, Ordering::Relaxed);
    way.set(LinkFault::Delay);
    moving.roll().await;
    way.heal();
    moving.fleet.complete().await;

    for trouble in troubles {
        let start = || {
            way.set(*trouble);
            meanwhile(*trouble);
        };
        let becoming = [from, into].map(|store| becoming(store, *trouble));
        moving.there_and_back(&format!("{trouble:?}"), becoming, start, || way.heal()).await;
    }

    moving.runtime.write(MIRROR);
    moving.fleet.mirrored().await;
    moving.runtime.write(&primary(into));
    moving.flipped(into).await;

    moving.witness.phase("tear down");
    // Restart one node before its static configuration is updated. The runtime file must still select its primary.
    let early = moving.restart(2).await;
    moving.fleet.primary(into).await;
    assert_eq!(early.migration().unwrap().primary, into);
    step.store(TORN_DOWN, Ordering::Relaxed);
    // The server may be unreachable if it is the old store, but not if it is the new one.
    way.set(if into == StoreKind::Memberlist { LinkFault::Lost } else { LinkFault::Delay });
    moving.roll().await;
    way.heal();
    // No node has two stores now, so the `multi_kv_config` section can be removed from the runtime file.
    moving.runtime.write("# multi_kv_config is gone\n");
    moving.witness.phase("clean");
    gone();
    moving.workload.wait_for_progress().await;
    moving.fleet.complete().await;
    assert_eq!(
        identities(&moving.fleet.nodes[0]),
        before,
        "the same instances with the same tokens since the beginning"
    );
    let injected = way.injected();
    moving.end(&format!("five steps from {from} to {into}"), injected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_step_migration_from_consul_survives_every_fault() {
    let through = async |troubles: &[LinkFault]| {
        let Some(mut consul) = Consul::start() else { return };
        let way = Arc::new(StoreLink::Http(FaultProxy::start(consul.addr()).await));
        five_steps([StoreKind::Consul, StoreKind::Memberlist], way, troubles, |_| {}, move || consul.stop()).await;
    };
    let [some, others] = HALVES;
    tokio::join!(through(some), through(others));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_step_migration_from_etcd_survives_every_fault_and_compaction() {
    let through = async |troubles: &[LinkFault]| {
        let Some(etcd) = Etcd::start() else { return };
        let way = Arc::new(StoreLink::Bytes(Relay::start(etcd.addr()).await));
        let etcd = Mutex::new(etcd);
        let meanwhile = |trouble: LinkFault| {
            if trouble.flip_outcome() == FlipOutcome::Never {
                // Watchers that reconnect find that their revision has been compacted.
                let etcd = etcd.lock().unwrap();
                for number in 0..5_u8 {
                    etcd.put("somebody-else", &[number]);
                }
                etcd.compact();
            }
        };
        let stores = [StoreKind::Etcd, StoreKind::Memberlist];
        five_steps(stores, way, troubles, meanwhile, || etcd.lock().unwrap().stop()).await;
    };
    let [some, others] = HALVES;
    tokio::join!(through(some), through(others));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ring_moves_from_gossip_into_consul_in_five_steps() {
    let Some(consul) = Consul::start() else { return };
    let way = Arc::new(StoreLink::Http(FaultProxy::start(consul.addr()).await));
    let troubles = [LinkFault::Delay, LinkFault::ResetMidResponse, LinkFault::Down];
    five_steps([StoreKind::Memberlist, StoreKind::Consul], way, &troubles, |_| {}, || {}).await;
}

/// Migrates from Consul to etcd and back, with one or both stores down at every step.
async fn with_stores_down(old_down: bool, new_down: bool) {
    let Some(consul) = Consul::start() else { return };
    let Some(etcd) = Etcd::start() else { return };
    let old = Arc::new(StoreLink::Http(FaultProxy::start(consul.addr()).await));
    let new = Arc::new(StoreLink::Bytes(Relay::start(etcd.addr()).await));
    let to_old = old.clone();
    let to_new = new.clone();
    let customise = move |_: usize, config: &mut Config| {
        two_stores(config, StoreKind::Consul, StoreKind::Etcd);
        to_old.configure(config);
        to_new.configure(config);
    };
    let moving = Move::start(customise, RuntimeFile::new(WIRED), StoreKind::Consul, StoreKind::Etcd).await;
    let etcd = Mutex::new(etcd);
    let trouble = || {
        if old_down {
            old.set(LinkFault::Down);
        }
        if new_down {
            new.set(LinkFault::Down);
            etcd.lock().unwrap().stop();
        }
    };
    let heal = || {
        if new_down {
            etcd.lock().unwrap().restart();
        }
        old.heal();
        new.heal();
    };
    let what = format!("consul down: {old_down}, etcd down: {new_down}");
    let becoming = |down| if down { FlipOutcome::Never } else { FlipOutcome::Primary };
    moving.there_and_back(&what, [becoming(old_down), becoming(new_down)], trouble, heal).await;
    let injected = old.injected() + new.injected();
    moving.end(&what, injected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consul_to_etcd_migration_and_rollback_survive_store_outages_at_every_step() {
    tokio::join!(with_stores_down(true, false), with_stores_down(false, true), with_stores_down(true, true));
}

/// Keeps the version in `store` of every value that differs. Returns their number, or `None` if a store failed.
async fn keep(node: &Node, store: StoreKind) -> Option<usize> {
    let report = node.parity().await.unwrap().ok()?;
    let keys = report.values.keys().chain(&report.only_primary.ids).chain(&report.only_secondary.ids);
    let keys: Vec<_> = keys.filter(|key| !report.rings.contains_key(*key)).collect();
    for key in &keys {
        node.resolve(key, Keep::Store(store.into())).await.ok()?;
    }
    Some(keys.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consul_snapshot_restore_loses_no_data_in_any_phase() {
    let Some(mut consul) = Consul::start() else { return };
    let way = Arc::new(StoreLink::Http(FaultProxy::start(consul.addr()).await));
    let to = way.clone();
    let customise = move |_: usize, config: &mut Config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        to.configure(config);
    };
    let moving = Move::start(customise, RuntimeFile::new(MIRROR), StoreKind::Consul, StoreKind::Memberlist).await;
    moving.fleet.mirrored().await;
    moving.workload.wait_for_progress().await;

    moving.witness.phase("set back while Consul is read");
    let snapshot = consul.snapshot();
    moving.workload.wait_for_progress().await;
    // A restore is noticed once the migration record has advanced past the snapshot.
    let node = moving.fleet.nodes[0].clone();
    let mut record = node.store().watch_key("collectors/annulus-migration/consul.memberlist/record");
    for _ in 0..5 {
        record.next().await.unwrap();
    }
    moving.fleet.mirrored().await;
    consul.restore(&snapshot);
    moving.workload.wait_for_progress().await;
    let is_named =
        async || node.problems().iter().any(|one| ["values_differ", "only_in_other_store"].contains(&&*one.code));
    until("the lost writes are reported", is_named).await;
    assert!(!node.preflight().unwrap().safe);
    assert!(keep(&node, StoreKind::Memberlist).await > Some(0), "recovery is left to the operator");

    moving.witness.phase("flip, and set back right after it");
    moving.runtime.write(&primary(StoreKind::Memberlist));
    moving.flipped(StoreKind::Memberlist).await;
    consul.restore(&snapshot);
    moving.workload.wait_for_progress().await;
    moving.fleet.mirrored().await;

    moving.witness.phase("Consul is restarted, and set back");
    // Restart Consul empty, which resets its indexes, and then restore an old state.
    consul.restart();
    moving.workload.wait_for_progress().await;
    consul.restore(&snapshot);
    moving.workload.wait_for_progress().await;

    moving.agree_on(StoreKind::Memberlist).await;

    moving.witness.phase("flip back");
    moving.runtime.write(&primary(StoreKind::Consul));
    moving.flipped(StoreKind::Consul).await;
    moving.fleet.mirrored().await;
    // Consul was rolled back three times and emptied once.
    moving.end("Consul set back", 4).await;
}
