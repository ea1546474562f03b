//! Confirms that a gossip write has reached other nodes.

use std::time::Duration;

use annulus_core::kv::gossip::Claim;
use annulus_core::kv::{CasOutcome, StoreKind};
use annulus_core::wire::NodeName;
use annulus_core::wire::compact::Outbound;
use rand::seq::SliceRandom as _;

use crate::actors::gossip::shared::GossipShared;
use crate::node::Node;

/// The write concern for [`Node::confirm`] and [`Node::confirm_on_disks`]: which nodes must have a write.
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

/// The error returned by [`Node::confirm`]. After a timeout, the write is not undone and continues to spread by gossip.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.describe())]
#[non_exhaustive]
pub struct Unconfirmed {
    /// The requested write concern.
    pub concern: Concern,
    /// The other nodes that confirmed the write.
    pub by: Vec<Witness>,
    /// The live members that did not confirm in time or cannot confirm.
    pub silent: Vec<String>,
    /// Whether an earlier removal has discarded the write. Both lists are then empty.
    pub is_discarded: bool,
}

/// Why a discarded change is not confirmed.
pub(super) const DISCARDED: &str = "the change was discarded, because this node had not seen an earlier removal of the \
    key or entry. Make the change again";

impl Unconfirmed {
    fn describe(&self) -> String {
        if self.is_discarded {
            return DISCARDED.to_owned();
        }
        format!(
            "written locally but not confirmed ({:?}): confirmed by {}; no response from {}",
            self.concern,
            list(self.by.iter().map(|one| &one.node)),
            list(&self.silent)
        )
    }
}

fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names = annulus_core::wording::list(names, 10);
    if names.is_empty() { "no other node".to_owned() } else { names }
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
    /// Returns [`Unconfirmed`] if `concern` is not met `within` the timeout, which does not undo the write. Also
    /// returns it if an earlier removal that this node had not seen has discarded the write.
    pub async fn confirm(
        &self,
        key: &str,
        written: &CasOutcome,
        concern: Concern,
        within: Duration,
    ) -> Result<Vec<Witness>, Unconfirmed> {
        let in_gossip = self.primary_store();
        let (Some(gossip), CasOutcome::Written { .. }) = (&self.system.gossip, written) else {
            return Ok(Vec::new());
        };
        if in_gossip != StoreKind::Memberlist {
            return Ok(Vec::new());
        }

        let own = self.gossip_name();
        let mut tally = self.tally(concern, |members| {
            members.retain(|member| member.reads_compact() && member.name.as_str() != own);
            members.shuffle(&mut self.system.env.rng());
        });
        tally.by.insert(own.to_owned(), 0);

        let claim = gossip.read(|store| store.claim(self.now(), key, Some(written)));
        let request = |gossip: &GossipShared, claim: &Claim, round: Vec<NodeName>, id: u64| {
            let Some(bytes) = gossip.read(|store| store.confirm_request(claim, id)) else { return };
            round.into_iter().for_each(|to| gossip.send_compact(Outbound::ToMember { to, bytes: bytes.clone() }));
        };
        let Ok(tally) = self.collect(gossip.clone(), claim, tally, request, within).await else {
            return Err(Unconfirmed { concern, by: Vec::new(), silent: Vec::new(), is_discarded: true });
        };

        let others = tally.by.iter().filter(|(node, _)| *node != own);
        let by = others.map(|(node, ahead)| Witness { node: node.clone(), clock_ahead_ms: *ahead }).collect();
        if tally.is_enough() {
            Ok(by)
        } else {
            Err(Unconfirmed { concern, by, silent: tally.silent().collect(), is_discarded: false })
        }
    }
}
