//! The state of the model, and its events. An event returns `None` if it cannot happen.

use std::cell::RefCell;
use std::fmt::{self, Debug};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::rows::decisions::plan::{is_complete, next_change};
use crate::rows::decisions::survey::Survey;
use crate::rows::decisions::upkeep::Upkeep;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::Report;
use crate::rows::model::record::{Record, Step as RecordStep};
use crate::rows::model::selection::Selection;
use crate::rows::model::view::{Disks, Need, View};
use crate::rows::tests::fixtures::{active, disk, record, report};

const TENANT: &str = "shop";
const RING_KEY: u32 = 0;

/// A rule that a control leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Omission {
    /// A request ignores the pending layout.
    PendingMajority,
    /// A write counts a replica that is at a later step.
    StepOfResponse,
    /// An empty disk takes its predecessor's id.
    DiskIds,
    /// A pull copies nothing.
    Pull,
    /// A member relies on the logs before the others have pulled their essential keys.
    WaitForEssentials,
    /// A source need not have saved the pending layout, and the voters need not have either.
    SourcesSave,
    /// A row is removed as soon as the latest layout has other replicas.
    Confirm,
    /// A leave ends as soon as the latest layout omits the instance.
    WaitToLeave,
    /// A leave ignores an offer to join.
    Offers,
    /// The next disk is emptied as soon as a layout names the one before.
    WaitForReadiness,
}

/// A record, with the majorities that the row needs in each layout.
pub(super) struct Step {
    /// Equal records have the same number.
    number: usize,
    view: Arc<View>,
    pub(super) needs: Vec<Need>,
}

impl Step {
    /// There are few records, and indexing one is slow.
    fn of(record: Record) -> Arc<Self> {
        thread_local!(static KNOWN: RefCell<Vec<Arc<Step>>> = RefCell::default());
        KNOWN.with_borrow_mut(|known| {
            known.iter().find(|step| *step.view.record == record).cloned().unwrap_or_else(|| {
                let view = View::new(record).unwrap();
                let needs = view.shards(TENANT).both().map(|shard| shard.need_for_key(RING_KEY)).collect();
                known.push(Arc::new(Self { number: known.len(), view, needs }));
                known[known.len() - 1].clone()
            })
        })
    }
}

/// A set of nodes, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Nodes(pub(super) u8);

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) id: &'static str,
    pub(super) disk: DiskId,
    /// The step of the saved record.
    pub(super) step: Option<usize>,
    pub(super) upkeep: Upkeep,
    pub(super) has_row: bool,
    /// Whether its first disk was emptied.
    pub(super) is_new: bool,
    pub(super) has_left: bool,
}

/// An attempt to write the row.
#[derive(Clone, Debug)]
struct Write {
    step: usize,
    /// The disks that have counted. They may have been emptied since.
    stored: Disks,
}

#[derive(Clone)]
pub(super) struct Fleet {
    without: Option<Omission>,
    /// The decided records.
    pub(super) steps: Vec<Arc<Step>>,
    proposed: Option<Arc<Step>>,
    pub(super) nodes: Vec<Node>,
    write: Option<Write>,
    pub(super) is_acknowledged: bool,
    /// For each step, the disks that could have replied to a read without the row, at some time since it was
    /// acknowledged. This stands for all reads.
    empty_replies: Vec<Disks>,
    pub(super) has_removed: bool,
}

impl Debug for Fleet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?} {:?}", self.record(self.latest()), self.nodes, self.write)
    }
}

impl PartialEq for Fleet {
    fn eq(&self, other: &Self) -> bool {
        self.summary() == other.summary()
    }
}

impl Hash for Fleet {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write(&self.summary());
    }
}

impl Fleet {
    pub(super) fn new(members: &'static str, joining: &'static str, without: Option<Omission>) -> Self {
        let record = record(members);
        let node = |id| {
            let mut upkeep = Upkeep::new(None);
            upkeep.advance(disk(id), None, &record);
            upkeep.has_rows = record.names(disk(id));
            Node { id, disk: disk(id), step: Some(0), upkeep, has_row: false, is_new: false, has_left: false }
        };
        Self {
            without,
            nodes: members.split_whitespace().chain(joining.split_whitespace()).map(node).collect(),
            steps: vec![Step::of(record)],
            proposed: None,
            write: None,
            is_acknowledged: false,
            empty_replies: vec![Disks::new()],
            has_removed: false,
        }
    }

    /// Returns the facts that can influence the future. The counters in [`Upkeep`] are not among them.
    fn summary(&self) -> Vec<u8> {
        let optional = |number: Option<usize>| number.map_or(u8::MAX, |number| number as u8);
        let short = |disk: &DiskId| (disk.0 as u16).to_be_bytes();
        let mut bytes = vec![self.is_acknowledged.into(), self.has_removed.into(), self.latest() as u8];
        for (step, empty) in self.steps.iter().zip(&self.empty_replies) {
            bytes.extend([u8::try_from(step.number).unwrap(), empty.len() as u8]);
            bytes.extend(empty.iter().flat_map(short));
        }
        bytes.push(optional(self.proposed.as_ref().map(|step| step.number)));
        for node in &self.nodes {
            let Node { upkeep, .. } = node;
            let record = node.step.map(|step| self.record(step));
            let has_pulled = record.is_some_and(|record| upkeep.pulled == Some(record.stamp.step));
            let has_offered = record.is_some_and(|record| upkeep.has_offered(node.disk, record));
            let has_essentials = record.is_some_and(|record| upkeep.pulled_essentials == Some(record.stamp.step));
            let flags = [has_essentials, node.has_row, node.is_new, node.has_left, upkeep.has_rows, upkeep.is_leaving];
            bytes.extend([optional(node.step), has_pulled.into(), has_offered.into()]);
            bytes.extend(flags.map(u8::from));
        }
        if let Some(write) = &self.write {
            bytes.push(write.step as u8);
            bytes.extend(write.stored.iter().flat_map(short));
        }
        bytes
    }

    fn omits(&self, omission: Omission) -> bool {
        self.without == Some(omission)
    }

    pub(super) const fn latest(&self) -> usize {
        self.steps.len() - 1
    }

    pub(super) fn record(&self, step: usize) -> &Record {
        &self.steps[step].view.record
    }

    pub(super) fn node(&self, id: &str) -> &Node {
        self.nodes.iter().find(|node| node.id == id).unwrap()
    }

    pub(super) fn select(&self, is_chosen: impl Fn(&Node) -> bool) -> Nodes {
        Nodes(self.nodes.iter().enumerate().map(|(at, node)| u8::from(is_chosen(node)) << at).sum())
    }

    fn members(&self, nodes: Nodes) -> impl Iterator<Item = &Node> {
        self.nodes.iter().enumerate().filter(move |(at, _)| nodes.0 & (1 << at) != 0).map(|(_, node)| node)
    }

    pub(super) fn has_disk(&self, nodes: Nodes, disk: DiskId) -> bool {
        self.members(nodes).any(|node| node.disk == disk)
    }

    pub(super) fn has_quorum(&self, step: usize, nodes: Nodes) -> bool {
        self.record(step).has_quorum(|disk| self.has_disk(nodes, disk))
    }

    fn at_step(&self, step: usize) -> Nodes {
        self.select(|node| !node.has_left && node.step == Some(step))
    }

    /// Returns the nodes that respond to a pull or a vote.
    fn sources(&self, step: usize) -> Nodes {
        if self.omits(Omission::SourcesSave) { self.select(|node| !node.has_left) } else { self.at_step(step) }
    }

    fn is_met(&self, step: usize, counts: impl Fn(DiskId) -> bool) -> bool {
        let layouts = if self.omits(Omission::PendingMajority) { 1 } else { 2 };
        self.steps[step].needs.iter().take(layouts).all(|need| need.is_met(&counts))
    }

    /// Asks the nodes that have saved a step. They remember their offers.
    fn survey(&mut self, step: usize) -> Survey {
        let record = self.steps[step].view.record.clone();
        let responding = self.sources(step);
        let mut survey = Survey { record: Some(record.clone()), ..Survey::default() };
        for (_, node) in self.nodes.iter_mut().enumerate().filter(|(at, _)| responding.0 & (1 << at) != 0) {
            let report = Report {
                wish: node.upkeep.wish(node.id, node.disk, Some(&record), active(node.id)),
                has_pulled: node.upkeep.pulled == Some(record.stamp.step),
                has_essentials: node.upkeep.pulled_essentials == Some(record.stamp.step),
                has_rows: node.upkeep.has_rows,
                ..report(node.disk)
            };
            survey.reports.insert(node.id.to_owned(), report);
        }
        survey
    }

    pub(super) fn learn(&mut self, node: usize, step: usize) {
        let node = &mut self.nodes[node];
        let before = node.step.map(|step| &*self.steps[step].view.record);
        node.upkeep.advance(node.disk, before, &self.steps[step].view.record);
        node.step = Some(step);
    }

    pub(super) fn write(&mut self, step: usize) -> Option<()> {
        let is_later = self.write.as_ref().is_none_or(|write| write.step < step);
        is_later.then(|| self.write = Some(Write { step, stored: Disks::new() }))
    }

    /// A replica that is behind must first learn the caller's record. One that is ahead stores the row, but does not
    /// count.
    pub(super) fn store(&mut self, at: usize) -> Option<()> {
        let mut write = self.write.take()?;
        let Node { disk, step, .. } = self.nodes[at];
        let is_asked = self.steps[write.step].needs.iter().flat_map(Need::disks).any(|one| one == disk);
        if !is_asked || step < Some(write.step) || write.stored.contains(&disk) {
            return None;
        }
        self.nodes[at].has_row = true;
        if step == Some(write.step) || self.omits(Omission::StepOfResponse) {
            insert(&mut write.stored, disk);
        }
        self.is_acknowledged = self.is_met(write.step, |disk| write.stored.contains(&disk));
        self.write = (!self.is_acknowledged).then_some(write);
        Some(())
    }

    pub(super) fn note_empty_replies(&mut self) {
        for (step, empty) in self.empty_replies.iter_mut().enumerate().filter(|_| self.is_acknowledged) {
            let lacking = self.nodes.iter().filter(|node| !node.has_left && !node.has_row && node.step <= Some(step));
            let is_asked = |disk: &DiskId| self.steps[step].needs.iter().flat_map(Need::disks).any(|one| one == *disk);
            lacking.map(|node| node.disk).filter(is_asked).for_each(|disk| insert(empty, disk));
        }
    }

    pub(super) fn can_miss_row(&self) -> bool {
        self.empty_replies.iter().enumerate().any(|(step, empty)| self.is_met(step, |disk| empty.contains(&disk)))
    }

    pub(super) fn propose(&mut self) -> Option<()> {
        let step = self.latest();
        if self.proposed.is_some() {
            return None;
        }
        let change = next_change(&self.survey(step))?;
        self.proposed = Some(Step::of(change.apply(self.record(step))));
        Some(())
    }

    pub(super) fn decide(&mut self) -> Option<()> {
        let next = self.proposed.take()?;
        self.has_quorum(self.latest(), self.sources(self.latest())).then(|| {
            self.steps.push(next);
            self.empty_replies.push(Disks::new());
        })
    }

    /// Copies from a quorum of the installed layout, which includes the receiver if it is a member.
    fn compare(&mut self, at: usize, sources: Nodes, selection: impl Fn(DiskId) -> Selection) -> Option<()> {
        let step = self.nodes[at].step?;
        if !self.has_quorum(step, Nodes(sources.0 | (1 << at))) {
            return None;
        }
        let shards = self.steps[step].view.shards(TENANT);
        let is_sent = self.members(sources).any(|node| node.has_row && selection(node.disk).has_key(&shards, RING_KEY));
        drop(shards);
        self.nodes[at].has_row |= is_sent && !self.omits(Omission::Pull);
        Some(())
    }

    /// Copies for the pending layout, and returns its step.
    fn copy_for_pull(
        &mut self,
        at: usize,
        skipped: usize,
        selection: impl Fn(DiskId) -> Selection,
    ) -> Option<RecordStep> {
        let step = self.nodes[at].step?;
        let record = self.record(step);
        let pulled = record.stamp.step;
        if !record.pending.as_ref()?.names(self.nodes[at].disk) || self.nodes[at].upkeep.pulled == Some(pulled) {
            return None;
        }
        self.compare(at, Nodes(self.sources(step).0 & !(1 << skipped)), selection).map(|()| pulled)
    }

    pub(super) fn pull(&mut self, at: usize, skipped: usize) -> Option<()> {
        let receiver = self.nodes[at].disk;
        let pulled = self.copy_for_pull(at, skipped, |source| Selection::Changing { receiver, source })?;
        self.nodes[at].upkeep.pulled = Some(pulled);
        self.nodes[at].upkeep.pulled_essentials = Some(pulled);
        Some(())
    }

    pub(super) fn pull_essentials(&mut self, at: usize, skipped: usize) -> Option<()> {
        let receiver = self.nodes[at].disk;
        let pulled = self.copy_for_pull(at, skipped, |source| Selection::Essential { receiver, source })?;
        self.nodes[at].upkeep.pulled_essentials = Some(pulled);
        Some(())
    }

    pub(super) fn pull_from_logs(&mut self, at: usize) -> Option<()> {
        let step = self.nodes[at].step?;
        let pulled = self.nodes[at].upkeep.pulled_essentials.filter(|one| *one == self.record(step).stamp.step)?;
        let may_finish = self.clone().survey(step).have_others_essentials(self.nodes[at].disk);
        (may_finish || self.omits(Omission::WaitForEssentials)).then(|| self.nodes[at].upkeep.pulled = Some(pulled))
    }

    /// Completes a member that the installation has overtaken.
    pub(super) fn repair(&mut self, at: usize) -> Option<()> {
        let step = self.nodes[at].step?;
        let receiver = self.nodes[at].disk;
        if self.nodes[at].upkeep.has_rows || !self.record(step).installed.names(receiver) {
            return None;
        }
        self.compare(at, self.at_step(step), |source| Selection::Shared { receiver, source })?;
        self.nodes[at].upkeep.has_rows = true;
        Some(())
    }

    pub(super) fn remove(&mut self, at: usize) -> Option<()> {
        let Node { disk, step, has_row, .. } = self.nodes[at];
        let step = step.filter(|_| has_row)?;
        let replicas = self.steps[step].needs.last()?.clone();
        if replicas.disks().any(|replica| replica == disk) {
            return None;
        }
        if !self.omits(Omission::Confirm) {
            let survey = self.survey(step);
            if !is_complete(&survey, self.record(step)) {
                return None;
            }
            self.nodes.iter_mut().for_each(|node| node.has_row |= replicas.disks().any(|disk| disk == node.disk));
        }
        self.nodes[at].has_row = false;
        self.has_removed = true;
        Some(())
    }

    pub(super) fn end_leave(&mut self, at: usize) -> Option<()> {
        let step = self.nodes[at].step?;
        let survey = self.survey(step);
        let Node { disk, upkeep, .. } = &self.nodes[at];
        let is_free = match self.without {
            Some(Omission::WaitToLeave) => !self.record(step).latest().names(*disk),
            Some(Omission::Offers) => survey.is_free(*disk, false),
            _ => survey.is_free(*disk, upkeep.has_offered(*disk, self.record(step))),
        };
        is_free.then(|| {
            self.nodes[at].has_left = true;
            self.nodes[at].has_row = false;
        })
    }

    /// Returns whether an instance is ready after another survey.
    pub(super) fn is_ready(&self, id: &str) -> bool {
        let Node { disk, step: Some(step), mut upkeep, .. } = self.node(id).clone() else { return false };
        if self.omits(Omission::WaitForReadiness) {
            return self.record(step).names(disk);
        }
        upkeep.observe(disk, &self.clone().survey(step));
        upkeep.why_not_ready(disk, self.record(step)).is_none()
    }

    pub(super) fn empty_next_disk(&mut self, order: &str) -> Option<()> {
        let id = order.split_whitespace().find(|id| !self.node(id).is_new)?;
        if order.split_whitespace().take_while(|earlier| *earlier != id).last().is_some_and(|last| !self.is_ready(last))
        {
            return None;
        }
        let keeps_id = self.omits(Omission::DiskIds);
        let node = self.nodes.iter_mut().find(|node| node.id == id)?;
        let disk = if keeps_id { node.disk } else { DiskId(node.disk.0 + 0x100) };
        *node = Node { disk, step: None, upkeep: Upkeep::new(None), has_row: false, is_new: true, ..*node };
        Some(())
    }
}

fn insert(disks: &mut Disks, disk: DiskId) {
    if let Err(at) = disks.binary_search(&disk) {
        disks.insert(at, disk);
    }
}
