//! Confirms that a gossip write has reached other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{CasOutcome, StoreKind};
use annulus_core::wire::NodeName;
use annulus_core::wire::compact::Outbound;
use bytes::Bytes;
use rand::seq::SliceRandom as _;
use tokio::sync::mpsc;

use crate::actors::gossip::confirmations::Confirmation;
use crate::actors::gossip::shared::GossipShared;
use crate::node::Node;
use crate::task;

/// Interval between rounds of confirmation requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The write concern for [`Node::confirm`]: which nodes must have a write for it to count as confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// At least this many nodes, including this one. See also [`Concern::majority_of`].
    Nodes(usize),
    /// More than half of the live members, including this node. Members that run other software count towards the total
    /// but cannot confirm.
    ///
    /// **This majority shrinks in a network partition.** Once the other side is considered dead, each side confirms
    /// its own writes, even a single isolated node. [`Concern::majority_of`] does not shrink.
    Majority,
    /// At least one node in more than half of the zones, including this node's zone. A member's zone is that of its
    /// instance in one of this node's rings. All members without a zone count as one zone.
    ///
    /// Only zones with a live member count, so this majority also shrinks in a network partition.
    MajorityOfZones,
}

impl Concern {
    /// Returns the concern for more than half of a fleet of `fleet_size` nodes, however many of them are reachable.
    ///
    /// At most one side of a network partition can meet it, provided that the fleet has no more than `fleet_size`
    /// nodes. Raise the size before you add nodes, and count nodes that only read rings too. The caller supplies the
    /// size because a node cannot know it: one that restarts during a partition sees only its own side.
    ///
    /// ```
    /// # use annulus::node::Concern;
    /// assert_eq!(Concern::majority_of(5), Concern::Nodes(3));
    /// ```
    #[must_use]
    pub const fn majority_of(fleet_size: usize) -> Self {
        Self::Nodes(fleet_size / 2 + 1)
    }
}

/// A node that has confirmed a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// The node's member name.
    pub node: String,
    /// How far the node's clock is ahead of the local clock, in milliseconds. Not corrected for network latency.
    pub clock_ahead_ms: i64,
}

/// The error returned by [`Node::confirm`] on timeout. The write is not undone and continues to spread by gossip.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "written locally but not confirmed ({concern:?}): confirmed by {}; no response from {}",
    list(.by.iter().map(|one| &one.node)),
    list(.silent)
)]
#[non_exhaustive]
pub struct Unconfirmed {
    /// The requested write concern.
    pub concern: Concern,
    /// The other nodes that confirmed the write.
    pub by: Vec<Witness>,
    /// The live members that did not confirm in time or cannot confirm.
    pub silent: Vec<String>,
}

fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names = annulus_core::wording::list(names, 10);
    if names.is_empty() { "no other node".to_owned() } else { names }
}

/// The confirmations received so far for one write.
struct Tally {
    concern: Concern,
    /// The zone of every live member.
    zones: BTreeMap<String, String>,
    own: String,
    by: BTreeMap<String, Witness>,
}

impl Tally {
    fn is_enough(&self) -> bool {
        let has = |node: &String| *node == self.own || self.by.contains_key(node);
        match self.concern {
            Concern::Nodes(nodes) => self.by.len() + 1 >= nodes,
            Concern::Majority => 2 * (self.by.len() + 1) > self.zones.len(),
            Concern::MajorityOfZones => {
                let all: BTreeSet<&String> = self.zones.values().collect();
                let reached: BTreeSet<&String> =
                    self.zones.iter().filter(|(node, _)| has(node)).map(|(_, zone)| zone).collect();
                2 * reached.len() > all.len()
            }
        }
    }
}

impl Node {
    /// Waits until enough nodes have confirmed a gossip write, and returns those nodes.
    ///
    /// **Confirmation is not consensus, and does not make a compare-and-swap a lock.** Conflicting writes on different
    /// nodes can all be confirmed, and are then merged. [`Concern::Majority`] counts only the members that this node
    /// considers alive, so it succeeds on an isolated node. Use [`Concern::majority_of`] to prevent that.
    ///
    /// The write is sent directly to other nodes, and each acknowledges it. Only Annulus nodes can confirm. `key` is
    /// the full key including its prefix, and `written` is the result of the compare-and-swap.
    ///
    /// Returns an empty list immediately if the write changed nothing, or if the primary store is Consul or etcd, where
    /// a successful write is already confirmed.
    ///
    /// ```
    /// # async fn example(node: annulus::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use annulus::node::Concern;
    /// use annulus::kv::LwwMap;
    ///
    /// # let limits = node.kv::<LwwMap<u32>>("limits/");
    /// let written = limits.cas("tenant-7", |map| Ok(map)).await?;
    /// let by = node.confirm("limits/tenant-7", &written, Concern::majority_of(5), Duration::from_secs(2)).await?;
    /// # drop(by);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Unconfirmed`] if `concern` is not met `within` the timeout. The write is not undone.
    pub async fn confirm(
        &self,
        key: &str,
        written: &CasOutcome,
        concern: Concern,
        within: Duration,
    ) -> Result<Vec<Witness>, Unconfirmed> {
        let in_gossip = self.primary_store();
        let (Some(gossip), CasOutcome::Written { delta, .. }) = (&self.system.gossip, written) else {
            return Ok(Vec::new());
        };
        if in_gossip != StoreKind::Memberlist {
            return Ok(Vec::new());
        }
        let (count, witnesses) = self.witnesses(concern);
        let (id, kept) = gossip.confirmations.register();
        let sending =
            PendingWrite { gossip: gossip.clone(), message: gossip.store_request(key, delta, id), witnesses, kept };
        let silent: Vec<String> = count.zones.keys().filter(|node| **node != count.own).cloned().collect();
        // Timers run on the node's runtime, because the caller's executor may not be tokio.
        let waiting = task::spawn_on(&self.system.handle, sending.await_confirmations(count, within));
        waiting.await.unwrap_or(Err(Unconfirmed { concern, by: Vec::new(), silent }))
    }

    /// Returns a tally with no confirmations yet, and the members to request confirmations from. Those members are
    /// shuffled and then interleaved by zone.
    fn witnesses(&self, concern: Concern) -> (Tally, Vec<NodeName>) {
        let rings = self.rings();
        let zone_of = |name: &str| {
            let instance = rings.iter().find_map(|ring| ring.snapshot().instance(name).map(|one| one.zone.to_string()));
            instance.unwrap_or_default()
        };
        let members = self.members();
        let live = || members.list.iter().filter(|member| member.is_live() && !member.is_observer());
        let zones: BTreeMap<String, String> =
            live().map(|member| (member.name.to_string(), zone_of(member.name.as_str()))).collect();
        let own = self.gossip_name().to_owned();
        let mut able: Vec<NodeName> = live()
            .filter(|member| member.reads_compact() && member.name.as_str() != own)
            .map(|member| member.name.clone())
            .collect();
        able.shuffle(&mut self.system.env.rng());
        let mut turns = BTreeMap::<&String, usize>::new();
        let mut in_turn: Vec<(usize, NodeName)> = Vec::with_capacity(able.len());
        for node in able {
            let turn = zones.get(node.as_str()).map_or(0, |zone| {
                let turn = turns.entry(zone).or_default();
                *turn += 1;
                *turn
            });
            in_turn.push((turn, node));
        }
        in_turn.sort_by_key(|(turn, _)| *turn);
        let able = in_turn.into_iter().map(|(_, node)| node).collect();
        (Tally { concern, zones, own, by: BTreeMap::new() }, able)
    }
}

/// A write that is being sent to other nodes for confirmation.
struct PendingWrite {
    gossip: Arc<GossipShared>,
    message: Option<Bytes>,
    witnesses: Vec<NodeName>,
    kept: mpsc::UnboundedReceiver<Confirmation>,
}

impl PendingWrite {
    async fn await_confirmations(self, mut count: Tally, within: Duration) -> Result<Vec<Witness>, Unconfirmed> {
        let Self { gossip, message, mut witnesses, mut kept } = self;
        let deadline = tokio::time::Instant::now() + within;
        let (mut again, mut next) = (tokio::time::interval(RETRY_INTERVAL), 0);
        while !count.is_enough() {
            tokio::select! {
                _ = again.tick() => {
                    witnesses.retain(|node| !count.by.contains_key(node.as_str()));
                    // Send one request per missing confirmation, continuing in the list where the previous round
                    // stopped. Wrap around to retry earlier nodes, because packets can be lost.
                    for _ in 0..witnesses.len().min(count.missing()) {
                        let Some((message, to)) = message.clone().zip(witnesses.get(next % witnesses.len())) else { break };
                        gossip.send_compact(Outbound::ToMember { to: to.clone(), bytes: message });
                        next += 1;
                    }
                }
                Some(witness) = kept.recv() => {
                    let clock_ahead_ms = witness.unix_millis - gossip.now().unix_millis();
                    let node = witness.by.to_string();
                    count.by.insert(node.clone(), Witness { node, clock_ahead_ms });
                }
                () = tokio::time::sleep_until(deadline) => {
                    let silent = count.zones.keys().filter(|node| **node != count.own && !count.by.contains_key(*node));
                    let silent = silent.cloned().collect();
                    return Err(Unconfirmed { concern: count.concern, by: count.by.into_values().collect(), silent });
                }
            }
        }
        Ok(count.by.into_values().collect())
    }
}

impl Tally {
    /// Returns an estimate of how many more confirmations are needed, at least 1.
    fn missing(&self) -> usize {
        let wanted = match self.concern {
            Concern::Nodes(nodes) => nodes,
            Concern::Majority => self.zones.len() / 2 + 1,
            Concern::MajorityOfZones => self.zones.values().collect::<BTreeSet<_>>().len() / 2 + 1,
        };
        wanted.saturating_sub(self.by.len() + 1).max(1)
    }
}
