//! Checks that a node has all values under a prefix, so that an export omits none.

use std::time::Duration;

use annulus_core::escape::quoted;
use annulus_core::kv::Codec as _;
use annulus_core::kv::beacons::BEACONS_KEY;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::gossip::Peer;
use annulus_core::kv::gossip::transfer::{Coverage, Purpose};
use annulus_core::migration::TableKey;
use annulus_core::ring::RingCodec;
use annulus_core::ring::partition::PartitionRingCodec;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::requests::with_backoff;
use super::{BackupFailure, Stores};
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::gossip::disk::doubt_code;
use crate::actors::gossip::transfers::peers;
use crate::actors::membership::shared::MembershipShared;
use crate::actors::migration::mirror::evidence::GUIDE_KEYS;
use crate::actors::transport::transfer;

/// How long an export waits for a node that has only just started.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);

/// The time in which members find a seed again after its restart.
const PEER_WAIT: Duration = Duration::from_secs(3);

/// How long a failed check of the members is repeated. It covers the time until a node hears of a leave.
const RETRY_FOR: Duration = Duration::from_secs(2);

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum concurrent requests to members.
const CONCURRENT_REQUESTS: usize = 4;

impl Stores {
    /// Fails if the node is catching up on keys under `prefix`, or could not get all of them.
    pub(super) async fn check_caught_up(&self, prefix: &str) -> Result<(), BackupFailure> {
        let Some(gossip) = self.node.system.gossip_store().filter(|_| self.is_gossip()) else { return Ok(()) };
        gossip.catch_up.check_complete(prefix, CATCH_UP_WAIT).await.map_err(BackupFailure::Unavailable)
    }

    /// Fails if the cluster may have values under `prefix` that this node lacks or cannot read. In gossip, first
    /// fetches the members' changes.
    pub(super) async fn check_coverage(&self, prefix: &str) -> Result<(), BackupFailure> {
        let Some(gossip) = self.node.system.gossip.as_ref().filter(|_| self.is_gossip()) else {
            self.check_listing(prefix).await?;
            return self.check_doubts();
        };
        let end = tokio::time::Instant::now() + RETRY_FOR;
        loop {
            let result = self.check_members(&gossip.shared, prefix).await;
            self.check_doubts()?;
            if !matches!(result, Err(BackupFailure::Unavailable(_))) || tokio::time::Instant::now() >= end {
                return result;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Fails while the values are in doubt. A scheduled export must not replace the last good backup after a loss.
    pub(super) fn check_doubts(&self) -> Result<(), BackupFailure> {
        let system = &self.node.system;
        let Some(contents) = system.contents() else { return Ok(()) };
        let unfound = system.held_values.as_ref().and_then(|held| held.look_for_keys());
        if let Some((problem, text)) = contents.doubt_problems().first_key_value() {
            return Err(unchecked(&format!("the cluster has the problem {}: {text}", doubt_code(problem))));
        }
        let Some(prefix) = unfound else { return Ok(()) };
        Err(unchecked(&format!("it has not found the values under {prefix:?} since its restart")))
    }

    /// Gives the peers of a seed that has just restarted the time to find it.
    pub(super) async fn await_peers(&self) {
        if self.is_gossip() && !self.node.members().has_live_peers() {
            tokio::time::sleep(PEER_WAIT.saturating_sub(self.node.uptime())).await;
        }
    }

    async fn check_members(&self, membership: &MembershipShared, prefix: &str) -> Result<(), BackupFailure> {
        let Some(contents) = self.node.system.contents() else { return Ok(()) };
        let reviewed = self.node.system.review_rosters(Purpose::Export).await.unwrap_or_default();
        // A seed resumes catching up when it meets its peers again.
        self.check_caught_up(prefix).await?;
        if !Scope::of_prefix(&self.node.system.codecs, prefix).iter().all(|scope| reviewed.scopes.contains(scope)) {
            return Err(unchecked("it has only just caught up"));
        }
        let problems = self.node.problems();
        let has = |code: ProblemCode| problems.iter().any(|problem| problem.code == code.as_str());
        let mut full = problems.iter().filter(|problem| problem.code == ProblemCode::GossipStoreFull.as_str());
        // With a subject, the node has only refused writes, and has dropped nothing.
        if full.any(|problem| problem.subject.is_empty()) {
            return Err(unchecked("it has the problem gossip_store_full"));
        }
        if let Some(refusal) = &reviewed.refusal {
            return Err(unchecked(refusal));
        }

        // A node is the whole cluster if its only seed is itself, or if its peers have left.
        let lacks_seeds = has(ProblemCode::SeedUnreachable) || has(ProblemCode::SeedUnresolved);
        if has(ProblemCode::Alone) && lacks_seeds && !reviewed.has_met {
            return Err(unchecked("it has reached none of its seeds"));
        }

        let coverage = &Coverage::new(&self.node.system.codecs, prefix);
        let check = |peer: Peer| async move {
            let response = transfer::send(membership, coverage.request(&peer)).await;
            let response =
                response.map_err(|error| unchecked(&format!("a request to {} failed: {error}", peer.name)))?;
            if let Some(record) = &response.header.doubts {
                contents.merge_doubts(record);
            }
            match response.header.uncovered {
                Some(key) => Err(uncovered(&format!("the member {}", peer.name), &key)),
                None => Ok(()),
            }
        };
        let peers = peers(&self.node.members().list, &membership.local.name).to_vec();
        if peers.is_empty() && membership.has_seeds() && !contents.has_values() && !reviewed.has_met {
            return Err(unchecked("it has no values, and has met no other member"));
        }
        stream::iter(peers).map(Ok).try_for_each_concurrent(CONCURRENT_REQUESTS, check).await
    }

    async fn check_listing(&self, prefix: &str) -> Result<(), BackupFailure> {
        let listing = with_backoff(|| self.primary.list_visible(prefix)).await;
        let listing = listing.map_err(|error| unchecked(&error.to_string()))?;
        for key in listing.keys {
            let is_internal = key == BEACONS_KEY || key.contains(GUIDE_KEYS) || TableKey::parse(&key).is_some();
            if is_internal || self.node.system.codecs.for_key(&key).is_some() {
                continue;
            }
            // A folder in Consul is an empty key.
            let bytes = with_backoff(|| self.primary.get_bytes(&key)).await?.unwrap_or_default();
            let is_ring = RingCodec.decode(&bytes).is_ok() || PartitionRingCodec::default().decode(&bytes).is_ok();
            if !bytes.is_empty() && !is_ring {
                return Err(uncovered(&self.primary.name().to_string(), &key));
            }
        }
        Ok(())
    }
}

fn uncovered(holder: &str, key: &str) -> BackupFailure {
    BackupFailure::Refused(format!(
        "{holder} has the key {}, whose type this node has not registered. Export from a node that has the type, \
         give a longer prefix, or pass --partial to leave such keys out",
        quoted(key)
    ))
}

fn unchecked(cause: &str) -> BackupFailure {
    BackupFailure::Unavailable(format!(
        "this node cannot check that it has all keys, because {cause}. Pass --partial to export the keys that it has"
    ))
}
