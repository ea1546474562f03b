//! A gateway, the nodes that own the rooms, and the gateway's clients.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use annulus::sharding::{ShardRouter, Sharding};
use annulus::testing::{Cluster, RING};
use annulus_core::sharding::place;
use annulus_testkit::faults::freezable::Freezable;
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::episodes::Episode;
use super::room::{Atomic, Behaviour, Do, PRICES, Prices, Room, World};
use super::{SECOND, SHARDS};

/// The node that runs the clients and no shards.
pub(super) const GATEWAY: usize = 0;

pub(super) struct Fleet {
    pub(super) cluster: Cluster,
    pub(super) world: World,
    pub(super) rng: StdRng,
    pub(super) has_leases: bool,
    /// The delay between even and odd nodes.
    delay: Duration,
    /// Each node's client of the lease store.
    pub(super) stores: Vec<Freezable>,
    /// The nodes that run shards between episodes.
    pub(super) owners: Vec<usize>,
    /// Whether an episode has had a reason to report a loss.
    pub(super) may_report_loss: bool,
}

impl Fleet {
    /// Starts three to six owners. Odd seeds use leases.
    pub(super) fn start(seed: u64, world: World) -> Self {
        Self::with_one_of(&[3, 3, 3, 4, 5, 6], seed, world)
    }

    /// Draws the number of owners from `sizes`.
    pub(super) fn with_one_of(sizes: &[usize], seed: u64, world: World) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let owners = sizes[rng.random_range(0..sizes.len())];
        let has_leases = seed % 2 == 1;
        let stops_in_minority = rng.random_bool(if has_leases { 0.3 } else { 0.7 });
        let store = Freezable::default();
        let stores: Vec<_> = (0..=owners).map(|_| store.client()).collect();

        world.lock().billing_interval = SECOND * (1 + (seed % 5) as u32);

        let builder = Cluster::builder(owners + 1).seed(seed).build_with(|_, node| node.values::<Prices>(PRICES));
        let builder = builder.service({
            let stores = stores.clone();
            let world = world.clone();
            move |node, host| {
                let number = host.number();
                let mut table = Sharding::builder(&node.ring(RING).unwrap(), "rooms", SHARDS);
                if has_leases {
                    table = table.leases(stores[number].clone(), 10 * SECOND);
                }
                table = if stops_in_minority { table.stop_in_minority() } else { table.run_in_minority() };
                if world.lock().balances_on(number) {
                    table = table.balance_by_load();
                }
                let world = world.clone();
                async move {
                    if number == GATEWAY {
                        table.start_router().await.unwrap();
                    } else {
                        let rooms = table.actors(move |shard| Room::load(world.clone(), node.clone(), number, shard));
                        rooms.handle::<Do>().handle::<Atomic>().start().await.unwrap();
                    }
                }
            }
        });
        let cluster = builder.without_sockets().start();
        let delay = SECOND / 1000 * rng.random_range(0..5_u32);

        let fleet = Self {
            cluster,
            world,
            rng,
            has_leases,
            delay,
            stores,
            owners: (1..=owners).collect(),
            may_report_loss: false,
        };
        fleet.log(format!(
            "{owners} owners, leases: {has_leases}, stop_in_minority: {stops_in_minority}, delay: {delay:?}"
        ));
        fleet.restore_links();
        fleet.settle();
        fleet
    }

    /// Gives each link a delay of its own until the episode ends.
    pub(super) fn delay_links(&mut self, most: Duration) {
        for one in 0..self.stores.len() {
            for other in 0..one {
                self.cluster.delay(&[one], &[other], self.rng.random_range(Duration::ZERO..=most));
            }
        }
    }

    fn restore_links(&self) {
        let all = Vec::from_iter(0..self.stores.len());
        self.cluster.delay(&all, &all, Duration::ZERO);
        self.cluster.delay(&[0, 2, 4, 6], &[1, 3, 5], self.delay);
    }

    /// Draws one of these numbers of milliseconds.
    pub(super) fn draw(&mut self, millis: &[u64]) -> Duration {
        Duration::from_millis(millis[self.rng.random_range(0..millis.len())])
    }

    pub(super) fn log(&self, text: impl Display) {
        self.cluster.run(async { self.world.lock().log(format_args!("== {text}")) });
    }

    /// Names the current episode.
    pub(super) fn begin(&self, episode: String) {
        self.log(&episode);
        self.world.lock().episode = episode;
    }

    pub(super) fn table(&self, number: usize) -> ShardRouter {
        self.cluster.node(number).shard_tables().remove(0)
    }

    pub(super) fn shards_on(&self, number: usize) -> Vec<u32> {
        let table = self.table(GATEWAY).table();
        let id = format!("node-{number}");
        (0..SHARDS).filter(|shard| table.owner_of_shard(*shard).is_some_and(|owner| *owner.id == id)).collect()
    }

    /// Returns the gateway and the owners, except for one node.
    pub(super) fn others(&self, number: usize) -> Vec<usize> {
        self.owners.iter().copied().chain([GATEWAY]).filter(|other| *other != number).collect()
    }

    /// Returns the texts of a problem on all running nodes.
    pub(super) fn problems(&self, code: &str) -> String {
        let problems = self.cluster.nodes().flat_map(|node| self.cluster.run(async { node.problems() }));
        problems.filter(|problem| problem.code == code).map(|problem| problem.text).collect::<Vec<_>>().join(" | ")
    }

    /// Waits until every owner runs shards, and all nodes see each shard at its target. In a large fleet, the
    /// placement by count can leave an owner without shards.
    pub(super) fn settle(&self) {
        let ids: BTreeSet<_> = self.owners.iter().map(|number| format!("node-{number}")).collect();
        let weights: Vec<_> = ids.iter().map(|id| (id.as_str(), 1)).collect();
        let expected = BTreeSet::from_iter(place("rooms", SHARDS, &weights)).len()..=ids.len();
        let is_settled = |number: usize| {
            let shards = self.table(number).status().shards;
            let owners: BTreeSet<_> = shards.iter().map(|shard| &shard.owner).collect();
            expected.contains(&owners.len())
                && shards.iter().all(|shard| shard.owner.is_some() && shard.owner == shard.target)
        };
        for _ in 0..120 {
            self.cluster.advance(2 * SECOND);
            if is_settled(GATEWAY) && self.owners.iter().copied().all(is_settled) {
                return self.log("settled");
            }
        }
        panic!("the shards did not settle");
    }

    /// Makes an owner leave, and returns the unfinished steps of its report.
    pub(super) fn leave(&mut self, number: usize) -> String {
        let began = self.cluster.elapsed();
        let report = self.cluster.leave(number).join(" | ");
        self.log(format!("node-{number} has left: {report:?}"));
        let time = self.cluster.elapsed() - began;
        assert!(time < 33 * SECOND, "the leave took {time:?}");
        self.owners.retain(|owner| *owner != number);
        report
    }

    pub(super) fn restart(&mut self, number: usize) {
        self.log(format!("node-{number} restarts"));
        self.cluster.restart(number);
        self.owners.push(number);
    }

    /// Drains an owner, and lets it take shards again.
    pub(super) fn drain(&self, number: usize) {
        let table = self.table(number);
        let drained = self.cluster.run(async { tokio::time::timeout(240 * SECOND, table.drain()).await });
        assert_eq!(drained, Ok(Ok(())), "the drain failed");
        self.log(format!("node-{number} is drained, and resumes"));
        table.resume();
    }

    /// Returns a call that visits the shards in `route` with a pause at each, and posts in the last one.
    pub(super) fn post(&self, route: &[u32], pause: Duration) -> impl Future<Output = ()> + use<> {
        post(self.world.clone(), self.table(GATEWAY), route.to_vec(), pause)
    }

    /// Runs an episode under load, and checks the rooms afterwards.
    pub(super) fn play(&mut self, episode: Episode) {
        self.cluster.run(join_all((0..SHARDS).map(|shard| self.post(&[shard], SECOND / 100))));
        let (in_progress, mut finished) = mpsc::channel(1);
        let load = send_posts(self.world.clone(), self.table(GATEWAY), self.rng.random(), in_progress);
        let load = self.cluster.spawn(GATEWAY, load);
        self.cluster.advance(SECOND / 1000 * self.rng.random_range(0..4000_u32));

        let victim = self.owners[self.rng.random_range(0..self.owners.len())];
        let allowed = episode(self, victim);
        self.settle();
        load.abort();
        self.cluster.run(finished.recv());

        self.audit(&allowed);
        self.restore_links();
        self.world.lock().behaviour = Behaviour::default();
    }
}

async fn post(world: World, table: ShardRouter, route: Vec<u32>, pause: Duration) {
    let post = world.lock().new_post();
    let message = route[1..].iter().rev().fold(Do::Post(post), |next, shard| next.at(*shard).after(pause));
    let reply = table.ask_shard(route[0], message).await.map_err(|error| error.to_string());
    if let Err(error) = &reply
        && error.contains("nothing could be sent")
        && let Some(owner) = table.table().owner_of_shard(route[0])
        && !error.contains(&*owner.id)
    {
        world.lock().violations.push(format!("an unsent call did not follow its shard to {}: {error}", owner.id));
    }
    let reply = reply.and_then(|reply| reply);
    world.lock().finish_post(route[route.len() - 1], post, reply.map(drop));
}

/// Posts ten times a second, directly or through another shard. Each call holds a clone of `in_progress`.
async fn send_posts(world: World, table: ShardRouter, seed: u64, in_progress: mpsc::Sender<()>) {
    let mut rng = StdRng::seed_from_u64(seed);
    loop {
        let most_hops = if world.lock().behaviour.posts_directly { 1 } else { 2 };
        let route = (0..rng.random_range(1..=most_hops)).map(|_| rng.random_range(0..SHARDS)).collect();
        let call = post(world.clone(), table.clone(), route, SECOND / 20);
        let in_progress = in_progress.clone();
        actix::spawn(async move {
            call.await;
            drop(in_progress);
        });
        sleep(SECOND / 10).await;
    }
}
