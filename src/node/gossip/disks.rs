//! Confirms that a gossip write is on disks.

use std::time::Duration;

use annulus_core::kv::confirmation::{Concern, NotOnDisks};
use annulus_core::kv::gossip::Claim;
use annulus_core::kv::{CasOutcome, StoreKind};
use annulus_core::wire::NodeName;
use annulus_core::wire::compact::Outbound;

use super::tally::Tally;
use crate::actors::gossip::shared::GossipShared;
use crate::actors::protocol::SaveKey;
use crate::node::Node;

impl Node {
    /// Waits until the current state of `key` is on enough disks, and returns the names of those members. The state
    /// then survives a power cut of all nodes, provided that one of these disks does.
    ///
    /// Call it after a write or a removal, also after a retry that changed nothing. `key` is the full key including its
    /// prefix. Only nodes with `memberlist.durable` confirm, and this node counts only if its own disk does. Like
    /// [`Node::confirm`], this is not consensus.
    ///
    /// The call fails if an earlier removal has discarded this node's last operation on the key. Tasks that share a key
    /// should therefore not write it between another task's write and its confirmation.
    ///
    /// Returns an empty list immediately if the primary store is not gossip.
    ///
    /// ```
    /// # async fn example(node: annulus::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use annulus::node::Concern;
    ///
    /// node.store().delete("limits/tenant-7").await?;
    /// node.confirm_on_disks("limits/tenant-7", Concern::Nodes(2), Duration::from_secs(2)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`NotOnDisks`] if the key holds no value, the change was discarded, or `concern` is not met `within` the
    /// timeout.
    pub async fn confirm_on_disks(
        &self,
        key: &str,
        concern: Concern,
        within: Duration,
    ) -> Result<Vec<String>, NotOnDisks> {
        self.confirm_write_on_disks(key, None, concern, within).await
    }

    /// Like [`Node::confirm_on_disks`], for the write whose outcome is given.
    pub(crate) async fn confirm_write_on_disks(
        &self,
        key: &str,
        written: Option<&CasOutcome>,
        concern: Concern,
        within: Duration,
    ) -> Result<Vec<String>, NotOnDisks> {
        let gossip = self.system.gossip_store().cloned().filter(|_| self.primary_store() == StoreKind::Memberlist);
        let Some(gossip) = gossip else { return Ok(Vec::new()) };

        let remaining = self.store_unshared_removal(&gossip, key, within).await;
        let within = remaining.map_err(|error| NotOnDisks::NotStored(error.to_string()))?;
        let own = NodeName::from(self.gossip_name());
        let now = self.now();
        let claim = gossip.read(|store| {
            let is_known = store.holds_value(key) || store.has_keyless_removal(now, key);
            is_known.then(|| store.claim(now, key, written))
        });
        let claim = claim.ok_or_else(|| NotOnDisks::NoValue(key.to_owned()))?;

        let candidates = self.candidates(&gossip);
        let able = candidates.disks.clone();
        let tally = Tally::new(&gossip, key, concern, candidates, able);

        let name = key.to_owned();
        let request = move |gossip: &GossipShared, claim: &Claim, round: Vec<NodeName>, id: u64| {
            let Some(bytes) = gossip.read(|store| store.save_request(gossip.now(), own.clone(), claim, id)) else {
                return;
            };
            for to in round {
                match gossip.disk.get().filter(|_| to == own) {
                    Some(link) => link.saves.send(SaveKey { key: Some(name.clone()), id }),
                    None => gossip.send_compact(Outbound::ToMember { to, bytes: bytes.clone() }),
                }
            }
        };
        let tally = self.collect(gossip, claim, tally, request, within).await;
        let tally = tally.map_err(|_| NotOnDisks::Discarded(key.to_owned()))?;
        if tally.is_enough() { Ok(tally.by.into_keys().collect()) } else { Err(too_few(tally)) }
    }

    /// Returns the deleted keys under `prefix` whose deletes can be confirmed on disks.
    #[cfg(feature = "http")]
    pub(crate) fn confirmable_deletes(&self, prefix: &str) -> Vec<String> {
        let contents = self.system.contents().filter(|_| self.primary_store() == StoreKind::Memberlist);
        contents.map(|contents| contents.deleted_under(prefix)).unwrap_or_default()
    }
}

fn too_few(tally: Tally) -> NotOnDisks {
    let is_able = |name: &String| tally.able().any(|able| able.as_str() == name);
    let (mut silent, without_disk): (Vec<_>, Vec<_>) = tally.silent().partition(is_able);
    silent.extend(tally.failed());
    NotOnDisks::too_few(tally.concern, tally.by.into_keys().collect(), silent, without_disk)
}
