//! Detects a node whose ring key differs from that of all other nodes, due to a typo in `kv.prefix` or `rings[].key`.
//!
//! Such a node is a normal gossip member, but is the only instance of its own ring. It still receives the other nodes'
//! ring, under a key that it does not use. That distinguishes it from the first node of a new ring.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::gossip::Contents;
use annulus_core::ring::codec::RING_CODEC_ID;
use annulus_core::wire::message::NodeName;
use annulus_core::wording::list;
use arc_swap::ArcSwap;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::membership::members::Members;
use crate::actors::ring::watcher::shared::RingShared;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum keys listed in the problem text.
const MAX_LISTED_KEYS: usize = 8;

/// A ring that this node has joined.
pub(crate) struct JoinedRing {
    pub(crate) shared: Arc<RingShared>,
    /// How long this node may be the ring's only instance before that is reported. It gives the other instances'
    /// heartbeats time to arrive.
    pub(crate) patience: Duration,
}

/// Checks the joined rings periodically. `name` is this node's member name.
pub(crate) async fn run_checks(
    rings: Vec<JoinedRing>,
    name: NodeName,
    members: Arc<ArcSwap<Members>>,
    contents: Contents,
    events: EventHub,
) {
    let mut since = vec![None; rings.len()];
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let now = events.env().instant();
        let foreign = contents.unknown_keys(now, RING_CODEC_ID);
        for (ring, since) in rings.iter().zip(&mut since) {
            let RingShared { name: ring_name, key, own, .. } = &*ring.shared;
            let own = own.as_deref().unwrap_or_default();
            let has_other_instances = ring.shared.snapshot.load().desc().live().any(|(id, _)| **id != *own);
            let others = members.load().list.iter().filter(|one| one.is_live() && one.name != name).count();
            match isolation_warning(key, has_other_instances, others, &foreign) {
                None => {
                    *since = None;
                    events.clear(ProblemCode::UnknownRing, ring_name);
                }
                Some(text) if now - *since.get_or_insert(now) >= ring.patience.max(CHECK_INTERVAL) => {
                    events.raise(ProblemCode::UnknownRing, ring_name, Severity::Warning, text);
                }
                Some(_) => {}
            }
        }
    }
}

/// Returns the problem text if this node appears to use a different ring key than its peers. `has_other_instances` is
/// whether this node's ring has other instances. `others` is the number of other live members. `foreign` lists gossiped
/// ring keys that this node does not use.
fn isolation_warning(key: &str, has_other_instances: bool, others: usize, foreign: &[Arc<str>]) -> Option<String> {
    if has_other_instances || others == 0 || foreign.is_empty() {
        return None;
    }
    Some(format!(
        "this node is the only instance in the ring with key {key:?}, although {} live. \
         Those members gossip rings under keys that this node does not use: {}. Compare kv.prefix and \
         rings[].key with the other nodes. Ignore this if the ring is meant to have only this instance",
        annulus_core::plural::counted(others, "other member is", "other members are"),
        list(foreign.iter().map(|key| format!("{key:?}")), MAX_LISTED_KEYS)
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn lone_ring_is_reported_when_peers_gossip_a_different_ring_key() {
        let foreign = ["collectors/ring".into()];
        let text = isolation_warning("colectors/ring", false, 2, &foreign).unwrap();
        for part in [r#""colectors/ring""#, r#""collectors/ring""#, "2 other members", "kv.prefix", "rings[].key"] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert_eq!(
            isolation_warning("ring", true, 2, &foreign),
            None,
            "peers may have additional rings, as in a Mimir cluster"
        );
        assert_eq!(isolation_warning("ring", false, 0, &foreign), None, "an isolated node is reported separately");
        assert_eq!(isolation_warning("ring", false, 2, &[]), None, "peers have no rings yet");
    }

    #[test]
    fn problem_text_lists_a_limited_number_of_keys() {
        let foreign: Vec<Arc<str>> = (0..12).map(|number| format!("ring-{number:02}").into()).collect();
        let text = isolation_warning("ring", false, 1, &foreign).unwrap();
        assert!(text.contains("\"ring-07\" and 4 more") && !text.contains("ring-08"), "{text}");
    }
}
