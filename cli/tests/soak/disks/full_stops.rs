//! Kills all processes under writes and deletes that two disks confirm.
//!
//! SIGKILL leaves the page cache intact, so this detects a missing write, but not a missing sync.

use std::cell::Cell;

use annulus_testkit::cluster::agent::{Agent, annulus_command};
use annulus_testkit::cluster::disk_fleet::DiskFleet;
use annulus_testkit::cluster::fleet::WAIT_TIMEOUT;
use annulus_testkit::wait_until;
use futures_util::future::select_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::{NODES, confirmed_path, key_path};
use crate::sized;

const CLIENTS: u64 = 6;

/// The number of keys that a client keeps changing.
const ACTIVE_KEYS: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Absent,
    Number(u64),
}

#[derive(Debug)]
struct Key {
    name: String,
    confirmed: Content,
    /// A change that was in flight at a kill. It may appear at any later time, so the key is not changed again.
    in_doubt: Option<Content>,
}

impl Key {
    async fn change(&mut self, agent: &Agent, content: Content) {
        self.in_doubt = Some(content);
        let path = confirmed_path(&self.name, 2);
        let (status, body) = match content {
            Content::Absent => agent.request("DELETE", &path, "").await,
            Content::Number(number) => agent.request("PUT", &path, &json!({ "number": number }).to_string()).await,
        };
        assert_eq!(status, 200, "{} did not confirm {self:?}: {body}\n{}", agent.id, agent.log());

        self.confirmed = content;
        self.in_doubt = None;
    }

    async fn read(&self, agent: &Agent) -> Content {
        let (status, body) = agent.get(&key_path(&self.name)).await;
        if status == 404 {
            return Content::Absent;
        }
        let number = serde_json::from_str::<Value>(&body).unwrap_or_default()["value"]["number"]["value"].as_u64();
        Content::Number(number.unwrap_or_else(|| panic!("{} cannot read {}: {status} {body}", agent.id, self.name)))
    }
}

/// The only writer of its keys.
struct Client {
    id: u64,
    keys: Vec<Key>,
    rng: StdRng,
}

impl Client {
    fn new(id: u64) -> Self {
        Self { id, keys: Vec::new(), rng: StdRng::seed_from_u64(id) }
    }

    fn active_keys(&mut self) -> impl Iterator<Item = &mut Key> {
        self.keys.iter_mut().filter(|key| key.in_doubt.is_none())
    }

    /// Changes keys through one agent until the clients together have had `goal` changes confirmed.
    async fn write(&mut self, fleet: &DiskFleet, confirmed: &Cell<usize>, goal: usize) {
        while self.active_keys().count() < ACTIVE_KEYS {
            let name = format!("{}/{}", self.id, self.keys.len());
            self.keys.push(Key { name, confirmed: Content::Absent, in_doubt: None });
        }

        let agent = fleet.agent(self.rng.random_range(0..NODES));
        while confirmed.get() < goal {
            let number = self.rng.random::<u32>().into();
            let content = if self.rng.random_ratio(1, 4) { Content::Absent } else { Content::Number(number) };
            let index = self.rng.random_range(0..ACTIVE_KEYS);
            self.active_keys().nth(index).unwrap().change(agent, content).await;
            confirmed.set(confirmed.get() + 1);
        }
    }
}

async fn assert_nothing_lost(fleet: &DiskFleet, clients: &[Client], stop: usize) {
    for agent in fleet.agents() {
        for key in clients.iter().flat_map(|client| &client.keys) {
            // A node that started before its peers may serve its own, older disk at first.
            let has_survived = wait_until(WAIT_TIMEOUT, async || {
                let found = key.read(agent).await;
                found == key.confirmed || Some(found) == key.in_doubt
            });
            assert!(
                has_survived.await,
                "after stop {stop}, {} has {:?} for {key:?}:\n{}",
                agent.id,
                key.read(agent).await,
                agent.log()
            );
        }
        for code in ["disk_failed", "disk_set_aside", "disk_outdated"] {
            assert_eq!(agent.problem(code).await, None, "{code} on {} after stop {stop}", agent.id);
        }
    }
}

#[tokio::test]
async fn confirmed_changes_survive_when_all_processes_are_killed() {
    let stops = sized(3, 200);
    let mut rng = StdRng::seed_from_u64(CLIENTS);
    let mut clients: Vec<Client> = (0..CLIENTS).map(Client::new).collect();
    let confirmed = Cell::new(0);
    let mut fleet = DiskFleet::new(NODES);
    fleet.start().await;

    for stop in 1..=stops {
        // The kill directly follows one client's confirmation, while the other clients wait for theirs.
        let goal = confirmed.get() + rng.random_range(1..sized(100, 500));
        select_all(clients.iter_mut().map(|client| Box::pin(client.write(&fleet, &confirmed, goal)))).await;
        fleet.kill_all();

        // Any two disks must have every confirmed change between them.
        for number in (0..NODES).filter(|number| *number != stop % NODES) {
            fleet.spawn(number, annulus_command());
        }
        fleet.ready().await;
        assert_nothing_lost(&fleet, &clients, stop).await;

        fleet.start().await;
        assert_nothing_lost(&fleet, &clients, stop).await;
    }

    let interrupted = clients.iter().flat_map(|client| &client.keys).filter(|key| key.in_doubt.is_some()).count();
    assert!(interrupted >= stops, "only {interrupted} changes were in flight at {stops} stops");
    println!(
        "SOAK disks: all {NODES} processes killed {stops} times, with {interrupted} changes in flight; {} writes and \
         deletes confirmed by two disks, none lost",
        confirmed.get()
    );
}
