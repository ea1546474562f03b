//! Raises problems for the faults in a ring's verdict (its overall health assessment), and for suspected merges with
//! another cluster.

use std::time::{Duration, Instant};

use annulus_core::clock::Now;
use annulus_core::ring::Snapshot;
use annulus_core::ring::health::verdict::{RingFault, Suspect};
use annulus_core::wording::list_names;

use super::shared::RingShared;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Minimum time between checks. A check after a change visits every token, and changes can come in bursts.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum instances listed in the text of a suspected merge.
const MAX_LISTED_INSTANCES: usize = 8;

/// State kept between snapshots.
#[derive(Debug, Default)]
pub(super) struct VerdictReports {
    checked: Option<Instant>,
}

impl VerdictReports {
    /// Raises and clears the ring's problems.
    pub(super) fn check(&mut self, ring: &RingShared, snapshot: &Snapshot, now: Now) {
        if self.checked.is_some_and(|at| now.mono.saturating_duration_since(at) < MIN_INTERVAL) {
            return;
        }
        self.checked = Some(now.mono);
        let outage = ring.has_outage();
        ring.monitor.lock().set_failures(&ring.sightings.lock());
        ring.monitor.lock().set_suspect(suspect(ring));
        let faults = ring.monitor.lock().faults(snapshot, outage, now);
        for fault in RingFault::ALL {
            match faults.iter().find(|(found, _)| *found == fault) {
                Some((_, text)) => ring.events.raise(code(fault), &ring.name, Severity::Warning, text.clone()),
                None => ring.events.clear(code(fault), &ring.name),
            }
        }
        if !outage {
            check_merge(ring, snapshot, now);
        }
    }
}

/// Returns the problem code of a fault.
pub(crate) const fn code(fault: RingFault) -> ProblemCode {
    match fault {
        RingFault::Degraded => ProblemCode::RingDegraded,
        RingFault::Failing => ProblemCode::RingFailing,
        RingFault::TooFewInstances => ProblemCode::TooFewInstances,
        RingFault::TooFewZones => ProblemCode::TooFewZones,
        RingFault::SharedAddress => ProblemCode::SharedAddress,
    }
}

/// Returns what to check first if instances look dead or are missing, judging by the state of the rest of the node.
fn suspect(ring: &RingShared) -> Suspect {
    let has_peers = ring.members.as_ref().is_some_and(|members| members.load().has_live_peers());
    if ring.events.has_address_problem() {
        Suspect::OwnAddress
    } else if ring.events.is_raised(ProblemCode::BroadcastsLost) {
        Suspect::OwnNetwork
    } else if ring.source.is_gossip() && !has_peers {
        Suspect::Seeds
    } else if !ring.source.is_gossip() && ring.events.is_raised(ProblemCode::EtcdClustersDiffer) {
        Suspect::EtcdEndpoints
    } else {
        Suspect::Instances
    }
}

/// Returns a notice if the ring still contains instances from a suspected merge with another cluster, although the
/// `suspected_merge` problem has ended.
pub(crate) fn earlier_merge(ring: &RingShared) -> Option<String> {
    let detector = ring.merge_detector.lock();
    let count = detector.earlier_suspects().count();
    (count > 0).then(|| {
        format!(
            "Ring {} still contains {}, which appeared over an hour ago and may belong to another cluster. Run \
             `annulus explain suspected_merge`.",
            ring.name,
            list_names(detector.earlier_suspects(), count, MAX_LISTED_INSTANCES)
        )
    })
}

fn check_merge(ring: &RingShared, snapshot: &Snapshot, now: Now) {
    let Some(members) = ring.members.as_ref().map(|members| members.load()) else { return };
    let live = members.list.iter().filter(|member| member.is_live()).map(|member| member.name.as_str());
    let mut detector = ring.merge_detector.lock();
    detector.observe(snapshot, live, ring.own.as_deref(), now.unix_secs());
    let count = detector.suspects().count();
    if count == 0 {
        return ring.events.clear(ProblemCode::SuspectedMerge, &ring.name);
    }
    let text = format!(
        "another cluster may have merged with this one: {} appeared in the ring long after registering, and without \
         any member that this node has known. Lookups send keys to these instances. If they are not yours, give each \
         cluster its own memberlist.cluster_label, then remove them with `annulus ring forget`",
        list_names(detector.suspects(), count, MAX_LISTED_INSTANCES)
    );
    ring.events.raise(ProblemCode::SuspectedMerge, &ring.name, Severity::Warning, text);
}
