//! Connects the store's removal window to the member list, and reports where the window falls short.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::gossip::{Fleet, ShortWindow};
use annulus_core::swim::{Durable, Member, Trailer};
use annulus_core::wire::message::{MemberState, NodeName};
use annulus_core::wording::rounded_duration;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Lifetime of the `returned_too_late` problem.
const RETURNED_LATE_TTL: Duration = Duration::from_secs(3600);

/// Summarizes the announcements of the members, one of which is this node, `own`.
pub(super) fn fleet(members: &[Arc<Member>], own: &NodeName) -> Fleet {
    let mut fleet = Fleet::default();
    fleet.lacks_gossip_primary = true;
    fleet.repairs_entries = true;
    for member in members {
        let is_own = member.name == *own;
        let trailer = Trailer::of(&member.announced);
        let disk = trailer.as_ref().and_then(|trailer| trailer.durable);
        if member.state == MemberState::Left {
            fleet.former_holders.insert(disk.unwrap_or_else(|| Durable::new(member.name.as_str())).node);
            fleet.left.insert(member.name.clone());
        }
        if !member.is_live() && !is_own {
            continue;
        }

        let Some(trailer) = trailer else {
            fleet.has_foreign = true;
            fleet.lacks_window |= is_own;
            fleet.lacks_keyless |= is_own;
            fleet.is_bystander |= is_own;
            continue;
        };
        fleet.lacks_keyless |= !trailer.keyless_tombstones;
        fleet.is_observer |= is_own && trailer.observer;
        fleet.is_bystander |= is_own && (trailer.observer || !trailer.own_types);
        if trailer.own_types && !trailer.observer {
            fleet.lacks_gossip_primary &= trailer.removals.is_some_and(|window| window.central_primary);
            fleet.durable_holders.extend(disk.map(|disk| disk.node));
            let works = disk.is_some_and(|disk| !disk.has_failed);
            fleet.has_working_disk |= works && is_own;
            fleet.working_disks.extend((works && !is_own).then(|| member.name.clone()));
        }
        // An observer neither writes nor compares digests, so its window and its stores do not matter.
        fleet.lacks_window |= !trailer.observer && trailer.removals.is_none_or(|window| window.central_primary);
        // The trailer has no room for another entry. Every version with process tags also repairs entries.
        fleet.repairs_entries &= trailer.observer || trailer.tag.is_some();
        fleet.has_windowless |= !trailer.observer && trailer.removals.is_none();
        fleet.holds_expiry |= trailer.durable.is_some_and(|disk| disk.holds_expiry);
        if let Some(window) = trailer.removals {
            fleet.has_central_primary |= window.central_primary && !trailer.observer;
            fleet.delete_horizons.insert(window.delete_horizon.into());
            fleet.peers.extend((!is_own).then(|| (member.name.clone(), window.started.into())));
        }
    }
    fleet
}

/// Reports that a member was out of contact for longer than removals were kept.
pub(super) fn report_late(events: &EventHub, member: &str, away: Duration, window: Duration) {
    let text = format!(
        "member {member} and this node were out of contact for more than {}, but removals were kept for only {}. Keys \
         and entries that were removed meanwhile may have returned. Check the values, and remove them again",
        rounded_duration(away),
        rounded_duration(window),
    );
    events.raise_for(RETURNED_LATE_TTL, ProblemCode::ReturnedTooLate, member, Severity::Warning, text);
}

/// Returns the text of the notice `removal_window_short`.
pub(crate) fn short_window_text(window: &ShortWindow) -> String {
    let key = &window.key;
    let remaining = rounded_duration(window.remaining);
    let (subject, remedy) = match window.deleted {
        true => (format!("Deleted keys, such as {key},"), "Raise memberlist.max_keys"),
        false => (
            format!("Removed entries of key {key}"),
            "Split the key, or raise memberlist.max_bytes if many keys have removals",
        ),
    };
    format!(
        "{subject} are remembered for only {remaining}, which is less than memberlist.removal_window. A member that is \
         away for longer can bring them back. {remedy}, and use the same settings on all nodes."
    )
}
