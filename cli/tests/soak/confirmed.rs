//! Five durable processes behind clients that pick a node for each request and wait for a majority of the disks, with
//! partitions and kills. The checker knows only the requests and their responses.
//!
//! At the end, every node must show each entry's last confirmed change, or a later one. An unconfirmed delete may take
//! effect at any time. The soak needs `ip`, `tc` and `nft`.

mod hosts;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use annulus::JSON_PREFIX;
use annulus_testkit::cluster::agent::Agent;
use annulus_testkit::cluster::fleet::WAIT_TIMEOUT;
use annulus_testkit::network::with_bridge;
use annulus_testkit::wait_until;
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use self::hosts::{Hosts, NODES};

const CLIENTS: u64 = 64;
const CHANGES: u64 = 100_000;
const ENTRIES: [&str; 2] = ["a", "b"];

/// How long the clients work before and after a fault begins.
const PHASE: Duration = Duration::from_secs(2);

/// A key that one client changes a few times in a row, and then leaves alone.
#[derive(Debug)]
struct Key {
    path: String,
    changes_left: u32,
    /// The numbers that each entry may have. `None` stands for an absent entry.
    allowed: [BTreeSet<Option<u64>>; 2],
    /// Whether a delete was not confirmed. It may take effect at any later time.
    may_be_deleted: bool,
    log: Vec<String>,
}

impl Key {
    /// Sends one change, and returns whether it was confirmed.
    async fn change(&mut self, agent: &Agent, rng: &mut StdRng) -> bool {
        let path = format!("{}?disks=majority-of-5&within_ms=1500", self.path);
        let entry = rng.random_range(0..ENTRIES.len());
        let number = rng.random_bool(0.7).then_some(self.log.len() as u64);
        let deletes = rng.random_bool(0.3);
        let body = if deletes { String::new() } else { json!({ ENTRIES[entry]: number }).to_string() };
        let method = if deletes { "DELETE" } else { "PUT" };
        let (status, response) = agent.request(method, &path, &body).await;
        self.log.push(format!("{method} {body} through {}: {status} {response}", agent.id));
        self.changes_left -= 1;

        match (deletes, status == 200) {
            (true, true) => self.allowed = [None; 2].map(|absent| BTreeSet::from([absent])),
            (true, false) => self.may_be_deleted = true,
            (false, true) => self.allowed[entry] = BTreeSet::from([number]),
            (false, false) => _ = self.allowed[entry].insert(number),
        }
        status == 200
    }

    async fn is_right_on(&self, agent: &Agent) -> bool {
        let (status, body) = agent.get(&self.path).await;
        let json: Value = serde_json::from_str(&body).unwrap_or_default();
        let is_allowed = |(entry, allowed): (&&str, &BTreeSet<_>)| {
            let number = json["value"][entry]["value"].as_u64();
            allowed.contains(&number) || (number.is_none() && self.may_be_deleted)
        };
        [200, 404].contains(&status) && ENTRIES.iter().zip(&self.allowed).all(is_allowed)
    }
}

struct Client {
    number: u64,
    rng: StdRng,
    keys: Vec<Key>,
    confirmed: u64,
}

impl Client {
    async fn work(&mut self, agents: &[Agent], has_ended: &Cell<bool>) {
        while !has_ended.get() {
            if self.keys.last().is_none_or(|key| key.changes_left == 0) {
                self.keys.push(Key {
                    path: format!("/api/v1/kv/{JSON_PREFIX}{}/{}", self.number, self.keys.len()),
                    changes_left: self.rng.random_range(2..9),
                    allowed: [None; 2].map(|absent| BTreeSet::from([absent])),
                    may_be_deleted: false,
                    log: Vec::new(),
                });
            }
            let agent = agents.choose(&mut self.rng).unwrap();
            let is_confirmed = self.keys.last_mut().unwrap().change(agent, &mut self.rng).await;
            self.confirmed += u64::from(is_confirmed);
        }
    }
}

async fn run() {
    let mut hosts = Hosts::start().await;
    let mut rng = StdRng::seed_from_u64(0);
    let client = |number| Client { number, rng: StdRng::seed_from_u64(number + 1), keys: Vec::new(), confirmed: 0 };
    let mut clients: Vec<_> = (0..CLIENTS).map(client).collect();
    let confirmed = |clients: &[Client]| clients.iter().map(|client| client.confirmed).sum::<u64>();

    let mut rounds = 0;
    while confirmed(&clients) < CHANGES {
        let mut victims = Vec::from_iter(0..NODES);
        victims.shuffle(&mut rng);
        let kills = rounds % 2 == 1;
        victims.truncate(if kills { *[1, 2, 2, NODES].choose(&mut rng).unwrap() } else { rng.random_range(1..=2) });

        let has_ended = Cell::new(false);
        let fault = async {
            tokio::time::sleep(PHASE).await;
            match kills {
                true => victims.iter().for_each(|node| hosts.agents[*node].child.signal("KILL")),
                false => hosts.cut(&victims),
            }
            tokio::time::sleep(if kills { PHASE / 10 } else { PHASE }).await;
            hosts.heal();
            has_ended.set(true);
        };
        tokio::join!(fault, join_all(clients.iter_mut().map(|client| client.work(&hosts.agents, &has_ended))));
        if kills {
            hosts.restart(&victims).await;
        }
        rounds += 1;
    }

    let check = async |client: &Client| {
        for key in &client.keys {
            for agent in &hosts.agents {
                let is_right = wait_until(WAIT_TIMEOUT, async || key.is_right_on(agent).await);
                assert!(is_right.await, "{} has {:?} after {key:#?}", agent.id, agent.get(&key.path).await);
            }
        }
    };
    join_all(clients.iter().map(check)).await;

    let keys = clients.iter().flat_map(|client| &client.keys);
    let requests: usize = keys.clone().map(|key| key.log.len()).sum();
    println!(
        "SOAK confirmed: {} of {requests} changes were confirmed, and none was lost in {rounds} partitions and kills; \
         {} of {} keys had an unconfirmed delete",
        confirmed(&clients),
        keys.clone().filter(|key| key.may_be_deleted).count(),
        keys.count(),
    );
}

#[test]
#[ignore = "scripts/soak confirmed"]
fn no_change_that_a_majority_of_disks_confirmed_is_lost() {
    with_bridge(|| tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run()));
}
