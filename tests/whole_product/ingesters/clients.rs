//! The clients, and their record of what the service has acknowledged.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use ingester::log::Line;
use ingester::replication::Ingesters;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use crate::SECOND;

pub(super) const TENANTS: [&str; 6] = ["small-0", "small-1", "small-2", "small-3", "small-4", "big-0"];

#[derive(Default)]
pub(super) struct Record {
    /// The number of lines that were sent. A line's time is its number.
    sent: u64,
    acknowledged: BTreeMap<&'static str, BTreeSet<Line>>,
    queries: usize,
    pub(super) failures: Vec<String>,
    /// The gateways that take requests.
    pub(super) balanced: BTreeSet<usize>,
    /// Whether the hand-overs for a forgotten ingester may still be running. Queries can then be incomplete.
    pub(super) is_repairing: bool,
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: usize = self.acknowledged.values().map(BTreeSet::len).sum();
        write!(f, "{lines} acknowledged lines and {} queries", self.queries)
    }
}

pub(super) struct Client {
    pub(super) ingesters: Ingesters,
    pub(super) record: Rc<RefCell<Record>>,
}

impl Client {
    /// Sends requests whenever the load balancer has this client's gateway.
    pub(super) async fn run(self, gateway: usize, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        loop {
            sleep(rng.random_range(SECOND / 10..2 * SECOND)).await;
            if !self.record.borrow().balanced.contains(&gateway) {
                continue;
            }
            let tenant = *TENANTS.choose(&mut rng).unwrap();
            self.push(tenant, rng.random_range(1..=2)).await;
            if rng.random_ratio(1, 8) {
                self.query(tenant).await;
            }
        }
    }

    pub(super) async fn push(&self, tenant: &'static str, count: usize) {
        let new_line = |_| {
            let mut record = self.record.borrow_mut();
            record.sent += 1;
            Line { time: record.sent, stream: format!("stream-{}", record.sent % 50), text: tenant.to_owned() }
        };
        let lines: Vec<_> = (0..count).map(new_line).collect();
        let result = self.ingesters.push(tenant, &lines).await;
        let mut record = self.record.borrow_mut();
        match result {
            Ok(()) => record.acknowledged.entry(tenant).or_default().extend(lines),
            Err(error) => record.failures.push(format!("a write of {tenant} failed: {error}")),
        }
    }

    pub(super) async fn query(&self, tenant: &'static str) {
        let expected = self.record.borrow().acknowledged.get(tenant).cloned().unwrap_or_default();
        let result = self.ingesters.query(tenant).await;
        let mut record = self.record.borrow_mut();
        record.queries += 1;
        let lines = match result {
            Ok(lines) => lines,
            Err(error) => return record.failures.push(format!("a query of {tenant} failed: {error}")),
        };
        if !lines.is_sorted_by(|one, next| one.time < next.time) || lines.iter().any(|line| line.text != tenant) {
            record.failures.push(format!("a query of {tenant} has repeated, unordered or foreign lines"));
        }
        let missing = expected.iter().filter(|line| lines.binary_search(line).is_err()).count();
        if missing > 0 && !record.is_repairing {
            record.failures.push(format!("{missing} of {tenant}'s {} acknowledged lines are missing", expected.len()));
        }
    }
}
