//! The gates on a ring's samples: `sources`, `ring`, `health`, `heartbeats`, `foreign` and `parity`.

use std::collections::{BTreeMap, BTreeSet};

use crate::inspect::check::{Check, group};
use crate::inspect::fleet::{Fleet, RingView};
use crate::inspect::input::Program;
use crate::inspect::observation::Store;
use crate::inspect::ownership::{moved_keys, share};
use crate::inspect::report::GateReport;
use crate::inspect::stage::Stage;
use annulus_core::kv::StoreName;
use annulus_core::migration::GateState::{Closed, Unknown};
use annulus_core::migration::gate_table::{FOREIGN, HEALTH, HEARTBEATS, PARITY, RING, SOURCES};
use annulus_core::migration::{Objection, live_entry, ppm, summarize_names, would_move};
use annulus_core::plural::{count, counted};
use annulus_core::ring::{Desc, InstanceState};

const REWRITE_PARTITIONS: &str = "a partition ring is mirrored only when it changes, and a restart does not change it. \
    On the ring's page of a process that mirrors, lock one partition's state, and unlock it a few seconds later. That \
    copies the whole ring and moves no key. If the page has no lock, add an owner, such as a new ingester";

const REWRITE_INSTANCES: &str =
    "without heartbeats, a ring is mirrored only when it changes. Restart one instance to copy the whole ring";

pub(super) fn evaluate(fleet: &Fleet<'_>) -> Vec<GateReport> {
    let has_instances = fleet.rings.iter().filter_map(RingView::primary_value).any(|ring| ring.live().next().is_some());
    let mut gates = Vec::new();
    for ring in &fleet.rings {
        gates.push(sources(ring));
        let Some(primary) = ring.primary_value() else { continue };
        gates.push(content(fleet, ring, primary, has_instances));
        gates.extend((!ring.log.is_partition_ring).then(|| health(ring)));
        gates.extend(if ring.is_compared() { Some(foreign(ring)) } else { old_store_unread(ring) });
        if let (true, Ok(secondary)) = (ring.is_mirrored(), ring.log.store(ring.primary.other()).value()) {
            gates.extend(ring.timing.has_heartbeats.then(|| heartbeats(ring)));
            gates.push(parity(ring, primary, secondary));
        }
    }
    gates
}

fn sources(ring: &RingView<'_>) -> GateReport {
    let mut check = Check::of_ring(SOURCES, ring);
    let window = ring.timing.window();
    for &store in ring.needed_stores() {
        let log = ring.log.store(store);
        let name = ring.store_name(store);
        match log.value() {
            Err(error) => check.fail(Unknown, format!("{name} could not be read: {error}")),
            Ok(_) if log.observed() < window => {
                let observed = log.observed().as_secs();
                let needed = window.as_secs();
                check.fail(Unknown, format!("{name} was observed for only {observed} s of the required {needed} s"));
            }
            Ok(_) => {}
        }
    }
    let names: Vec<_> = ring.needed_stores().iter().map(|store| ring.store_name(*store)).collect();
    check.finish(format!("the ring was observed in {}", names.join(" and ")))
}

/// Checks that the sampled value is the ring that the processes use. A wrong prefix, a wrong server and a token without
/// access all look like an absent key.
fn content(fleet: &Fleet<'_>, ring: &RingView<'_>, primary: &Desc, fleet_has_instances: bool) -> GateReport {
    let mut check = Check::of_ring(RING, ring);
    let store = ring.store_name(ring.primary);
    // Mimir's querier ring is on memberlist by default. Until the first step adds seeds, each process has its own copy.
    let needs_seeds = !ring.counts && ring.primary == Store::Gossip && !fleet.has_reached(Stage::Wired);
    let sharing = ring.users.iter().filter(|user| !needs_seeds || user.node.process.gossip.has_seeds());
    let ids: Vec<_> = sharing.filter_map(|user| user.ring.instance_id.as_deref()).collect();
    let entries = primary.live().count();
    if entries > 0 {
        let absent = ids.into_iter().filter(|id| !ring.log.is_partition_ring && live_entry(primary, id).is_none());
        check.blame(Unknown, absent, |_, list| {
            format!("the ring in {store} lacks {list}. The process may be starting or stopping, or use another server")
        });
        check_replicas(&mut check, ring, primary);
    } else if ids.is_empty() && !ring.users.is_empty() && fleet_has_instances {
        check.note(format!("the ring is empty or absent in {store}, and no queried process registers in it"));
    } else {
        check.fail(
            Unknown,
            format!("the ring is empty or absent in {store}. Check the address, prefix and permissions"),
        );
    }
    check.finish(format!("{store} has {}", counted(entries, "entry", "entries")))
}

/// Checks that the ingester ring has enough live instances or zones for its writes. The other rings work with fewer
/// instances than replicas, and so do ingesters that consume partitions, or that live stores have replaced.
fn check_replicas(check: &mut Check<'_>, ring: &RingView<'_>, primary: &Desc) {
    let Some(replication) = ring.replication else { return };
    let Some(user) = ring.users.iter().find(|user| user.ring.spec.name == "ingester") else { return };
    let process = user.node.process;
    let mut rings = process.rings.iter().chain(&process.other_rings);
    let has_partitions = rings.any(|one| one.spec.name.starts_with("ingester-partitions"));
    if has_partitions || !ring.users.iter().any(|user| user.node.process.required_roles.contains(&"ingester")) {
        return;
    }
    let factor = replication.factor;
    let quorum = if process.program == Program::Tempo && factor == 2 { 1 } else { factor / 2 + 1 };
    let places = ring.instances().iter().map(|&(id, _)| {
        let zone = live_entry(primary, id).map(|entry| &*entry.zone);
        zone.filter(|zone| replication.zone_aware && !zone.is_empty()).unwrap_or(id)
    });
    let available = places.collect::<BTreeSet<_>>().len();
    let live = count(available, if replication.zone_aware { "live zone" } else { "live instance" });
    let found = format!("the ring in {} has {live}", ring.store_name(ring.primary));
    if available < quorum {
        check.fail(Closed, format!("{found}, but writes with replication factor {factor} need {quorum}"));
    } else if available < factor {
        check.note(format!("{found} for {factor} replicas, so a restart may stop all writes"));
        check.note("first find the missing ingesters. One with a mistyped label forms a ring of its own".to_owned());
    }
}

fn health(ring: &RingView<'_>) -> GateReport {
    let mut check = Check::of_ring(HEALTH, ring);
    let found = &ring.findings;
    let store = ring.store_name(ring.primary);
    check.blame(Closed, found.stale.iter().copied(), |instances, list| {
        let instances = count(instances, "instance");
        format!("the heartbeats of {instances} have timed out in {store}: {list}. Start or forget these instances")
    });
    let state = if found.is_silence_confirmed { Closed } else { Unknown };
    check.blame(state, found.silent.iter().copied(), |instances, list| {
        let seconds = ring.log.store(ring.primary).observed().as_secs();
        format!("{} wrote no heartbeat to {store} in {seconds} s: {list}", count(instances, "instance"))
    });
    for (state, ids) in group(inactive_instances(ring)) {
        check.warn(ids, |instances, list| {
            format!(
                "{} {state}, not ACTIVE: {list}. Restart an instance that stays in this state for no reason",
                counted(instances, "live instance is", "live instances are")
            )
        });
    }
    check.finish(if ring.timing.has_heartbeats {
        format!("every instance's heartbeats advance in {store}")
    } else {
        "heartbeats are switched off, and no instance has timed out".to_owned()
    })
}

/// Iterates over the state and id of each live instance that is not ACTIVE in a store that some process reads.
fn inactive_instances<'a>(ring: &RingView<'a>) -> impl Iterator<Item = (String, &'a str)> {
    let reads_both = ring.stages.is_some_and(|stages| stages.low < Stage::Flipped && stages.high >= Stage::Flipped);
    let secondary = ring.log.store(ring.primary.other()).value().ok().filter(|_| reads_both);
    let values = [ring.primary_value(), secondary];
    ring.instances().iter().filter_map(move |&(id, _)| {
        let mut entries = values.into_iter().flatten().filter_map(|value| live_entry(value, id));
        entries.find(|entry| entry.state != InstanceState::Active).map(|entry| (entry.state.to_string(), id))
    })
}

fn heartbeats(ring: &RingView<'_>) -> GateReport {
    let mut check = Check::of_ring(HEARTBEATS, ring);
    let found = &ring.findings;
    let store = match ring.primary {
        Store::Old => StoreName::MEMBERLIST,
        // Only a process reports the stage `flipped`, and then it also names the old store.
        Store::Gossip => ring.old_store.map_or(StoreName::CONSUL, StoreName::from),
    };
    check.blame(Closed, found.stalled.iter().copied(), |instances, such_as| {
        Objection::HeartbeatsStalled { store, instances, such_as }.to_string()
    });
    check.blame(Unknown, found.awaited.iter().copied(), |instances, such_as| {
        Objection::HeartbeatsAwaited { store, instances, such_as }.to_string()
    });
    check.finish(format!("every live instance's heartbeats reach {store}"))
}

fn foreign(ring: &RingView<'_>) -> GateReport {
    let mut check = Check::of_ring(FOREIGN, ring);
    let found = &ring.findings;
    let primary = ring.store_name(ring.primary);
    let secondary = ring.store_name(ring.primary.other());
    check.blame(Closed, found.foreign.iter().copied(), |instances, list| {
        format!(
            "{} heartbeats to {secondary} but not to {primary}: {list}. Such an instance belongs to another cluster, \
             or is at another stage",
            counted(instances, "instance writes", "instances write")
        )
    });
    // A suspect that has not kept writing by the deadline has left the ring.
    let suspects = found.suspects.iter().copied();
    let is_decided = ring.log.observed() >= ring.timing.deadline();
    let describe = |_: usize, list: String| format!("{secondary} has a recent entry that {primary} lacks for {list}");
    if is_decided {
        check.warn(suspects, describe);
    } else {
        check.blame(Unknown, suspects, describe);
    }
    check.finish(format!("no instance writes only to {secondary}"))
}

/// Returns the gate `foreign` for a sealed ring whose old store was not read. At earlier stages, `sources` reports this.
fn old_store_unread(ring: &RingView<'_>) -> Option<GateReport> {
    let error =
        ring.log.store(Store::Old).value().err().filter(|_| ring.counts && ring.stage >= Some(Stage::Sealed))?;
    let mut check = Check::of_ring(FOREIGN, ring);
    let old = ring.store_name(Store::Old);
    let reason = format!("{old} was not read, so an instance that still writes there would go unnoticed: {error}");
    match (ring.old_store, ring.stage) {
        // A fleet that names no old store may have switched it off, or may never have had one.
        (None, _) => check.note(reason),
        (_, Some(Stage::Finished)) => check.fail(Unknown, format!("{reason}. If it is switched off, omit --{old}")),
        _ => check.fail(Unknown, reason),
    }
    Some(check.finish("the ring has no old store"))
}

fn parity(ring: &RingView<'_>, primary: &Desc, secondary: &Desc) -> GateReport {
    let mut check = Check::of_ring(PARITY, ring);
    let found = &ring.findings;
    let read = ring.store_name(ring.primary);
    let copy = ring.store_name(ring.primary.other());
    let kinds = group_by_presence(&found.differing, primary, secondary);
    for (presence, ids) in kinds {
        check.blame(Closed, ids, |entries, list| {
            let entries = counted(entries, "entry", "entries");
            match presence {
                (true, true) => format!("{copy} has a different version of {entries}: {list}"),
                (true, false) => format!("{copy} lacks {entries}: {list}"),
                (false, _) => format!("{copy} has {entries} that {read} lacks: {list}"),
            }
        });
    }
    if !found.differing.is_empty() {
        check.fail(Closed, would_move(ppm(share(moved_keys((primary, None), (secondary, None))))));
        if !ring.timing.has_heartbeats {
            let remedy = if ring.log.is_partition_ring { REWRITE_PARTITIONS } else { REWRITE_INSTANCES };
            check.fail(Closed, remedy.to_owned());
        }
    }
    if let Some((entries, list)) = summarize_names(ring.log.overwritten()).filter(|_| ring.is_mirrored_back()) {
        let old = ring.store_name(Store::Old);
        check
            .fail(Closed, format!("{} vanished from {old} and returned: {list}", counted(entries, "entry", "entries")));
        check.fail(Closed, format!("a process that is cut off from gossip may be mirroring its own ring to {old}"));
    }
    check.blame(Unknown, found.settling.iter().copied(), |_, list| {
        format!("a change to {list} has not reached {copy} yet")
    });
    check.finish(format!("{copy} has the same entries as {read}"))
}

/// Groups ids by whether the primary and the secondary have them.
fn group_by_presence<'a>(ids: &[&'a str], primary: &Desc, secondary: &Desc) -> BTreeMap<(bool, bool), Vec<&'a str>> {
    group(ids.iter().map(|id| ((live_entry(primary, id).is_some(), live_entry(secondary, id).is_some()), *id)))
}
