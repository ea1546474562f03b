//! The sets of rows in one ring of a node, and their part in its readiness, its leave and a forget.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use annulus_core::rows::decisions::survey::Survey;
use annulus_core::rows_status::RowsStatus;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::RowSet;
use super::reports::{Reports, concern};
use super::requests::RequestMetrics;
use crate::actors::protocol::{Drill, Fault};
use crate::actors::ring::watcher::shared::RingShared;

pub(crate) struct RingRows {
    /// The names of the sets for which this node's instance has a store.
    declared: BTreeSet<String>,
    by_name: Mutex<BTreeMap<String, Named>>,
}

/// The sets of one name.
#[derive(Default)]
struct Named {
    instance: Option<Arc<RowSet>>,
    gateways: Vec<Weak<RowSet>>,
    requests: Arc<RequestMetrics>,
    reports: Arc<Mutex<Reports>>,
}

impl RingRows {
    pub(crate) fn new(declared: Option<&BTreeSet<String>>) -> Arc<Self> {
        Arc::new(Self { declared: declared.cloned().unwrap_or_default(), by_name: Mutex::default() })
    }

    pub(super) fn is_declared(&self, name: &str) -> bool {
        self.declared.contains(name)
    }

    pub(super) fn requests(&self, name: &str) -> Arc<RequestMetrics> {
        self.by_name.lock().entry(name.to_owned()).or_default().requests.clone()
    }

    pub(super) fn add(&self, set: &Arc<RowSet>) {
        let mut by_name = self.by_name.lock();
        let named = by_name.entry(set.name.clone()).or_default();
        if set.store.is_some() {
            named.instance = Some(set.clone());
        } else {
            named.gateways.retain(|gateway| gateway.strong_count() > 0);
            named.gateways.push(Arc::downgrade(set));
        }
    }

    /// Returns one set of each name: the instance's, or else the oldest gateway.
    pub(crate) fn sets(&self) -> Vec<Arc<RowSet>> {
        let first = |named: &Named| named.instance.clone().or_else(|| named.gateways.iter().find_map(Weak::upgrade));
        self.by_name.lock().values().filter_map(first).collect()
    }

    fn instance(&self, name: &str) -> Option<Arc<RowSet>> {
        self.by_name.lock().get(name)?.instance.clone()
    }

    /// Reports a set's status after a survey.
    pub(super) fn report(&self, ring: &RingShared, status: &RowsStatus) {
        self.update_verdict(ring);
        let reports = self.by_name.lock().entry(status.name.clone()).or_default().reports.clone();
        reports.lock().report(ring, status);
    }

    /// Passes the present state of the sets to the ring's verdict. That of a set which has not started is unknown.
    pub(crate) fn update_verdict(&self, ring: &RingShared) {
        let unstarted = self.declared.iter().filter(|name| self.instance(name).is_none());
        let unknown = unstarted.map(|name| RowsStatus::of(&ring.name, name, &Survey::default()));
        let statuses = unknown.chain(self.sets().into_iter().map(|set| set.rows.status()));
        ring.set_concerns(statuses.filter_map(|status| concern(&status)).collect());
    }

    /// Returns a reason for each set that keeps the node from being ready.
    pub(crate) fn why_not_ready(&self) -> Vec<String> {
        let missing = self.declared.iter().filter(|name| self.instance(name).is_none());
        let missing = missing.map(|name| format!("rows {name}: the application has not started them yet"));
        let unready = |set: Arc<RowSet>| {
            let is_closed = set.store.as_ref().is_some_and(|store| store.is_closed());
            let reason = if is_closed { "their runtime has ended".to_owned() } else { set.rows.why_not_ready()? };
            Some(format!("rows {}: {reason}", set.name))
        };
        // The sets are listed second, so that one that starts meanwhile is not missed.
        let mut reasons: Vec<String> = missing.collect();
        reasons.extend(self.sets().into_iter().filter_map(unready));
        reasons
    }

    /// Has the instance's rows moved to the others. Returns a description of each disk that is still needed.
    pub(crate) async fn leave(&self, limit: Duration) -> Vec<String> {
        let leaves = self.declared.iter().map(|name| self.leave_set(name, limit));
        join_all(leaves).await.into_iter().filter_map(Result::err).collect()
    }

    async fn leave_set(&self, name: &str, limit: Duration) -> Result<(), String> {
        let unstarted = || format!("rows {name}: keep this instance's disk, because the rows had not started");
        self.instance(name).ok_or_else(unstarted)?.rows.leave(limit).await
    }

    /// Drops the stores, each after its running calls.
    pub(crate) fn close_stores(&self) {
        for store in self.sets().iter().filter_map(|set| set.store.as_ref()) {
            store.close();
        }
    }

    /// Waits for the running calls of the closed stores. Returns a description of each that takes longer than `limit`.
    pub(crate) async fn wait_for_stores(&self, limit: Duration) -> Vec<String> {
        let wait = |set: Arc<RowSet>| async move {
            let store = set.store.as_ref().filter(|store| store.is_closed())?;
            let is_late = timeout(limit, store.calls.wait()).await.is_err();
            is_late.then(|| format!("rows {}: a call of the store has not returned", set.name))
        };
        join_all(self.sets().into_iter().map(wait)).await.into_iter().flatten().collect()
    }

    /// Lets every set remove the member with this id. Returns `false` if none has it.
    pub(crate) async fn forget(&self, id: &str) -> Result<bool, String> {
        // The caller may be outside a tokio runtime.
        let forget = |set: Arc<RowSet>| {
            let id = id.to_owned();
            set.host.spawner.clone().spawn(async move { set.rows.forget(&id).await })
        };
        let mut was_member = false;
        for result in join_all(self.sets().into_iter().map(forget)).await {
            let result = result.map_err(|_| "the runtime of the rows has ended".to_owned())?;
            was_member |= result.map_err(|error| error.to_string())?;
        }
        Ok(was_member)
    }

    /// Injects a fault into the actor `rows/RING/NAME`. Returns `false` if this ring has no such actor.
    pub(crate) fn drill(&self, actor: &str, fault: Fault) -> bool {
        let set = self.sets().into_iter().find(|set| actor == format!("rows/{}/{}", set.ring(), set.name));
        let recipient = set.and_then(|set| set.actor.lock().clone());
        recipient.map(|recipient| recipient.do_send(Drill(fault))).is_some()
    }
}
