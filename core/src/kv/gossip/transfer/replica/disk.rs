//! Takes the disk's copy of one scope from its verdict, through loading, to being written.

use std::time::Duration;

use bytes::Bytes;

use super::{MAX_ATTEMPTS, Needs, Replica, View, by_name};
use crate::clock::Now;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::lineage::{Lineage, Load};
use crate::kv::gossip::durability::record::{DurableMember, Limits, Record};
use crate::kv::gossip::durability::saved::{Loading, Phase, RejectedRow, Saved};
use crate::kv::gossip::durability::verdict::{Evidence, Reason, Verdict, Wait, Witness};
use crate::kv::gossip::durability::{Disk, Primary, Replaced, Selection};
use crate::kv::gossip::state::doubts::Cause;
use crate::kv::gossip::state::peers::Peer;
use crate::kv::gossip::transfer::message::Standing;
use crate::kv::gossip::transfer::pass::{Direction, Pass, Position};
use crate::wire::node_checksum;

/// Age at which a summary is requested again while a node waits for a disk.
pub(crate) const DISK_SUMMARY_LIFETIME: Duration = Duration::from_millis(150);

/// Maximum number of members in a record.
const MAX_MEMBERS: usize = 64;

/// A disk that joins a running cluster after fewer seconds than this has missed only recent removals.
const BRIEF_STOP_SECS: i64 = 60;

impl Replica {
    /// Returns the transfers that the verdict needs, or `None` if the replica does not wait for its disk.
    pub(crate) fn await_disk(&mut self, view: View<'_>) -> Option<Needs> {
        match &self.saved.phase {
            Phase::Waiting(Wait::Pull(peer)) => {
                // Only a whole pass with this peer proves that its keys have arrived.
                self.resume = Position::default();
                let summary = self.copies.get(peer)?.summary;
                let pass = Pass::new(view.now.mono, view.store, peer.clone(), summary, Direction::Pull);
                Some(Needs { pass: Some(pass), ..Needs::default() })
            }
            Phase::Waiting(_) => {
                Some(Needs { summaries: self.outdated(view, DISK_SUMMARY_LIFETIME), ..Needs::default() })
            }
            _ => (self.standing == Standing::CatchingUp && self.saved.unloaded().is_some()).then(Needs::default),
        }
    }

    /// Moves on to the next phase, if there is enough evidence.
    pub(crate) fn judge_disk(&mut self, view: View<'_>, disk: &mut Disk) {
        if let (Phase::Unopened, Some(records)) = (&self.saved.phase, &disk.records) {
            match Record::find(records.values(), &self.scope) {
                Some(record) => {
                    self.saved.record = record.clone();
                    self.saved.phase = Phase::Waiting(Wait::Primary);
                }
                None => self.begin_new(view.now, view.store, disk),
            }
        }

        match (&self.saved.phase, disk.primary) {
            (Phase::Rejected(row), _) if self.saved.is_forced => {
                disk.end_rejections(view.now, view.store, &self.scope);
                disk.raise(view.now, view.store, Cause::RowSkipped, &self.scope, &row.key);
                self.resume_writing(view.now, view.store, disk);
            }
            (Phase::Waiting(_), Some(Primary::Central)) => self.replace(view, disk, Reason::CentralPrimary),
            (Phase::Waiting(_), Some(Primary::Gossip)) if self.pass.is_none() => self.apply_verdict(view, disk),
            _ => {}
        }
        self.saved.is_unreadable |= disk.is_slow(view.now);
        self.saved.is_unchecked &= view.store.peers.is_empty();
    }

    fn apply_verdict(&mut self, view: View<'_>, disk: &mut Disk) {
        if !self.saved.record.has_keys {
            // The record still says which removals were forgotten.
            if self.saved.record.owner.is_foreign_to(&disk.owner) {
                return self.begin_new(view.now, view.store, disk);
            }
            self.exchange.meet_saved(&self.saved.record.lineage);
            return self.resume_writing(view.now, view.store, disk);
        }

        let mut lineage = self.exchange.lineage.clone();
        if !view.store.peers.is_empty() {
            lineage.kept_since = lineage.kept_since.max(view.store.retention().kept_since(view.now));
        }
        let evidence = self.evidence(view, disk, &lineage);
        let has_source = evidence.has_source();
        match evidence.judge(&self.saved.record) {
            Verdict::Wait(wait) => self.saved.phase = Phase::Waiting(wait),
            Verdict::Replace(reason) => self.replace(view, disk, reason),
            Verdict::Merge => self.begin_loading(view, disk, has_source, &lineage),
        }
    }

    fn evidence<'a>(&'a self, view: View<'_>, disk: &'a Disk, lineage: &'a Lineage) -> Evidence<'a> {
        let peers = self.copies.iter().map(|(name, copy)| Witness {
            name,
            report: &copy.report,
            // Nodes that started empty are sources only for each other.
            is_source: copy.is_source() && (copy.summary.keys > 0 || lineage.marks.contains_key(&self.saved.record.id)),
            has_keys: copy.summary.keys > 0,
            is_pulled: copy.merged || view.failed_attempts(name) >= MAX_ATTEMPTS,
        });
        let is_silent = |peer| !self.copies.contains_key(peer) && view.failed_attempts(peer) < MAX_ATTEMPTS;
        let config = &view.store.config;
        let members = view.store.peers.iter().filter_map(|peer| peer.durable).chain([disk.node]);
        let of_peers = self.copies.values().filter_map(|copy| copy.report.unloaded.as_ref()?.writer);
        let writers = of_peers.chain([node_checksum(&self.saved.record.owner.node)]);
        Evidence {
            window_start: if config.removal_window.is_zero() { 0 } else { config.window_start(view.now) },
            owner: &disk.owner,
            lineage,
            peers: peers.collect(),
            present: members.chain(writers).collect(),
            is_passed_on: self.is_passed_on(view),
            has_silent: view.peers().any(is_silent),
            is_forced: self.saved.is_forced,
        }
    }

    /// Returns `true` if the peers have run through a stop so short that they still have every removal since. The disk
    /// is then no older than the memory of a node that was cut off, even during a flip.
    fn was_briefly_away(&self, view: View<'_>) -> bool {
        let record = &self.saved.record;
        let is_recent = Some(record.contact) >= view.store.config.recent_since(view.now);
        is_recent && self.copies.values().any(|copy| copy.is_source() && copy.report.run == Some(record.run))
    }

    fn begin_loading(&mut self, view: View<'_>, disk: &Disk, has_source: bool, cluster: &Lineage) {
        let now = view.now;
        // A clock that is behind the disk does not show how long the stop was.
        let is_brief = (now.unix_secs() - BRIEF_STOP_SECS..=now.unix_secs()).contains(&self.saved.record.contact);
        let is_excused = is_brief && has_source && self.was_briefly_away(view);
        let record = &mut self.saved.record;
        let is_outdated = record.contact < cluster.kept_since && !is_excused;
        let load = Load { at: now.unix_secs(), node: disk.owner.node.clone(), contact: record.contact };
        if is_outdated {
            self.exchange.outdated.push(load.clone());
        }
        if is_outdated || !has_source || !is_brief {
            record.lineage.add_loads([load]);
        }
        self.exchange.meet_saved(&record.lineage);

        self.saved.is_unchecked = !record.members.is_empty();
        self.saved.is_forced = false;
        self.saved.has_loaded = true;
        self.saved.phase = Phase::Loading(Loading::default());
        self.progress_at = now.mono;
    }

    /// Merges pairs that were read from the disk.
    pub(crate) fn load(&mut self, now: Now, store: &mut GossipStore, disk: &mut Disk, pairs: Vec<(String, Bytes)>) {
        let Phase::Loading(loading) = &mut self.saved.phase else { return };
        self.progress_at = now.mono;
        if pairs.is_empty() {
            disk.end_rejections(now, store, &self.scope);
            if let Some(row) = loading.rejected.take() {
                disk.raise(now, store, Cause::RowRejected, &self.scope, &row.key);
                self.saved.phase = Phase::Rejected(row);
            } else {
                self.saved.loaded = Some(self.saved.record.clone());
                self.resume_writing(now, store, disk);
            }
            return;
        }

        loading.keys += pairs.len();
        let limits = self.saved.record.limits.unwrap_or_default();
        for (key, pair) in pairs {
            if let Err(fault) = store.load(now, &key, pair, limits) {
                loading.rejected.get_or_insert_with(|| RejectedRow { key: key.clone(), fault });
            }
            loading.after = key;
        }
        // With current digests, equal copies need no transfer.
        store.repair().update_digests();
    }

    /// Continues the disk's record, and starts to save changes. The disk's history counts only if no row was rejected.
    fn resume_writing(&mut self, now: Now, store: &GossipStore, disk: &mut Disk) {
        let record = &mut self.saved.record;
        if !matches!(self.saved.phase, Phase::Rejected(_)) {
            self.exchange.lineage.absorb(&record.lineage);
            record.limits = None;
        }
        let mark = record.lineage.marks.get(&record.id).copied().unwrap_or(0);
        store.contents.journal(|journal| journal.mark = journal.mark.max(mark));
        disk.hold_expiry_for(now, &store.config, record);

        // A volume may have been cloned, and the original may still be in use.
        if record.owner.node != disk.owner.node || record.scope != self.scope {
            record.first_id = Some(record.disk_id());
            record.id = disk.new_id();
            record.scope = self.scope.clone();
        }
        self.saved.phase = Phase::Writing;
        self.copies.clear();
    }

    fn replace(&mut self, view: View<'_>, disk: &mut Disk, reason: Reason) {
        let record = std::mem::take(&mut self.saved.record);
        let is_kept = record.has_keys && (record.was_primary || reason == Reason::Foreign);
        let file = is_kept.then(|| format!("values-{}-{:08x}.redb", record.time, disk.new_id() as u32));
        if let Some(file) = &file {
            disk.report_set_aside(view.now, view.store, &record, file, reason);
        }

        let keys = Selection { scope: self.scope.clone(), codecs: view.store.codecs.clone() };
        self.begin_new(view.now, view.store, disk);
        self.saved.replaced = Some(Replaced { keys, record, file });
    }

    /// Starts a copy that does not build on the disk's content.
    pub(crate) fn begin_new(&mut self, now: Now, store: &GossipStore, disk: &mut Disk) {
        let time = now.unix_secs();
        let record = Record { scope: self.scope.clone(), id: disk.new_id(), time, contact: time, ..Record::default() };
        self.saved = Saved { phase: Phase::Writing, record, ..Saved::default() };
        store.contents.rewrite(&self.scope);
    }

    /// Returns `true` if the record has an earlier roster or earlier members.
    pub(crate) fn has_unsaved_members(&self, store: &GossipStore) -> bool {
        let record = &self.saved.record;
        let has_new_roster = self.roster_to_save() != record.lineage.roster.as_ref();
        let has_new_members = self.is_served() && record.has_keys && members_to_await(record, store) != record.members;
        self.saved.id().is_some() && (has_new_roster || has_new_members)
    }

    /// Returns the record to write with the keys as they are now.
    pub(crate) fn record(&mut self, now: Now, store: &GossipStore, disk: &Disk) -> Record {
        // The first keys of a scope can reach the disk before the next step.
        self.note_founders(now, store, &store.peers, &disk.owner.node.as_str().into(), Some(disk));
        let roster = self.roster_to_save().cloned();
        self.saved.record.lineage = Lineage { roster, ..self.lineage(now, store) };
        let record = &mut self.saved.record;
        record.is_passed_on = self.saved.passed_on_at == Some(store.contents.mark());
        record.owner = disk.owner.clone();
        // The earlier limits stay while the disk has rows that were not loaded.
        record.limits.get_or_insert(Limits::of(&store.config));
        record.hold_secs = disk.remaining_hold(now).as_secs();
        record.has_keys |= store.contents.has_keys(&self.scope);
        record.has_keys |= store.contents.lock().keyless.in_scope(&self.scope, "").next().is_some();
        record.was_primary |= disk.primary == Some(Primary::Gossip);
        record.doubts = store.contents.lock().doubts.record.part_for(&self.scope.name);

        // Otherwise, stale keys would look current.
        if self.standing != Standing::CatchingUp {
            record.members = members_to_await(record, store);
            record.time = now.unix_secs();
            record.run = self.run;
        }
        if self.standing == Standing::Source && !store.peers.is_empty() {
            record.contact = now.unix_secs();
        }
        record.clone()
    }
}

/// Returns the peers that a much later start from `record` must wait for. One that is leaving has dropped out of the
/// roster, and is not among them.
fn members_to_await(record: &Record, store: &GossipStore) -> Vec<DurableMember> {
    let counts = |peer: &&Peer| record.lineage.roster.as_ref().is_none_or(|roster| roster.lists(&by_name(peer)));
    let member = |peer: &Peer| Some(DurableMember { name: peer.name.to_string(), node: peer.durable? });
    store.peers.iter().filter(counts).filter_map(member).take(MAX_MEMBERS).collect()
}
