//! The state that the test shares with the services on the nodes. No borrow of it may last while the cluster runs.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use annulus::rows::{Replicated, RowKey};
use annulus::{Node, RingHandle};
use annulus_core::rows::model::layout::DiskId;
use annulus_core::rows::procedures::Rows;
use annulus_testkit::rows::{DiskState, MemoryDisk, TestRow};

use super::availability::FailedRequest;
use super::ledger::Ledger;

/// A place for a node, by the node's number.
#[derive(Default)]
pub(super) struct Machine {
    /// `None` for a gateway.
    pub(super) zone: Option<&'static str>,
    pub(super) disk: MemoryDisk,
    /// The id with which the disk has been ready.
    pub(super) disk_id: Option<DiskId>,
    pub(super) disk_state: DiskState,
    /// `None` while the node is stopped, and until its rows have started.
    pub(super) service: Option<Service>,
    /// Whether this process has been ready. Its clients send requests from then on.
    pub(super) has_been_ready: bool,
    pub(super) is_paused: bool,
    pub(super) stop: Option<Stop>,
    /// Whether an episode has the sole right to stop this node.
    pub(super) is_held: bool,
    /// Whether that episode takes it out of the layout.
    pub(super) is_departing: bool,
    /// Whether it will never start again.
    pub(super) is_removed: bool,
}

#[derive(Clone)]
pub(super) struct Service {
    pub(super) node: Node,
    pub(super) ring: RingHandle,
    pub(super) handle: Replicated<TestRow>,
    pub(super) rows: Arc<Rows>,
}

/// A graceful shutdown that has begun.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Stop {
    KeepingPlace,
    Leaving,
}

#[derive(Default)]
pub(super) struct World {
    pub(super) machines: RefCell<Vec<Machine>>,
    pub(super) ledger: RefCell<Ledger>,
    /// The time at which the cluster last began to run.
    pub(super) clock: Cell<Duration>,
    /// Whether the clients send requests.
    pub(super) has_load: Cell<bool>,
    /// The failures that have not been evaluated yet.
    pub(super) failures: RefCell<Vec<FailedRequest>>,
    violation: RefCell<Option<String>>,
    journal: RefCell<Vec<String>>,
    counts: RefCell<BTreeMap<String, usize>>,
}

impl World {
    pub(super) fn now(&self) -> Duration {
        self.clock.get()
    }

    pub(super) fn machine(&self, number: usize) -> Ref<'_, Machine> {
        Ref::map(self.machines.borrow(), |machines| &machines[number])
    }

    pub(super) fn machine_mut(&self, number: usize) -> RefMut<'_, Machine> {
        RefMut::map(self.machines.borrow_mut(), |machines| &mut machines[number])
    }

    /// Returns the numbers of the chosen machines, apart from removed ones.
    pub(super) fn numbers(&self, is_chosen: impl Fn(&Machine) -> bool) -> Vec<usize> {
        let machines = self.machines.borrow();
        (0..machines.len()).filter(|number| !machines[*number].is_removed && is_chosen(&machines[*number])).collect()
    }

    pub(super) fn instances(&self) -> Vec<usize> {
        self.numbers(|machine| machine.zone.is_some())
    }

    pub(super) fn service(&self, number: usize) -> Option<Service> {
        self.machine(number).service.clone()
    }

    pub(super) fn services(&self) -> Vec<Service> {
        self.machines.borrow().iter().filter_map(|machine| machine.service.clone()).collect()
    }

    /// Lists the versions of a row that the disks have.
    pub(super) fn copies(&self, tenant: &str, key: &RowKey) -> String {
        let copy = |number| Some(format!("{} on node-{number}", self.machine(number).disk.row(tenant, key)?.version));
        format!("the disks have {:?}", Vec::from_iter(self.instances().into_iter().filter_map(copy)))
    }

    pub(super) fn note(&self, text: impl Display) {
        tracing::info!("{text}");
        self.journal.borrow_mut().push(format!("{:6.1} {text}", self.now().as_secs_f64()));
    }

    pub(super) fn journal(&self) -> String {
        self.journal.borrow().join("\n")
    }

    /// Ends the seed. Only the first violation is reported.
    pub(super) fn violate(&self, text: impl Display) {
        self.note(format!("VIOLATION: {text}"));
        self.violation.borrow_mut().get_or_insert_with(|| format!("at {:.1?}, {text}", self.now()));
    }

    pub(super) fn verdict(&self) -> Result<(), String> {
        self.violation.borrow().clone().map_or(Ok(()), Err)
    }

    pub(super) fn count(&self, what: &str, count: usize) {
        *self.counts.borrow_mut().entry(what.to_owned()).or_default() += count;
    }

    pub(super) fn counts(&self) -> BTreeMap<String, usize> {
        self.counts.borrow().clone()
    }
}

/// Returns the number of the node with this id.
pub(super) fn number_of(id: &str) -> usize {
    id.trim_start_matches("node-").parse().unwrap()
}
