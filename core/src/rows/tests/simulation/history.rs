//! One seeded history: requests, faults and a careless operator, and the checks on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::logged::Logged;
use super::store::{Counter, Store, Volume};
use super::world::{Chance, Process, World};
use crate::ring::Placement;
use crate::rows::Rule;
use crate::rows::model::layout::Replication;
use crate::rows::model::record::{Record, Stamp};
use crate::rows::model::row::Row as _;
use crate::rows::model::row::RowStore as _;
use crate::rows::procedures::{Rows, Settings};
use crate::rows_status::{RowsHealth, ShardSizes};

/// The first letter is the zone.
const INSTANCES: [&str; 7] = ["a1", "b1", "c1", "a2", "b2", "c2", "a3"];
const GATEWAYS: [&str; 2] = ["g1", "g2"];
const TENANTS: [&str; 3] = ["", "large", "small"];
const TIMEOUT: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(100);

/// The highest acknowledged version of each row, by tenant and name.
type Ledger = BTreeMap<&'static str, BTreeMap<u16, u64>>;

/// The instances whose stores have a log.
#[derive(Clone, Copy, PartialEq)]
enum Logs {
    None,
    Some,
    All,
    /// All, and the logs hide every write.
    Faulty,
}

struct History {
    world: Arc<World>,
    chance: Arc<Chance>,
    has_zones: bool,
    logs: Logs,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    volumes: BTreeMap<&'static str, Arc<Mutex<Volume>>>,
    ring: BTreeSet<String>,
    /// The instances that have lost a disk, and have not been ready since.
    emptied: BTreeSet<&'static str>,
    acknowledged: Ledger,
    last_version: u64,
    records: BTreeMap<Stamp, Arc<Record>>,
    reads: usize,
    violation: Option<String>,
}

/// Returns the first violation of a guarantee.
pub(super) fn run(seed: u64, omitted: Option<Rule>) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let chance = Chance::new(seed);
        let began = Instant::now();
        let world =
            World { chance: chance.clone(), omitted, began, processes: Mutex::default(), cuts: Mutex::default() };
        let logs = [Logs::None, Logs::All, Logs::Some, Logs::Faulty][seed as usize % 4];
        let has_zones = !seed.is_multiple_of(3);
        let history = History { world: Arc::new(world), chance, has_zones, logs, state: Mutex::default() };
        let history = Arc::new(history);
        let result = history.run().await;
        INSTANCES.iter().chain(&GATEWAYS).for_each(|id| history.world.crash(id));
        result.map_err(|violation| format!("after {:?}, {violation}", began.elapsed()))
    })
}

impl History {
    async fn run(self: &Arc<Self>) -> Result<(), String> {
        self.found().await?;
        *self.chance.trouble.lock() = self.chance.pick(&[0.0, 0.003, 0.02]);
        let fault_rate = self.chance.pick(&[0.02, 0.05, 0.15]);
        for _ in 0..1200 {
            self.request();
            if self.chance.is(fault_rate) {
                self.fault();
            }
            self.recover();
            sleep(TICK).await;
            self.check()?;
        }
        self.settle().await?;
        if self.state.lock().reads == 0 {
            return Err("no read succeeded".to_owned());
        }
        self.check_copies()
    }

    /// Founds a fleet whose disks already have rows, in the wrong places.
    async fn found(self: &Arc<Self>) -> Result<(), String> {
        let first = &INSTANCES[..3 + self.chance.below(3) as usize];
        self.state.lock().ring = first.iter().map(|id| (*id).to_owned()).collect();
        first.iter().chain(&GATEWAYS).for_each(|id| self.start(id));
        for name in 0..150 {
            let mut state = self.state.lock();
            state.volumes[self.chance.pick(first)].lock().merge("large", Counter { name, version: 0 });
            state.acknowledged.entry("large").or_default().insert(name, 0);
        }
        sleep(TICK).await;
        self.rows("g1").unwrap().found(ShardSizes::default()).await.map_err(|error| error.to_string())
    }

    fn rows(&self, id: &str) -> Option<Arc<Rows>> {
        self.world.process(id)?.rows()
    }

    fn start(self: &Arc<Self>, id: &'static str) {
        let is_instance = INSTANCES.contains(&id);
        let mut state = self.state.lock();
        state.ring.extend(is_instance.then(|| id.to_owned()));
        let process = Process::start(&self.world, id, state.ring.clone());
        let store = Store { volume: state.volumes.entry(id).or_default().clone(), chance: self.chance.clone() };
        let store = match self.logs {
            Logs::None => store.into_any_store(),
            Logs::Some if ["b1", "a2", "c2"].contains(&id) => store.into_any_store(),
            logs => Logged::on(store, logs == Logs::Faulty),
        };
        let settings = Settings {
            ring: "ring".to_owned(),
            name: "counters".to_owned(),
            replication: Replication { factor: 3, has_zones: self.has_zones, placement: Placement::Dskit },
            founds_by_itself: false,
        };
        let world = self.world.clone();
        process.clone().run(async move {
            let rows = match is_instance {
                true => Rows::instance(process.clone(), settings, id, store).await,
                false => Ok(Rows::gateway(process.clone(), settings)),
            };
            let Ok(rows) = rows else { return world.crash(id) };
            *process.rows.lock() = Some(rows);
            process.restart_actor();
        });
    }

    fn any_node(&self) -> &'static str {
        if self.chance.is(0.6) { self.chance.pick(&GATEWAYS) } else { self.chance.pick(&INSTANCES) }
    }

    fn request(self: &Arc<Self>) {
        let Some(process) = self.world.process(self.any_node()) else { return };
        let Some(rows) = process.rows() else { return };
        let tenant = self.chance.pick(&TENANTS);
        let name = self.chance.below(if tenant == "large" { 200 } else { 10 }) as u16;
        let expected = self.state.lock().acknowledged.get(tenant).cloned().unwrap_or_default();
        let kind = self.chance.below(20);
        let this = self.clone();
        process.run(async move {
            if kind < 10 {
                this.write(&rows, tenant, name).await;
            } else if kind < 19 {
                let key = Counter { name, version: 0 }.key();
                let Ok(row) = rows.get::<Counter>(tenant, key, TIMEOUT).await else { return };
                this.check_read(tenant, expected.range(name..=name), row.as_slice());
            } else if let Ok(all) = rows.scan::<Counter>(tenant, None, TIMEOUT).try_collect::<Vec<_>>().await {
                assert!(all.is_sorted_by(|one, next| one.key() < next.key()));
                this.check_read(tenant, expected.iter(), &all);
            }
        });
    }

    async fn write(&self, rows: &Arc<Rows>, tenant: &'static str, name: u16) {
        let version = {
            let mut state = self.state.lock();
            state.last_version += 1;
            state.last_version
        };
        let written = [name, name + 1].map(|name| Counter { name, version });
        if rows.put(tenant, &written, TIMEOUT).await.is_ok() {
            let mut state = self.state.lock();
            for row in written {
                let highest = state.acknowledged.entry(tenant).or_default().entry(row.name).or_default();
                *highest = version.max(*highest);
            }
        }
    }

    fn check_read<'a>(&self, tenant: &str, expected: impl Iterator<Item = (&'a u16, &'a u64)>, found: &[Counter]) {
        let found: BTreeMap<u16, u64> = found.iter().map(|row| (row.name, row.version)).collect();
        let mut state = self.state.lock();
        state.reads += 1;
        for (name, version) in expected.filter(|(name, version)| found.get(name) < Some(version)) {
            let text = format!("a read of {tenant:?}/{name} returned {:?} instead of {version}", found.get(name));
            state.violation.get_or_insert(text);
        }
    }

    fn fault(self: &Arc<Self>) {
        let id = self.chance.pick(&INSTANCES);
        let Some(process) = self.world.process(id) else {
            // Forgets an instance that is down.
            self.state.lock().ring.remove(id);
            return;
        };
        match self.chance.below(12) {
            0 => self.world.crash(self.any_node()),
            1 | 2 => self.empty(id),
            3..=6 => self.leave(&process),
            7 => process.restart_actor(),
            8 => self.state.lock().volumes[id].lock().is_failing = true,
            9 => self.cut(self.any_node()),
            _ => self.resize(&process),
        }
    }

    /// Empties a volume, unless an instance of another domain is not ready again after the same.
    fn empty(&self, id: &'static str) {
        let domain = |id: &'static str| if self.has_zones { &id[..1] } else { id };
        let mut state = self.state.lock();
        if state.emptied.iter().all(|other| domain(other) == domain(id)) {
            state.emptied.insert(id);
            state.volumes.remove(id);
            drop(state);
            self.world.crash(id);
        }
    }

    /// The operator usually deletes the disk as soon as the leave is clean.
    fn leave(self: &Arc<Self>, process: &Arc<Process>) {
        let Some(rows) = process.rows().filter(|_| !process.is_leaving.swap(true, Relaxed)) else { return };
        let id = process.id;
        let this = self.clone();
        process.run(async move {
            if rows.leave(Duration::from_secs(60)).await.is_ok() {
                let mut state = this.state.lock();
                state.ring.remove(id);
                if this.chance.is(0.7) {
                    state.volumes.remove(id);
                }
            }
            this.world.crash(id);
        });
    }

    fn cut(&self, id: &'static str) {
        let is_total = self.chance.is(0.5);
        let pairs = INSTANCES.iter().chain(&GATEWAYS).flat_map(|other| [[id, other], [other, id]]);
        self.world.cuts.lock().extend(pairs.filter(|_| is_total || self.chance.is(0.4)));
    }

    fn resize(&self, process: &Process) {
        let Some(rows) = process.rows() else { return };
        let tenant = self.chance.pick(&TENANTS);
        let size = self.chance.pick(&[0, 3, 4, 6]);
        let change = move |sizes: &mut ShardSizes| sizes.tenants.extend([(tenant.to_owned(), size)]);
        process.run(async move { drop(rows.resize_shards(&change).await) });
    }

    /// Ends faults at random, and lets the ring spread.
    fn recover(self: &Arc<Self>) {
        for id in INSTANCES.into_iter().chain(GATEWAYS) {
            match self.world.process(id) {
                None if self.chance.is(0.015) => self.start(id),
                None => {}
                Some(process) => self.update(&process, if id == "g2" { 0.002 } else { 0.1 }),
            }
        }
        if self.chance.is(0.02) {
            self.heal();
        }
    }

    fn update(&self, process: &Process, chance_of_gossip: f64) {
        let mut state = self.state.lock();
        if process.is_ready() {
            state.emptied.remove(process.id);
        }
        if self.chance.is(chance_of_gossip) && *process.ring.lock() != state.ring {
            process.ring.lock().clone_from(&state.ring);
            process.rows().inspect(|rows| rows.wake());
        }
    }

    fn heal(&self) {
        self.world.cuts.lock().clear();
        self.state.lock().volumes.values().for_each(|volume| volume.lock().is_failing = false);
    }

    /// Checks that the reads so far were right, and that all nodes agree on each step.
    fn check(&self) -> Result<(), String> {
        let mut state = self.state.lock();
        for view in INSTANCES.iter().chain(&GATEWAYS).filter_map(|id| self.rows(id)?.view()) {
            let stamp = view.record.stamp;
            if *state.records.entry(stamp).or_insert_with(|| view.record.clone()) != view.record {
                return Err(format!("two records have the step {:?}", stamp.step));
            }
        }
        state.violation.take().map_or(Ok(()), Err)
    }

    /// Ends all faults and starts all nodes. They must then become ready without an operator.
    async fn settle(self: &Arc<Self>) -> Result<(), String> {
        *self.chance.trouble.lock() = 0.0;
        self.heal();
        for _ in 0..120 {
            for id in INSTANCES.into_iter().chain(GATEWAYS) {
                match self.world.process(id) {
                    None => self.start(id),
                    Some(process) => self.update(&process, 1.0),
                }
            }
            sleep(Duration::from_secs(1)).await;
            self.check()?;
            if self.unhealthy().is_none() {
                break;
            }
        }
        if let Some(reason) = self.unhealthy() {
            return Err(format!("the fleet is stuck: {reason}"));
        }
        // A writer that has crashed cannot report a missing copy, so only a pass in the background finds it.
        let longest = Instant::now() + Duration::from_secs(400);
        while self.check_copies().is_err() && Instant::now() < longest {
            sleep(Duration::from_secs(5)).await;
        }
        self.check()
    }

    fn unhealthy(&self) -> Option<String> {
        INSTANCES.iter().chain(&GATEWAYS).find_map(|id| {
            let Some(process) = self.world.process(id) else { return Some(format!("{id} is down")) };
            let status = process.rows().map(|rows| rows.status());
            let is_healthy =
                status.as_ref().is_some_and(|one| one.health == RowsHealth::Healthy && one.change.is_none());
            (!is_healthy || !process.is_ready()).then(|| format!("{id} has the status {status:#?}"))
        })
    }

    /// Checks that each acknowledged row is on exactly its replicas.
    fn check_copies(&self) -> Result<(), String> {
        let view = self.rows("g1").and_then(|rows| rows.view()).ok_or("the gateway has no record")?;
        let state = self.state.lock();
        for (tenant, rows) in &state.acknowledged {
            for (name, version) in rows {
                let key = Counter { name: *name, version: 0 }.key();
                let replicas = view.shards(tenant).installed.replicas(key.ring_key());
                for id in INSTANCES {
                    let is_replica =
                        self.rows(id).and_then(|rows| rows.disk()).is_some_and(|disk| replicas.contains(&disk));
                    let stored = state.volumes[id].lock().version(tenant, &key);
                    if replicas.len() != 3 || if is_replica { stored < Some(*version) } else { stored.is_some() } {
                        return Err(format!(
                            "{id} has {stored:?} of {tenant:?}/{name}; {replicas:?} must have {version}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}
