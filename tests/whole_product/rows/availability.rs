//! Decides which requests were allowed to fail, from the faults that the test has injected and the nodes' layouts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus::ring::InstanceState;
use annulus::rows::RowsError;
use annulus_core::rows::model::layout::{DiskId, Layout, Member};
use annulus_core::rows::model::record::{Record, Step};
use annulus_testkit::rows::DiskState;

use super::fleet::Cut;
use super::world::{Machine, Stop, World, number_of};

/// A request that began during an outage must succeed if that ended this long before the request's deadline.
const RECOVERY: Duration = Duration::from_secs(3);

/// The time within which a pending layout without a quorum must be abandoned.
const ABANDONED_WITHIN: Duration = Duration::from_secs(12);

/// The time within which any pending layout must be installed or abandoned.
const ENDED_WITHIN: Duration = Duration::from_secs(240);

pub(super) struct FailedRequest {
    pub(super) caller: usize,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) error: RowsError,
}

#[derive(Default)]
pub(super) struct Monitor {
    /// Every record that a node has had.
    records: BTreeMap<Step, Arc<Record>>,
    /// The disks that were deleted after a clean leave. They excuse no failure.
    pub(super) released: BTreeSet<DiskId>,
    /// The last time at which each caller had no guarantee.
    excused_at: BTreeMap<usize, Duration>,
    /// The last time at which no layout had to be abandoned, or a step was decided.
    unblocked_at: Duration,
    /// The last time at which a step was decided.
    stepped_at: Duration,
    /// The last time at which requests were not yet served.
    closed_at: Duration,
}

/// The nodes and the network at one moment.
struct Sample<'a> {
    machines: &'a [Machine],
    cuts: &'a [Cut],
    /// The latest record of each node.
    records: Vec<Option<Arc<Record>>>,
    /// The id of each disk that works, and whose process runs.
    disks: Vec<Option<DiskId>>,
}

impl Monitor {
    pub(super) fn latest(&self) -> Option<Arc<Record>> {
        self.records.values().next_back().cloned()
    }

    /// Notes which callers have the guarantee now, and evaluates the failures since the last call.
    pub(super) fn observe(&mut self, world: &World, cuts: &[Cut], is_orderly: bool) {
        let machines = world.machines.borrow();
        let sample = Sample::new(&machines, cuts);
        sample.records.iter().flatten().for_each(|record| self.learn(world, record));
        let latest = self.latest().filter(|latest| latest.is_open);
        let Some(latest) = latest else {
            self.closed_at = world.now();
            return world.failures.borrow_mut().clear();
        };
        let is_released = |disk: DiskId| self.released.contains(&disk) && latest.names(disk);
        for (caller, machine) in machines.iter().enumerate() {
            if !is_up(machine) || machine.stop.is_some() || !(is_orderly || sample.has_guarantee(caller, is_released)) {
                self.excused_at.insert(caller, world.now());
            }
        }
        if !sample.must_abandon(&latest) {
            self.unblocked_at = world.now();
        } else if world.now() > self.unblocked_at + ABANDONED_WITHIN {
            world.violate("a pending layout without a quorum was not abandoned");
        }
        if latest.pending.is_some() && world.now() > self.stepped_at + ENDED_WITHIN {
            world.violate("a change of the layout does not end");
        }
        world.failures.take().into_iter().for_each(|failure| self.evaluate(world, &failure));
    }

    fn evaluate(&self, world: &World, failure: &FailedRequest) {
        let FailedRequest { caller, began, ended, error } = failure;
        let excused_at = self.excused_at.get(caller).copied().unwrap_or_default().max(self.closed_at);
        let text = format!("a request on node-{caller} from {began:.1?} failed: {error}");
        if excused_at >= ended.saturating_sub(RECOVERY).max(*began) {
            world.count("excused failures", 1);
            world.note(text);
        } else {
            world.violate(format!("{text}. It had the guarantee after {excused_at:.1?}"));
        }
    }

    fn learn(&mut self, world: &World, record: &Arc<Record>) {
        let step = record.stamp.step;
        match self.records.get(&step) {
            Some(known) if known == record => {}
            Some(known) => {
                world.violate(format!("one step has two records: {} and {}", describe(known), describe(record)));
            }
            None => {
                let is_abandoned =
                    self.latest().is_some_and(|earlier| earlier.pending.is_some() && earlier.next() == **record);
                world.count("abandoned layouts", usize::from(is_abandoned));
                world.count("steps", 1);
                world.note(describe(record));
                self.records.insert(step, record.clone());
                self.unblocked_at = world.now();
                self.stepped_at = world.now();
            }
        }
    }
}

/// A leaving instance must serve until its rows have moved, or it has given up. Only then does it leave its ring.
fn is_up(machine: &Machine) -> bool {
    let Some(service) = machine.service.as_ref().filter(|_| !machine.is_paused) else { return false };
    match machine.stop {
        None => true,
        Some(Stop::KeepingPlace) => false,
        Some(Stop::Leaving) => service.ring.own().is_some_and(|own| own.state == InstanceState::Active),
    }
}

impl<'a> Sample<'a> {
    fn new(machines: &'a [Machine], cuts: &'a [Cut]) -> Self {
        let record = |machine: &Machine| Some(machine.service.as_ref()?.rows.view()?.record.clone());
        let disk = |machine: &Machine| {
            let works = is_up(machine) && machine.disk_state == DiskState::Working && !machine.disk.lacks_room();
            machine.service.as_ref().filter(|_| works)?.rows.disk()
        };
        Self {
            machines,
            cuts,
            records: machines.iter().map(record).collect(),
            disks: machines.iter().map(disk).collect(),
        }
    }

    fn is_connected(&self, one: usize, other: usize) -> bool {
        !self.cuts.iter().any(|cut| cut.separates(one, other))
    }

    /// Returns whether a caller reaches all but one domain of both layouts, in the latest record that it can fetch.
    fn has_guarantee(&self, caller: usize, is_released: impl Fn(DiskId) -> bool) -> bool {
        let is_source =
            |other: &usize| *other == caller || (self.disks[*other].is_some() && self.is_connected(caller, *other));
        let records = (0..self.machines.len()).filter(is_source).filter_map(|other| self.records[other].as_ref());
        let Some(record) = records.max_by_key(|record| record.stamp).filter(|record| record.is_open) else {
            return false;
        };
        let reaches = |number: usize, member: &Member| {
            self.disks[number] == Some(member.disk)
                && self.is_connected(caller, number)
                && self.knows_address(caller, number, member)
        };
        let counts = |number: usize, member: &Member| reaches(number, member) || is_released(member.disk);
        record.layouts().all(|layout| missing_domains(layout, counts) <= 1)
    }

    fn knows_address(&self, caller: usize, number: usize, member: &Member) -> bool {
        let (Some(caller), Some(callee)) = (&self.machines[caller].service, &self.machines[number].service) else {
            return false;
        };
        let address = &callee.node.config().node.address;
        *address == member.addr
            || caller.ring.snapshot().instance(callee.node.id()).is_some_and(|entry| *entry.addr == **address)
    }

    /// A disk that only lacks room is no reason, because the change may relieve it.
    fn must_abandon(&self, record: &Record) -> bool {
        let works = |number: usize, member: &Member| {
            self.disks[number] == Some(member.disk) || self.machines[number].disk.lacks_room()
        };
        self.cuts.is_empty()
            && record.pending.as_ref().is_some_and(|pending| missing_domains(pending, works) > 1)
            && missing_domains(&record.installed, |number, member| self.disks[number] == Some(member.disk)) <= 1
    }
}

/// Returns the number of domains that have a member for which `counts` is `false`.
fn missing_domains(layout: &Layout, counts: impl Fn(usize, &Member) -> bool) -> usize {
    let missing = layout.members.iter().filter(|(id, member)| !counts(number_of(id), member));
    let domains = missing.map(|(id, member)| if layout.replication.has_zones { &member.zone } else { id });
    BTreeSet::from_iter(domains).len()
}

/// Names each member by its number, its zone and the beginning of its disk's id.
fn describe(record: &Record) -> String {
    let member =
        |(id, member): (&String, &Member)| format!("{}{}:{:.3}", number_of(id), member.zone, member.disk.to_string());
    let layout = |layout: &Layout| {
        let members = Vec::from_iter(layout.members.iter().map(member)).join(" ");
        format!("[{members}] shards {} {:?}", layout.shard_sizes.default, layout.shard_sizes.tenants)
    };
    let layouts = Vec::from_iter(record.layouts().map(layout)).join(" -> ");
    format!("step {}{}: {layouts}", record.stamp.step.number, if record.is_open { "" } else { " (closed)" })
}
