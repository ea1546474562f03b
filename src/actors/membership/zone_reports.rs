//! Reports zones that have no live bridge, a member that carries gossip between zones. Also reports if this node is a
//! bridge but cannot reach other zones.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use annulus_core::cold::CollectMap as _;
use annulus_core::swim::{NodeRole, Place};

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::membership::members::{Members, ZoneStatus};

/// How long a zone must lack a bridge before it is reported. Short gaps are normal during startup or a suspicion.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Interval at which a persisting problem is raised again.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Tracks zones without a bridge and the problems raised for them.
#[derive(Debug, Default)]
pub(super) struct ZoneReports {
    /// Zones without a live bridge. Each maps to the time since which it has lacked one, and to its member count.
    lacking: BTreeMap<String, (Instant, usize)>,
    /// Zones with an active problem, and when it was last raised.
    reported: BTreeMap<String, Instant>,
}

impl ZoneReports {
    /// Updates the zones from `members`. `own` is this node's name and its configured zone and role.
    pub(super) fn update(&mut self, now: Instant, events: &EventHub, own: (&str, Place<'_>), members: &Members) {
        let zones = members.zones();
        // A cluster with a single zone needs no bridge.
        let lacking = zones.iter().filter(|zone| zone.bridges == 0 && zones.len() > 1);
        let since = |zone: &str| self.lacking.get(zone).map_or(now, |(since, _)| *since);
        self.lacking =
            lacking.map(|ZoneStatus { zone, members, .. }| (zone.clone(), (since(zone), *members))).collect_map();
        let (name, Place { zone, role }) = own;
        let announced = members.list.iter().find(|member| member.name.as_str() == name).and_then(|own| own.place());
        if role == NodeRole::Bridge && announced.is_some_and(|now| now.role == NodeRole::Member) {
            let text = format!(
                "this node is a bridge of zone {zone}, but its packets reach no member of another zone. Until they \
                 do, the node advertises itself as a plain member so that other nodes carry the zone's traffic. \
                 Check the routes, firewalls and network policies between this host and the other zones"
            );
            events.raise(ProblemCode::BridgeCutOff, name, Severity::Warning, text);
        } else {
            events.clear(ProblemCode::BridgeCutOff, name);
        }
    }

    /// Raises problems for zones that have lacked a bridge for long enough, and clears resolved ones.
    pub(super) fn report(&mut self, now: Instant, events: &EventHub) {
        if self.lacking.is_empty() && self.reported.is_empty() {
            return;
        }
        let is_over = |since: Instant, time| now.saturating_duration_since(since) >= time;
        for (zone, (since, members)) in &self.lacking {
            if is_over(*since, GRACE_PERIOD)
                && self.reported.get(zone).is_none_or(|last| is_over(*last, REPORT_INTERVAL))
            {
                self.reported.insert(zone.clone(), now);
                let text = format!(
                    "zone {zone} has no live bridge, so its live members ({members}) gossip directly with \
                     other zones. Updates still spread, but cross-zone traffic grows, and Mimir, Loki and Tempo \
                     members gossip with all zones. Start a node (preferably two) in that zone with \
                     memberlist.zone_aware_routing.role: bridge. If only one node is in the zone, check the zone \
                     name for a typo"
                );
                events.raise(ProblemCode::ZoneWithoutBridge, zone, Severity::Warning, text);
            }
        }
        let lacking = &self.lacking;
        self.reported.retain(|zone, _| {
            let lasts = lacking.contains_key(zone);
            if !lasts {
                events.clear(ProblemCode::ZoneWithoutBridge, zone);
            }
            lasts
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use annulus_core::swim::Member;
    use annulus_core::test_support::members::alive;

    use super::*;

    fn members(list: &[(&str, &str, NodeRole)]) -> Members {
        let member = |(name, zone, role): &(&str, &str, NodeRole)| {
            Arc::new(Member { announced: Place { zone, role: *role }.encode().unwrap(), ..alive(name, Instant::now()) })
        };
        Members { list: list.iter().map(member).collect(), ..Members::default() }
    }

    #[test]
    fn zone_without_a_bridge_and_a_demoted_bridge_are_reported() {
        use NodeRole::{Bridge, Member};
        let events = EventHub::default();
        let mut reports = ZoneReports::default();
        let start = Instant::now();
        let own = ("me", Place { zone: "a", role: Bridge });
        let mut see = |seconds: u64, list: &[(&str, &str, NodeRole)]| {
            let now = start + Duration::from_secs(seconds);
            reports.update(now, &events, own, &members(list));
            reports.report(now, &events);
            let problems = events.current_problems();
            problems.into_iter().map(|problem| (problem.code.into_owned(), problem.subject)).collect::<Vec<_>>()
        };
        let no_bridge = |zone: &str| ("zone_without_bridge".to_owned(), zone.to_owned());
        assert!(see(0, &[("me", "a", Bridge), ("x", "b", Member)]).is_empty(), "its bridge may be about to start");
        assert!(see(9, &[("me", "a", Bridge), ("x", "b", Member), ("y", "b", Member)]).is_empty());
        assert_eq!(see(10, &[("me", "a", Bridge), ("x", "b", Member)]), [no_bridge("b")]);
        assert!(see(11, &[("me", "a", Bridge), ("x", "b", Bridge)]).is_empty());
        let cut_off = see(12, &[("me", "a", Member), ("x", "b", Bridge)]);
        assert_eq!(cut_off, [("bridge_cut_off".to_owned(), "me".to_owned())]);
        assert!(see(60, &[("me", "a", Bridge)]).is_empty());
    }
}
