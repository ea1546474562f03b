//! The clients on the gateways and the instances, and the rows that exist before they begin.

use std::rc::Rc;
use std::time::Duration;

use annulus::rows::{Row as _, RowKey, RowsError};
use annulus_testkit::rows::TestRow;
use futures_util::StreamExt as _;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use super::availability::FailedRequest;
use super::ledger::{Mismatch, Versions};
use super::setup::Setup;
use super::world::{Service, World};

pub(super) const TENANTS: [&str; 3] = ["logs", "mail", "shop"];
const LARGE_TENANT: &str = "archive";
const GROUP: &str = "stream";

/// The number of keys per tenant that are written again and again.
const HOT_KEYS: usize = 8;

/// The number of keys per tenant that are written once, so that no later write hides their loss.
const COLD_KEYS: usize = 8;

/// Returns the row with this number. Every fourth one is in the group.
fn numbered(number: usize) -> TestRow {
    let row = TestRow::new(format!("row-{number}"), 0);
    if number.is_multiple_of(4) { row.in_group(GROUP) } else { row }
}

/// Returns each tenant's first rows.
pub(super) fn first_rows(world: &World, setup: &Setup) -> Vec<(&'static str, Vec<TestRow>)> {
    let large = setup.has_large_tenant.then_some((LARGE_TENANT, 600));
    let sizes = TENANTS.map(|tenant| (tenant, HOT_KEYS + COLD_KEYS)).into_iter().chain(large);
    let issue = |tenant, number| world.ledger.borrow_mut().issue(tenant, numbered(number));
    sizes.map(|(tenant, count)| (tenant, (0..count).map(|number| issue(tenant, number)).collect())).collect()
}

/// Puts two versions of each first row on arbitrary disks, as a service from before the founding may have left them.
pub(super) fn misplace_rows(world: &World, setup: &Setup, rng: &mut StdRng) {
    let instances = world.instances();
    for (tenant, rows) in [first_rows(world, setup), first_rows(world, setup)].concat() {
        for row in &rows {
            let copies = rng.random_range(1..=2);
            for number in instances.sample(rng, copies) {
                world.machine(*number).disk.insert(tenant, [row.clone()]);
            }
        }
        world.ledger.borrow_mut().acknowledge(tenant, &rows);
    }
}

pub(super) struct Client {
    pub(super) world: Rc<World>,
    pub(super) number: usize,
    pub(super) service: Service,
    pub(super) rng: StdRng,
}

impl Client {
    /// Sends one request at a time, from when its node is ready until that begins to stop.
    pub(super) async fn run(mut self, longest_pause: Duration) {
        loop {
            sleep(self.rng.random_range(Duration::ZERO..longest_pause)).await;
            if !self.takes_requests() {
                continue;
            }
            let began = self.world.now();
            let tenant = *TENANTS.choose(&mut self.rng).unwrap();
            let result = match self.rng.random_range(0..100) {
                0..50 => self.put(tenant).await,
                50..80 => self.get(tenant).await,
                80..85 => self.scan(tenant, Some(GROUP)).await,
                85 => self.scan(LARGE_TENANT, None).await,
                _ => self.scan(tenant, None).await,
            };
            self.world.count("requests", 1);
            if let Err(error) = result {
                let failure = FailedRequest { caller: self.number, began, ended: self.world.now(), error };
                self.world.failures.borrow_mut().push(failure);
            }
        }
    }

    fn takes_requests(&self) -> bool {
        let machine = self.world.machine(self.number);
        self.world.has_load.get() && machine.has_been_ready && machine.stop.is_none()
    }

    async fn put(&mut self, tenant: &'static str) -> Result<(), RowsError> {
        let mut rows = Vec::new();
        for _ in 0..self.rng.random_range(1..=3) {
            let is_new = self.rng.random_ratio(1, 25);
            let row = numbered(self.rng.random_range(if is_new { 1000..1_000_000 } else { 0..HOT_KEYS }));
            let row = TestRow { is_deleted: self.rng.random_ratio(1, 8), ..row };
            rows.push(self.world.ledger.borrow_mut().issue(tenant, row));
        }
        self.service.handle.tenant(tenant).put(&rows).await?;
        self.world.ledger.borrow_mut().acknowledge(tenant, &rows);
        Ok(())
    }

    async fn get(&mut self, tenant: &'static str) -> Result<(), RowsError> {
        let key = numbered(self.rng.random_range(0..HOT_KEYS + COLD_KEYS)).key();
        let expected = self.world.ledger.borrow().expected(tenant, |other| *other == key);
        let found = self.service.handle.tenant(tenant).get(key.clone()).await?;
        self.check("get", tenant, expected, found.as_slice(), |other| *other == key);
        Ok(())
    }

    /// A scan that fails must still be right up to its last row.
    async fn scan(&self, tenant: &'static str, group: Option<&str>) -> Result<(), RowsError> {
        let prefix = group.map(|group| RowKey::in_group(group, "")).unwrap_or_default();
        let is_read = |key: &RowKey| key.as_bytes().starts_with(prefix.as_bytes());
        let mut expected = self.world.ledger.borrow().expected(tenant, is_read);
        let rows = self.service.handle.tenant(tenant);
        let mut stream = match group {
            Some(group) => rows.scan_group(group).boxed(),
            None => rows.scan().boxed(),
        };
        let mut found = Vec::new();
        let mut result = Ok(());
        while let Some(next) = stream.next().await {
            result = next.map(|row| found.push(row));
            if result.is_err() {
                let last = found.last().map(TestRow::key);
                expected.retain(|key, _| Some(key) <= last.as_ref());
                break;
            }
        }
        self.check("scan", tenant, expected, &found, is_read);
        result
    }

    fn check(
        &self,
        read: &str,
        tenant: &str,
        expected: Versions,
        found: &[TestRow],
        is_read: impl Fn(&RowKey) -> bool,
    ) {
        let view = self.service.rows.view();
        if !found.is_empty() && view.as_ref().is_some_and(|view| view.record.pending.is_some()) {
            self.world.count("reads during a change", 1);
        }
        let result = match found.iter().map(TestRow::key).find(|key| !is_read(key)) {
            Some(key) => Err(Mismatch { key, text: "was not requested".to_owned() }),
            None => self.world.ledger.borrow().check(tenant, expected, found),
        };
        if let Err(Mismatch { key, text }) = result {
            let step = view.map(|view| view.record.stamp.step.number);
            let copies = self.world.copies(tenant, &key);
            let caller = self.number;
            self.world
                .violate(format!("in a {read} on node-{caller} at step {step:?}, {tenant}/{key} {text}; {copies}"));
        }
    }
}
