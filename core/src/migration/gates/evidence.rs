//! The gates that need evidence about the rest of the fleet: `members`, `versions`, `heartbeats`, `mirroring` and
//! `prefix`.
//!
//! Equal stores do not prove that a flip is safe, because the node's own backfill makes them equal. These gates
//! therefore need evidence about each live instance. Its heartbeats must advance in the secondary without this node
//! copying them.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use super::facts::Facts;
use super::{GATES, HEARTBEATS, PREFIX, Rule, Source};
use crate::clock::Now;
use crate::hash::digest;
use crate::kv::StoreKind;
use crate::migration::machines::heartbeats::{Evidence, Heartbeats};
use crate::migration::machines::sweep::findings::Circumstances;
use crate::migration::model::objection::Objection;
use crate::migration::model::peers::{Match, Peer, PeerKind, match_instances};
use crate::migration::model::record::Record;
use crate::migration::model::status::{Gate, summarize_names};
use crate::migration::shared::Shared;
use crate::plural::count;
use crate::ring::Desc;
use crate::swim::Mirroring;

/// The cached result of `evaluate_evidence`. An evaluation visits every instance, which is too slow to repeat for each
/// heartbeat.
#[derive(Debug, Default)]
pub(crate) struct EvidenceCache(RefCell<Option<Evaluation>>);

#[derive(Debug)]
struct Evaluation {
    /// The Unix second for which the gates are valid.
    second: i64,
    /// The combined digest of the rings for which the gates are valid.
    digest: u128,
    /// The migration record for which the gates are valid.
    record: Arc<Record>,
    gates: Vec<Gate>,
}

impl EvidenceCache {
    /// Discards the result, because an input other than the rings and the time has changed.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// Returns whether every node that may write a value would have recorded its flip. Other programs do not, and
/// neither does a node that has only the secondary store.
pub(crate) fn all_report(shared: &Shared, heartbeats: &Heartbeats, members: Option<&[Peer]>, now: Now) -> bool {
    let has_report = |(id, _): &(&str, &str)| shared.durable.record.has_report(id);
    members.unwrap_or_default().iter().all(|peer| peer.kind == PeerKind::Reports(Mirroring::On))
        && heartbeats.live(shared, now).iter().flat_map(|(_, instances)| instances).all(has_report)
        && heartbeats.foreign(shared, shared.grace(), now).is_empty()
}

/// A live instance and the member that runs it.
pub(crate) struct Live<'a> {
    key: &'a str,
    id: &'a str,
    member: Match<'a>,
}

impl Live<'_> {
    const fn kind(&self) -> Option<PeerKind> {
        match self.member {
            Match::Member(peer) => Some(peer.kind),
            Match::Ambiguous | Match::Missing => None,
        }
    }
}

impl Facts<'_> {
    /// Returns a gate whose source is `Instances`, if it applies.
    pub(super) fn evidence_gate(&self, name: &str, now: Now) -> Option<Gate> {
        let rings = self.shared.durable.known.values().filter_map(|value| value.downcast_ref::<Desc>());
        let second = now.unix_secs();
        let digest = rings.map(Desc::digest).fold(0, u128::wrapping_add);
        let record = &self.shared.durable.record.known;
        let mut cached = self.evidence.0.borrow_mut();
        cached.take_if(|last| last.second != second || last.digest != digest || !Arc::ptr_eq(&last.record, record));
        let evaluate = || Evaluation { second, digest, record: record.clone(), gates: self.evaluate_evidence(now) };
        let evaluation = cached.get_or_insert_with(evaluate);
        evaluation.gates.iter().find(|gate| gate.name == name).cloned()
    }

    /// Returns the current circumstances.
    pub(crate) fn circumstances(&self, now: Now) -> Circumstances {
        let shared = self.shared;
        let members = self.members;
        let live = self.heartbeats.live(shared, now);
        let names: Vec<_> = members.unwrap_or_default().iter().map(|peer| &peer.name).collect();
        Circumstances {
            record: shared.durable.record.known.clone(),
            live: digest(&(&live, &names)),
            all_mirror: self.evidence_gate(HEARTBEATS, now).is_none_or(|gate| gate.open),
            nodes: live.iter().map(|(_, instances)| instances.len()).fold(names.len().max(1), usize::max),
            all_report: all_report(shared, self.heartbeats, members, now),
        }
    }

    /// Returns the Unix second after which every live instance has been heard from in the primary. A server has all
    /// writes at once, but this node's copy of gossip lacks those from behind a partition.
    pub(crate) fn heard_since(&self, now: Now) -> i64 {
        if self.shared.primary_name() != StoreKind::Memberlist {
            return i64::MAX;
        }
        let heartbeat = |key: &str, id: &str| {
            Some(self.shared.durable.known.get(key)?.downcast_ref::<Desc>()?.instances.get(id)?.timestamp)
        };
        let live = self.heartbeats.live(self.shared, now);
        live.iter()
            .flat_map(|(key, instances)| instances.iter().filter_map(|(id, _)| heartbeat(key, id)))
            .fold(now.unix_secs(), i64::min)
    }

    fn evaluate_evidence(&self, now: Now) -> Vec<Gate> {
        let peers = self.members.unwrap_or_default();
        let mut live = Vec::new();
        for (key, instances) in self.heartbeats.live(self.shared, now) {
            let matched = instances.iter().zip(match_instances(&instances, peers));
            live.extend(matched.map(|((id, _), member)| Live { key, id, member }));
        }
        let gate = |rule: &Rule| match rule.source {
            Source::Instances(applies, check) if applies(self) => Some(Gate::new(rule.name, check(self, &live, now))),
            _ => None,
        };
        GATES.iter().filter_map(gate).collect()
    }
}

fn select(live: &[Live<'_>], wanted: impl Fn(&Live<'_>) -> bool) -> Option<(usize, String)> {
    summarize_names(live.iter().filter(|one| wanted(one)).map(|one| one.id))
}

pub(super) fn members_gate(facts: &Facts<'_>, live: &[Live<'_>], _: Now) -> Result<String, Objection> {
    let members = facts.members.ok_or(Objection::MembersUnknown)?.len();
    if let Some((instances, such_as)) = select(live, |one| one.member == Match::Missing) {
        return Err(Objection::NotMembers { instances, such_as });
    }
    if let Some((instances, such_as)) = select(live, |one| one.member == Match::Ambiguous) {
        return Err(Objection::MembersAmbiguous { instances, such_as });
    }
    Ok(format!("every live instance is a gossip member ({})", count(members, "member")))
}

/// A node knows only its own version. The coordinator and the preflight check close this gate when they compare nodes.
pub(super) fn versions_gate(_: &Facts<'_>, _: &[Live<'_>], _: Now) -> Result<String, Objection> {
    Ok("`annulus migrate` compares the versions of the nodes".to_owned())
}

pub(super) fn heartbeats_gate(facts: &Facts<'_>, live: &[Live<'_>], now: Now) -> Result<String, Objection> {
    let shared = facts.shared;
    let store = facts.shared.other_name();
    let evidence = |one: &Live<'_>| facts.heartbeats.evidence(shared, one.key, one.id, now);
    if let Some((instances, such_as)) = select(live, |one| evidence(one) == Evidence::Stalled) {
        return Err(Objection::HeartbeatsStalled { store, instances, such_as });
    }
    // With gossip, the gate `mirroring` checks this in the members' metadata, which is more recent than the record.
    let is_unmirrored = |one: &Live<'_>| !facts.uses_gossip() && shared.durable.record.is_unmirrored(one.id);
    if let Some((instances, such_as)) = select(live, is_unmirrored) {
        return Err(Objection::NotMirroring { store, instances, such_as });
    }
    if let Some((instances, such_as)) = summarize_names(facts.heartbeats.removed_in_secondary()) {
        return Err(Objection::RemovedInSecondary { store, instances, such_as });
    }
    let awaited = live.iter().filter(|one| {
        let needed = if one.kind() == Some(PeerKind::Reports(Mirroring::On)) { 1 } else { 2 };
        matches!(evidence(one), Evidence::Advances(advances) if advances < needed)
    });
    if let Some((instances, such_as)) = summarize_names(awaited.map(|one| one.id)) {
        return Err(Objection::HeartbeatsAwaited { store, instances, such_as });
    }
    let extras = facts.heartbeats.foreign(shared, Duration::ZERO, now);
    match summarize_names(extras.values().flatten().map(|id| &**id)) {
        Some((instances, such_as)) => Err(Objection::ForeignHeartbeats { store, instances, such_as }),
        // An observer has no instance of its own, so with a wrong key every check would pass on an empty ring.
        None if shared.config.observer && live.is_empty() => {
            Err(Objection::NoLiveInstances { store: shared.primary_name() })
        }
        None if facts.retains_lost => Err(Objection::PrimaryLostEntries { store: shared.primary_name() }),
        None => Ok(format!("every live instance writes heartbeats to {store}", store = shared.other_name())),
    }
}

pub(super) fn mirroring_gate(facts: &Facts<'_>, live: &[Live<'_>], _: Now) -> Result<String, Objection> {
    facts.members.ok_or(Objection::MembersUnknown)?;
    let store = facts.shared.other_name();
    let is_off = |one: &Live<'_>| match one.kind() {
        Some(PeerKind::Reports(Mirroring::Off)) => true,
        Some(PeerKind::Reports(Mirroring::GossipOnly)) => facts.shared.other_name() != StoreKind::Memberlist,
        _ => false,
    };
    // A member without an instance can write values too.
    let has_values = facts.sweep.findings().is_some_and(|findings| findings.has_values);
    let writers =
        facts.members.into_iter().flatten().filter(|peer| has_values && peer.kind == PeerKind::Reports(Mirroring::Off));
    if let Some((instances, such_as)) =
        select(live, is_off).or_else(|| summarize_names(writers.map(|peer| &*peer.name)))
    {
        return Err(Objection::NotMirroring { store, instances, such_as });
    }
    match select(live, |one| matches!(one.kind(), None | Some(PeerKind::Foreign))) {
        Some((instances, such_as)) => Err(Objection::MirroringUnknown { instances, such_as }),
        None => {
            Ok(format!("no live instance reports that it does not write to {store}", store = facts.shared.other_name()))
        }
    }
}

pub(super) fn prefix_gate(facts: &Facts<'_>, _: Now) -> Option<Gate> {
    let prefix = facts.shared.config.shared_prefix.clone()?;
    let store = facts.shared.primary_name();
    let state = match facts.unmirrored {
        None => Err(Objection::PrefixNotListed { store, prefix, error: None }),
        Some(Err(error)) => Err(Objection::PrefixNotListed { store, prefix, error: Some(error.clone()) }),
        Some(Ok(keys)) => match summarize_names(keys.iter().map(String::as_str)) {
            Some((keys, such_as)) => Err(Objection::UnmirroredKeys { store, keys, such_as }),
            None if facts.shared.config.observer => Ok(format!("this node compares every key under {prefix:?}")),
            None => Ok(format!("this node mirrors every key under {prefix:?}")),
        },
    };
    facts.mirrors().then(|| Gate::new(PREFIX, state))
}
