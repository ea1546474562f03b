//! Takes the disk's copy of one scope from its verdict, through loading, to being written.

use bytes::Bytes;

use super::LocalCopy;
use crate::clock::Now;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::lineage::{Lineage, Load};
use crate::kv::gossip::durability::peer_copy::{PeerCopies, by_name};
use crate::kv::gossip::durability::record::{DurableMember, Limits, Record};
use crate::kv::gossip::durability::report::Standing;
use crate::kv::gossip::durability::saved::{Loading, Phase, RejectedRow, Saved};
use crate::kv::gossip::durability::verdict::{Evidence, GossipKeys, Reason, Verdict, Wait, Witness};
use crate::kv::gossip::durability::{Disk, DiskStatus, Primary, Replaced, Selection};
use crate::kv::gossip::state::doubts::Cause;
use crate::kv::gossip::state::peers::Peer;
use crate::wire::{NodeName, node_checksum};

/// Maximum number of members in a record.
const MAX_MEMBERS: usize = 64;

/// A disk that joins a running cluster after fewer seconds than this has missed only recent removals.
const BRIEF_STOP_SECS: i64 = 60;

/// What the node knows about its peers when it evaluates its disk.
#[derive(Clone, Copy)]
pub(crate) struct DiskView<'a> {
    pub(crate) now: Now,
    pub(crate) store: &'a GossipStore,
    pub(crate) copies: &'a PeerCopies,
    /// Returns `true` if so many requests to a peer have failed that the verdict does not wait for it.
    pub(crate) is_given_up: &'a dyn Fn(&NodeName) -> bool,
    /// Whether keys are being pulled from a peer. The verdict waits for them.
    pub(crate) is_pulling: bool,
    pub(crate) cluster: &'a Cluster,
}

/// What the node knows about its cluster from all scopes.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) has_values: bool,
    /// The fingerprints of the gossip keys that it has used.
    pub(crate) gossip_keys: Vec<u64>,
}

/// A change of phase that affects catching up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskChange {
    /// The node has begun to load the disk's keys.
    Loading,
    /// The copy in memory now contains the disk's. Earlier comparisons with peers are out of date.
    Merged,
}

impl LocalCopy {
    /// Moves on to the next phase, if there is enough evidence.
    pub(crate) fn judge_disk(&mut self, view: DiskView<'_>, disk: &mut Disk) -> Option<DiskChange> {
        if let (Phase::Unopened, Some(records)) = (&self.saved.phase, &disk.records) {
            match Record::find(records.values(), &self.scope) {
                Some(record) => {
                    self.saved.record = record.clone();
                    self.saved.phase = Phase::Waiting(Wait::Primary);
                }
                None => self.begin_new(view.now, view.store, disk),
            }
        }

        let mut change = None;
        match (&self.saved.phase, disk.primary) {
            (Phase::Rejected(row), _) if self.saved.is_forced => {
                disk.end_rejections(view.now, view.store, &self.scope);
                disk.raise(view.now, view.store, Cause::RowSkipped, &self.scope, &row.key);
                self.resume_writing(view.now, view.store, disk);
                change = Some(DiskChange::Merged);
            }
            (Phase::Waiting(_), Some(Primary::Central)) => self.replace(view, disk, Reason::CentralPrimary),
            (Phase::Waiting(_), Some(Primary::Gossip)) if !view.is_pulling => change = self.apply_verdict(view, disk),
            _ => {}
        }
        self.saved.is_unreadable |= disk.is_slow(view.now);
        self.saved.is_unchecked &= view.store.peers.is_empty();
        change
    }

    /// Ends a wait for other disks on an operator's order. Returns `true` if this node's disk will be loaded first.
    pub(crate) fn force_disk(&mut self) -> bool {
        self.saved_until = 0;
        self.saved.force()
    }

    fn apply_verdict(&mut self, view: DiskView<'_>, disk: &mut Disk) -> Option<DiskChange> {
        let recorded = &self.saved.record.lineage.gossip_keys;
        let is_known = |key: &u64| view.cluster.gossip_keys.contains(key);
        self.saved.has_other_keys = !recorded.is_empty() && !recorded.iter().any(is_known);
        if !self.saved.record.has_keys {
            // The record still says which removals were forgotten.
            if self.saved.has_other_keys || self.saved.record.owner.is_foreign_to(&disk.owner) {
                self.begin_new(view.now, view.store, disk);
                return None;
            }
            self.meet_saved();
            self.resume_writing(view.now, view.store, disk);
            return Some(DiskChange::Merged);
        }

        let mut lineage = self.lineage.clone();
        if !view.store.peers.is_empty() {
            lineage.kept_since = lineage.kept_since.max(view.store.retention().kept_since(view.now));
        }
        let evidence = self.evidence(view, disk, &lineage);
        let has_source = evidence.has_source();
        match evidence.judge(&self.saved.record) {
            Verdict::Wait(wait) => self.saved.phase = Phase::Waiting(wait),
            Verdict::Replace(reason) => self.replace(view, disk, reason),
            Verdict::Merge => {
                self.begin_loading(view, disk, has_source, &lineage);
                return Some(DiskChange::Loading);
            }
        }
        None
    }

    fn evidence<'a>(&'a self, view: DiskView<'a>, disk: &'a Disk, lineage: &'a Lineage) -> Evidence<'a> {
        let peers = view.copies.iter().map(|(name, copy)| Witness {
            name,
            report: &copy.report,
            // A peer without keys may have started empty. Its emptiness outranks this disk only if the fleet's lineage
            // has a mark of the disk, which shows that the fleet once had its values.
            is_source: copy.is_source() && (copy.summary.keys > 0 || lineage.marks.contains_key(&self.saved.record.id)),
            has_keys: copy.summary.keys > 0,
            is_pulled: copy.merged || (view.is_given_up)(name),
        });
        let is_silent = |peer: &Peer| !view.copies.contains_key(&peer.name) && !(view.is_given_up)(&peer.name);
        let config = &view.store.config;
        let members = view.store.peers.iter().filter_map(|peer| peer.durable).chain([disk.node]);
        let of_peers = view.copies.values().filter_map(|copy| copy.report.unloaded.as_ref()?.writer);
        let writers = of_peers.chain([node_checksum(&self.saved.record.owner.node)]);
        let gossip_keys = match self.saved.has_other_keys {
            false => GossipKeys::Known,
            true if view.cluster.has_values => GossipKeys::Foreign,
            true => GossipKeys::Unknown,
        };
        Evidence {
            window_start: if config.removal_window.is_zero() { 0 } else { config.window_start(view.now) },
            owner: &disk.owner,
            lineage,
            peers: peers.collect(),
            present: members.chain(writers).collect(),
            is_fleet_whole: self.is_fleet_whole(&view.store.peers, view.copies),
            gossip_keys,
            // Once the disk is loaded, its keys go to whichever cluster the seeds belong to.
            has_silent: view.store.peers.iter().any(is_silent) || (self.saved.has_other_keys && disk.awaits_seeds),
            is_forced: self.saved.is_forced,
        }
    }

    /// Returns `true` if the peers have run through a stop so short that they still have every removal since. The disk
    /// is then no older than the memory of a node that was cut off, even during a flip.
    fn was_briefly_away(&self, view: DiskView<'_>) -> bool {
        let record = &self.saved.record;
        let is_recent = Some(record.contact) >= view.store.config.recent_since(view.now);
        is_recent && view.copies.values().any(|copy| copy.is_source() && copy.report.run == Some(record.run))
    }

    fn begin_loading(&mut self, view: DiskView<'_>, disk: &Disk, has_source: bool, cluster: &Lineage) {
        let now = view.now;
        // A clock that is behind the disk does not show how long the stop was.
        let is_brief = (now.unix_secs() - BRIEF_STOP_SECS..=now.unix_secs()).contains(&self.saved.record.contact);
        let is_excused = is_brief && has_source && self.was_briefly_away(view);
        let record = &mut self.saved.record;
        let is_outdated = record.contact < cluster.kept_since && !is_excused;
        let load = Load { at: now.unix_secs(), node: disk.owner.node.clone(), contact: record.contact };
        if is_outdated {
            self.outdated.push(load.clone());
        }
        if is_outdated || !has_source || !is_brief {
            record.lineage.add_loads([load]);
        }
        self.meet_saved();

        self.saved.is_unchecked = !self.saved.record.members.is_empty();
        self.saved.is_forced = false;
        self.saved.has_loaded = true;
        self.saved.phase = Phase::Loading(Loading::default());
    }

    /// Merges pairs that were read from the disk. An empty list ends the load.
    pub(crate) fn load(
        &mut self,
        now: Now,
        store: &mut GossipStore,
        disk: &mut Disk,
        pairs: Vec<(String, Bytes)>,
    ) -> Option<DiskChange> {
        let Phase::Loading(loading) = &mut self.saved.phase else { return None };
        if pairs.is_empty() {
            disk.end_rejections(now, store, &self.scope);
            if let Some(row) = loading.rejected.take() {
                disk.raise(now, store, Cause::RowRejected, &self.scope, &row.key);
                self.saved.phase = Phase::Rejected(row);
                return None;
            }
            self.saved.loaded = Some(self.saved.record.clone());
            self.resume_writing(now, store, disk);
            return Some(DiskChange::Merged);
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
        None
    }

    /// Continues the disk's record, and starts to save changes. The disk's history counts only if no row was rejected.
    fn resume_writing(&mut self, now: Now, store: &GossipStore, disk: &mut Disk) {
        let record = &mut self.saved.record;
        if !matches!(self.saved.phase, Phase::Rejected(_)) {
            self.lineage.absorb(&record.lineage);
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
    }

    fn replace(&mut self, view: DiskView<'_>, disk: &mut Disk, reason: Reason) {
        let record = std::mem::take(&mut self.saved.record);
        let is_kept = record.has_keys && (record.was_primary || reason.raises_doubt());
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

    /// Adds the findings about this copy's part of the disk.
    pub(crate) fn describe_disk(&self, status: &mut DiskStatus) {
        if self.saved.is_unchecked && self.roster().is_none_or(|roster| !roster.has_met) {
            status.unchecked.get_or_insert_with(|| "it has met none of its earlier peers".to_owned());
        }
        status.holds_expiry |= self.saved.is_pending() && !self.saved.is_unreadable;
    }

    /// Returns the record to write with the keys as they are now.
    pub(crate) fn record(&mut self, now: Now, store: &GossipStore, disk: &Disk) -> Record {
        // The first keys of a scope can reach the disk before the next step.
        self.note_founders(now, store, &store.peers, &disk.owner.node.as_str().into(), Some(disk));
        self.lineage.add_gossip_keys(&disk.gossip_keys);
        let roster = self.roster_to_save().cloned();
        self.saved.record.lineage = Lineage { roster, ..self.current_lineage(now, store) };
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
