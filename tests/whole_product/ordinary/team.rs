//! The team that runs the fleet. It takes the steps of a plan as the manual describes them.

use std::rc::Rc;
use std::time::Duration;

use annulus::kv::StoreName;
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use anyhow::{Result, ensure};
use futures_util::future::lazy;
use rand::RngExt as _;
use tokio::task::{JoinHandle, spawn_local};

use super::checks::Checks;
use super::clients::Clients;
use super::ledger::SETTLING_TIME;
use super::plan::Step;
use crate::fleet::{Method, NODES, Setup, TOMBSTONE_LIFETIME};
use crate::operator;
use crate::world::World;

pub(super) struct Team {
    pub(super) clients: Rc<Clients>,
    /// The stores that must have all values.
    stores_in_use: Vec<StoreName>,
    client_tasks: Vec<JoinHandle<()>>,
    background_work: Vec<JoinHandle<()>>,
    pub(super) world: World,
}

impl Team {
    pub(super) fn start(setup: Setup, text_length: usize) -> Self {
        let mut world = World::start(setup);
        // The counts start with a row for each exemption of the oracle, which this test does not use.
        world.oracle.lock().counts.clear();
        let clients =
            Rc::new(Clients::new(world.balancer.clone(), world.oracle.clone(), world.rng.random(), text_length));
        Self { clients, stores_in_use: vec![setup.old], client_tasks: Vec::new(), background_work: Vec::new(), world }
    }

    pub(super) fn start_clients(&mut self, count: usize) {
        self.client_tasks = (0..count).map(|_| self.spawn(async |clients| clients.work().await)).collect();
    }

    pub(super) fn take(&mut self, steps: &[Step]) -> Result<()> {
        steps.iter().try_for_each(|step| self.take_step(*step))
    }

    /// Stops the clients, and checks every key in every copy and in an export.
    pub(super) fn settle_and_check(&mut self) -> Result<()> {
        self.clients.should_stop.set(true);
        self.background_work.append(&mut self.client_tasks);
        self.take(&[Step::AwaitBackgroundWork, Step::Wait(SETTLING_TIME)])?;

        let settled = self.clients.ledger.borrow().settled(self.world.now()).count();
        let total = self.clients.ledger.borrow().names().len();
        ensure!(settled == total && total > 0, "the last check would cover {settled} of {total} keys");
        self.take(&[Step::Check, Step::Export { node: 0 }])
    }

    fn take_step(&mut self, step: Step) -> Result<()> {
        self.world.note(format!("STEP {step:?}"));
        match step {
            Step::ChangeLinks => self.change_links(),
            Step::CreateRecords { count } => {
                self.background_work.push(self.spawn(async move |clients| clients.create_records(count).await));
            }
            Step::Import { count } => {
                self.background_work.push(self.spawn(async move |clients| clients.import_file(count).await));
            }
            Step::AwaitBackgroundWork => self.await_background_work()?,
            Step::Export { node } => self.checks().export(node)?,
            Step::Deploy(stores) => operator::roll_out(&mut self.world, stores)?,
            Step::Mirror => self.mirror()?,
            Step::Flip { canary, soak } => self.flip(canary, soak)?,
            Step::RollBack => operator::roll_back(&mut self.world)?,
            Step::Seal => self.seal()?,
            Step::Wait(time) => self.world.pass(time)?,
            Step::Check => self.check()?,
        }
        Ok(())
    }

    /// Starts a client outside the nodes, so that it outlasts their restarts.
    fn spawn(&self, client: impl AsyncFnOnce(&Clients) + 'static) -> JoinHandle<()> {
        let clients = self.clients.clone();
        let work = async move { client(&clients).await };
        self.world.fleet.cluster.run(lazy(|_| spawn_local(work)))
    }

    fn await_background_work(&mut self) -> Result<()> {
        for task in std::mem::take(&mut self.background_work) {
            self.world.until("a client has finished", |_| task.is_finished())?;
            self.world.fleet.cluster.run(task)?;
        }
        Ok(())
    }

    fn change_links(&mut self) {
        for node in 0..NODES {
            for peer in 0..node {
                let delay = self.link_delay();
                self.world.fleet.cluster.delay(&[node], &[peer], delay);
                self.world.note(format!("node-{node} is {delay:?} from node-{peer}"));
            }
            for server in 0..self.world.fleet.servers.len() {
                let delay = self.link_delay();
                self.world.fleet.servers[server].lock().slow_links.insert(node, delay);
                self.world.note(format!("node-{node} is {delay:?} from server {server}"));
            }
        }
    }

    /// Draws the delay of a link within a zone, between zones or between regions.
    fn link_delay(&mut self) -> Duration {
        let rng = &mut self.world.rng;
        let milliseconds = match rng.random_range(0..4) {
            0 => rng.random_range(0..2),
            1 | 2 => rng.random_range(2..30),
            _ => rng.random_range(30..120),
        };
        Duration::from_millis(milliseconds)
    }

    pub(super) fn mirror(&mut self) -> Result<()> {
        let world = &mut self.world;
        operator::mirror(world)?;
        match world.setup.method {
            Method::Guided => operator::guide(world, GuideOrder::to(Stage::Shadow))?,
            Method::Preflight | Method::File => operator::await_preflight(world)?,
        }
        self.stores_in_use = vec![world.setup.old, world.setup.new];
        Ok(())
    }

    fn flip(&mut self, canary: usize, soak: Duration) -> Result<()> {
        if self.world.setup.method == Method::Guided {
            let canary = [self.world.node(canary).id().to_owned()].into();
            let soak_ms = Some(soak.as_millis() as u64);
            return operator::guide(&mut self.world, GuideOrder { canary, soak_ms, ..GuideOrder::to(Stage::Flipped) });
        }

        self.flip_canary_by_file(canary)?;
        self.world.pass(soak)?;
        let new = self.world.setup.new;
        operator::edit_files(&mut self.world, true, new)
    }

    pub(super) fn flip_canary_by_file(&mut self, canary: usize) -> Result<()> {
        let world = &mut self.world;
        let new = world.setup.new;
        if world.setup.method == Method::Preflight {
            operator::await_preflight(world)?;
        }
        operator::edit_file(world, canary, true, new);
        world.until("the canary has flipped", |world| world.node(canary).primary_store() == new)
    }

    fn seal(&mut self) -> Result<()> {
        let world = &mut self.world;
        let new = world.setup.new;
        self.stores_in_use = vec![new];
        if world.setup.method == Method::Guided {
            operator::guide(world, GuideOrder::to(Stage::Sealed))?;
            return operator::guide(world, GuideOrder::to(Stage::Clean));
        }

        operator::await_parity(world)?;
        operator::edit_files(world, false, new)?;
        // The manual asks for one heartbeat timeout.
        world.pass(TOMBSTONE_LIFETIME)
    }

    fn check(&mut self) -> Result<()> {
        let stores = self.stores_in_use.clone();
        let mut checks = self.checks();
        checks.nodes()?;
        stores.into_iter().try_for_each(|store| checks.store(store))
    }

    fn checks(&mut self) -> Checks<'_> {
        Checks { world: &mut self.world, ledger: &self.clients.ledger }
    }
}
