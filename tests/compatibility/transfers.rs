//! Checks the messages with which nodes transfer values in pages.
//!
//! `tests/releases/COMMIT/transfers.json` holds the requests and responses of two durable members, of which the second
//! catches up, writes a key and leaves. A later release may add fields, so the bytes are decoded rather than compared.
//! Since format 6, the first member also has a doubt. Since format 7, the members agree on a roster in rounds.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::gossip::durability::{Disk, DoubtProblem, Outcome, Owner, Primary, Task};
use annulus_core::kv::gossip::transfer::{Coverage, Envelope, Request, Response, Transfers};
use annulus_core::kv::gossip::{GossipConfig, GossipStore, Peer};
use annulus_core::kv::{Codecs, LwwMap, Value};
use annulus_testkit::checks::releases::{recording, released};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::durable_fleet::DOUBTS;

const TICK: Duration = Duration::from_millis(100);

/// A request and its response, in hexadecimal.
#[derive(Serialize, Deserialize)]
struct Exchange {
    request: String,
    response: String,
}

impl Exchange {
    fn of(request: &Envelope<Request>, response: &Envelope<Response>) -> Self {
        Self { request: hex::encode(request.encode()), response: hex::encode(response.encode()) }
    }
}

struct Member {
    store: GossipStore,
    transfers: Transfers,
    peer: Peer,
    has_open_disk: bool,
}

impl Member {
    fn new(now: Now, number: u32) -> Self {
        let name = format!("node-{number}");
        let codecs = Arc::new(Codecs::default());
        codecs.register("map/", Arc::new(LwwMap::<u32>::codec()));
        let config = GossipConfig { node: Some(name.as_str().into()), page_bytes: 200, ..GossipConfig::default() };
        let store = GossipStore::new(config, codecs);

        let peer = Peer { name: name.as_str().into(), compact: true, durable: Some(number) };
        let mut disk = Disk::new(now, Owner { node: name, ..Owner::default() }, number, u64::from(number) << 32);
        disk.primary = Some(Primary::Gossip);
        let mut transfers = Transfers::new(now, peer.name.clone(), &store, true);
        transfers.attach_disk(now, &store, disk);
        transfers.joined(now);
        Self { store, transfers, peer, has_open_disk: true }
    }

    fn write(&mut self, now: Now, key: &str) {
        let mut map = LwwMap::<u32>::new();
        map.insert(now, "entry", 7);
        self.store.join(now, key, &Value::new(map)).unwrap();
    }

    fn merge(&mut self, now: Now, pairs: Bytes) {
        let mut page = GossipStore::begin_page(pairs);
        while self.store.merge_next(now, &mut page) {}
    }

    fn respond(&mut self, now: Now, request: &Envelope<Request>, log: &mut Vec<Exchange>) -> Envelope<Response> {
        self.merge(now, request.pairs.clone());
        let response = self.transfers.respond(now, &mut self.store, &request.header);
        log.push(Exchange::of(request, &response));
        response
    }

    /// Does the work that is due, on a disk that starts empty and never fails.
    fn step(&mut self, now: Now, other: &mut Self, log: &mut Vec<Exchange>) {
        self.transfers.step(now, &mut self.store);
        if self.has_open_disk
            && let Some(task) = self.transfers.poll_disk(now, &self.store)
        {
            let outcome = match task {
                Task::Open => Outcome::Opened(Vec::new()),
                Task::Read { .. } => Outcome::Read(Vec::new()),
                Task::Write(_) | Task::Trace => Outcome::Written,
            };
            self.transfers.disk_completed(now, &mut self.store, outcome);
        }
        while let Some(outgoing) = self.transfers.poll_request() {
            let response = other.respond(now, &outgoing.message, log);
            self.merge(now, response.pairs.clone());
            self.transfers.completed(now, &mut self.store, outgoing.id, Ok(response));
        }
    }
}

fn start() -> Now {
    Now { unix: Duration::from_secs(1_700_000_000), ..Now::read() }
}

/// Returns the flags with which a hand-over has a peer write its disk. Only the actor sets that of the response.
fn forced_save() -> Exchange {
    let mut request = Envelope { header: Request::default(), pairs: Bytes::new() };
    request.header.must_save = true;
    let mut response = Envelope { header: Response::default(), pairs: Bytes::new() };
    response.header.is_saved = true;
    Exchange::of(&request, &response)
}

fn record(file: &Path) {
    let mut now = start();
    let mut first = Member::new(now, 1);
    let mut second = Member::new(now, 2);
    let mut log = Vec::new();
    for tick in 0..400 {
        now = now + TICK;
        match tick {
            0 => second.has_open_disk = false,
            20 => ["map/a", "map/b", "map/c", "map/d"].into_iter().for_each(|key| first.write(now, key)),
            30 => first.store.contents().doubts_unreadable(now, "node-1", DOUBTS.to_owned(), "reason"),
            40 => {
                first.store.set_peers(now.mono, [second.peer.clone()].into());
                second.store.set_peers(now.mono, [first.peer.clone()].into());
            }
            60 => second.has_open_disk = true,
            300 => {
                second.write(now, "map/last");
                second.transfers.leave(now, &second.store);
            }
            _ => {}
        }
        first.step(now, &mut second, &mut log);
        if tick >= 40 {
            second.step(now, &mut first, &mut log);
        }
    }

    let coverage = Coverage::new(&Codecs::default(), "map/").request(&first.peer);
    first.respond(now, &coverage.message, &mut log);
    log.push(forced_save());
    fs::write(file, format!("{:#}\n", serde_json::json!(log))).unwrap();
}

#[test]
fn released_transfers_lose_no_field_and_deliver_their_keys() {
    if let Some(file) = recording("transfers.json") {
        record(&file);
    }
    for file in released("transfers.json") {
        let exchanges: Vec<Exchange> = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        let now = start() + Duration::from_secs(60);
        let mut member = Member::new(now, 3);
        for exchange in exchanges {
            let request = Envelope::<Request>::decode(hex::decode(&exchange.request).unwrap().into()).unwrap();
            let response = Envelope::<Response>::decode(hex::decode(&exchange.response).unwrap().into()).unwrap();
            assert_eq!(hex::encode(request.encode()), exchange.request);
            assert_eq!(hex::encode(response.encode()), exchange.response);
            member.merge(now, request.pairs);
            member.merge(now, response.pairs);
        }
        assert_eq!(member.store.list(""), ["map/a", "map/b", "map/c", "map/d", "map/last"]);
    }
}

#[test]
fn transfers_of_a_release_push_and_pull_doubts() {
    let now = start() + Duration::from_secs(60);
    let respond = |member: &mut Member, exchange: &Exchange| {
        let request = Envelope::<Request>::decode(hex::decode(&exchange.request).unwrap().into()).unwrap();
        member.respond(now, &request, &mut Vec::new()).header.doubts
    };
    for file in released("transfers.json") {
        let exchanges: Vec<Exchange> = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        let mut informed = Member::new(now, 1);
        for exchange in &exchanges {
            respond(&mut informed, exchange);
        }
        let problems = Vec::from_iter(informed.store.contents().doubt_problems().into_keys());
        assert_eq!(problems, [DoubtProblem::DiskSetAside(DOUBTS.to_owned())]);

        // A pull gets no record from a member whose record has the same digest.
        let mut pulls = exchanges.iter().filter(|exchange| respond(&mut Member::new(now, 1), exchange).is_some());
        assert!(pulls.any(|pull| respond(&mut informed, pull).is_none()), "the digest of the doubts has changed");
    }
}
