//! Confirms that a gossip write has reached other nodes.

use std::time::Duration;

use annulus_core::kv::confirmation::{Concern, Confirmer, NotOnDisks, Unconfirmed, Witness};
use annulus_core::kv::gossip::Claim;
use annulus_core::kv::{BoxFuture, CasOutcome, StoreKind};
use annulus_core::wire::NodeName;
use annulus_core::wire::compact::Outbound;
use rand::seq::SliceRandom as _;

use super::tally::Tally;
use crate::actors::gossip::shared::GossipShared;
use crate::node::Node;

impl Node {
    /// Waits until enough nodes have confirmed a gossip write, and returns those nodes.
    ///
    /// **Confirmation is not consensus, and does not make a compare-and-swap a lock.** Conflicting writes on different
    /// nodes can all be confirmed, and are then merged.
    ///
    /// The write is sent directly to other nodes, and each acknowledges it. Only Annulus nodes can confirm. `key` is
    /// the full key including its prefix, and `written` is the result of the compare-and-swap.
    /// [`Kv::confirm`](crate::kv::Kv::confirm) takes a relative key.
    ///
    /// Returns an empty list immediately if the primary store is Consul or etcd, where a successful write is already
    /// confirmed. It also does so if the write changed nothing, with one exception. Removing an entry that has not
    /// arrived here yet reports no change, so the call waits for this node's removals from the key in the last minute.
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
    /// returns it if the key is unknown or does not have the write, or if an earlier removal that this node had not
    /// seen has discarded the write.
    pub async fn confirm(
        &self,
        key: &str,
        written: &CasOutcome,
        concern: Concern,
        within: Duration,
    ) -> Result<Vec<Witness>, Unconfirmed> {
        let gossip = self.system.gossip_store().filter(|_| self.primary_store() == StoreKind::Memberlist);
        let Some(gossip) = gossip else { return Ok(Vec::new()) };

        let remaining = self.store_unshared_removal(gossip, key, within).await;
        let within = remaining.map_err(|error| Unconfirmed::because(concern, error.to_string()))?;
        let claim = match written {
            CasOutcome::Unchanged => match gossip.read(|store| store.claim_removals(self.now(), key)) {
                Some(claim) => claim,
                None => return Ok(Vec::new()),
            },
            CasOutcome::Written { .. } if !gossip.read(|store| store.knows(key)) => {
                let reason = format!(
                    "{key} cannot be confirmed, because this node has no such key. Node::confirm takes the key with \
                     its prefix, and Kv::confirm without it"
                );
                return Err(Unconfirmed::because(concern, reason));
            }
            CasOutcome::Written { .. } => gossip.read(|store| store.claim(self.now(), key, Some(written))),
        };
        let check_key = || match gossip.read(|store| store.lacks(self.now(), &claim)) {
            true => {
                let reason = format!("{key} does not have this write. Pass the key that the write was made to");
                Err(Unconfirmed::because(concern, reason))
            }
            false => Ok(()),
        };
        // Just after a flip, the write may still be on its way from the other store.
        if self.system.mirror.is_none() {
            check_key()?;
        }

        let tally = self.tally_of_copies(gossip, key, concern);
        let Ok(tally) = self.collect(gossip.clone(), claim.clone(), tally, request_copies, within).await else {
            return Err(Unconfirmed::discarded(concern));
        };

        let own = self.gossip_name();
        let others = tally.by.iter().filter(|(node, _)| *node != own);
        let by = others.map(|(node, ahead)| Witness { node: node.clone(), clock_ahead_ms: *ahead }).collect();
        if tally.is_enough() {
            return Ok(by);
        }
        check_key()?;
        Err(Unconfirmed::too_few(concern, by, tally.silent().chain(tally.failed()).collect()))
    }

    /// Returns a tally of copies in memory, in which only this node has confirmed.
    pub(super) fn tally_of_copies(&self, gossip: &GossipShared, key: &str, concern: Concern) -> Tally {
        let own = self.gossip_name();
        let candidates = self.candidates(gossip);
        let peers =
            candidates.all.iter().enumerate().filter(|(_, one)| one.trailer.compact && one.name.as_str() != own);
        let mut able: Vec<_> = peers.map(|(at, _)| at).collect();
        able.shuffle(&mut self.system.env.rng());
        let able = candidates.interleaved(able);

        let mut tally = Tally::new(gossip, key, concern, candidates, able);
        tally.by.insert(own.to_owned(), 0);
        tally
    }
}

/// Asks the members of a round to store the claimed change in memory.
pub(super) fn request_copies(gossip: &GossipShared, claim: &Claim, round: Vec<NodeName>, id: u64) {
    let Some(bytes) = gossip.read(|store| store.confirm_request(gossip.now(), claim, id)) else { return };
    round.into_iter().for_each(|to| gossip.send_compact(Outbound::ToMember { to, bytes: bytes.clone() }));
}

#[doc(hidden)]
impl Confirmer for Node {
    fn in_memory<'a>(
        &'a self,
        key: &'a str,
        written: &'a CasOutcome,
        concern: Concern,
        within: Duration,
    ) -> BoxFuture<'a, Result<Vec<Witness>, Unconfirmed>> {
        Box::pin(self.confirm(key, written, concern, within))
    }

    fn on_disks<'a>(
        &'a self,
        key: &'a str,
        concern: Concern,
        within: Duration,
    ) -> BoxFuture<'a, Result<Vec<String>, NotOnDisks>> {
        Box::pin(self.confirm_on_disks(key, concern, within))
    }
}
