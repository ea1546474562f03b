//! Compares the nodes, the stores and the exports with the ledger, while the clients keep working.
//!
//! A check covers the keys that have settled when it begins, and that no client changes before it ends.

use std::cell::RefCell;
use std::time::Duration;

use annulus::kv::{StoreKind, StoreName};
use anyhow::{Context as _, Result, ensure};

use super::ledger::Ledger;
use super::requests::{self, Contents};
use crate::fleet::NODES;
use crate::oracle::Oracle;
use crate::values::Entries;
use crate::world::World;

pub(super) struct Checks<'a> {
    pub(super) world: &'a mut World,
    pub(super) ledger: &'a RefCell<Ledger>,
}

impl Checks<'_> {
    /// Reads every key through every node.
    pub(super) fn nodes(&mut self) -> Result<()> {
        for number in 0..NODES {
            let began = self.world.now();
            let keys = self.ledger.borrow().settled(began).map(|(key, _)| key.clone()).collect();
            let node = self.world.node(number).clone();
            let reader = format!("{} on {}", node.id(), node.primary_store());
            let contents = self.ask(number, async move { requests::read(&node, keys).await })?;
            self.compare(&reader, &contents, began)?;
        }
        Ok(())
    }

    pub(super) fn export(&mut self, number: usize) -> Result<()> {
        let began = self.world.now();
        let node = self.world.node(number).clone();
        let reader = format!("the export of {} from {}", node.id(), node.primary_store());
        let contents = self.ask(number, async move { requests::export(&node).await })?;
        let unknown = contents.keys().find(|key| !self.ledger.borrow().contains(key));
        ensure!(unknown.is_none(), "{reader} has the key {unknown:?}, which no client has used");
        self.compare(&reader, &contents, began)
    }

    /// Checks a store directly. Call [`Checks::nodes`] too, which covers gossip while it is the primary.
    pub(super) fn store(&mut self, store: StoreName) -> Result<()> {
        if store != StoreKind::Memberlist {
            return self.server(store);
        }
        for number in 0..NODES {
            if self.world.node(number).primary_store() != store {
                self.secondary(number)?;
            }
        }
        Ok(())
    }

    fn server(&self, store: StoreName) -> Result<()> {
        let side = usize::from(store == self.world.setup.new);
        let stored = self.world.fleet.servers[side].lock().data.bytes();
        let mut contents = Contents::new();
        for (key, bytes) in stored.into_iter().filter(|(key, _)| self.ledger.borrow().contains(key)) {
            let entries = requests::decode(self.world.node(0), &key, &bytes)?;
            contents.insert(key, entries);
        }
        self.compare(&format!("the server {store}"), &contents, self.world.now())
    }

    /// Checks that a node's secondary equals its primary. Only a comparison reads gossip while it is the secondary.
    fn secondary(&mut self, number: usize) -> Result<()> {
        let began = self.world.now();
        let node = self.world.node(number).clone();
        let comparison = async move { Ok(node.parity_with_all_keys().await.context("the node has one store")??) };
        let report = self.ask(number, comparison)?;
        let differs = |key: &String| {
            let lists = [&report.only_primary.ids, &report.only_secondary.ids, &report.unreadable.ids];
            report.values.contains_key(key) || lists.iter().any(|keys| keys.contains(key))
        };

        let ledger = self.ledger.borrow();
        if let Some((key, expected)) = ledger.settled(began).find(|(key, _)| differs(key)) {
            let text = format!("the stores of node-{number} differ, although both must have {expected:?}");
            self.world.tell(|journal| journal.fail(key, &text));
        }
        self.world.oracle.lock().verdict()
    }

    /// Compares a copy with the ledger. Reading the copy began at `began`.
    fn compare(&self, reader: &str, contents: &Contents, began: Duration) -> Result<()> {
        self.world.tell(|journal| compare(journal, &self.ledger.borrow(), reader, contents, began))
    }

    fn ask<T: 'static>(&mut self, number: usize, request: impl Future<Output = Result<T>> + 'static) -> Result<T> {
        let response = self.world.ask(number, request)?.context("the request panicked")?;
        response.map_err(|error| anyhow::anyhow!("a request to node-{number} failed in a healthy fleet: {error:#}"))
    }
}

/// Compares a copy with the keys that had settled at `time`.
pub(super) fn compare(
    journal: &mut Oracle,
    ledger: &Ledger,
    reader: &str,
    contents: &Contents,
    time: Duration,
) -> Result<()> {
    let no_entries = Entries::new();
    let found = |key: &String| contents.get(key).unwrap_or(&no_entries);
    let checked = ledger.settled(time).count();
    let wrong = Vec::from_iter(ledger.settled(time).filter(|(key, expected)| found(key) != *expected));

    *journal.counts.entry("checks of a key".into()).or_default() += checked;
    if let Some((key, expected)) = wrong.first() {
        let share = format!("{} of {checked} keys are wrong", wrong.len());
        journal.fail(key, &format!("{reader} has {:?} instead of {expected:?}; {share}", found(key)));
    }
    journal.verdict()
}
