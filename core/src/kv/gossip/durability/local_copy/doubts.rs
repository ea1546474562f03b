//! Raises the doubts about outdated disks, and ends those for which this copy is evidence.

use std::collections::BTreeSet;

use super::LocalCopy;
use crate::clock::Now;
use crate::kv::gossip::durability::Disk;
use crate::kv::gossip::durability::peer_copy::PeerCopies;
use crate::kv::gossip::state::State;
use crate::kv::gossip::state::doubts::{Cause, Copies, Doubt, Run};

impl LocalCopy {
    /// `live` has the checksums of the live members that hold values, including this node. `is_complete` is `false`
    /// if the copy may lack keys that a member had.
    pub(crate) fn update_doubts(
        &mut self,
        now: Now,
        state: &mut State,
        disk: Option<&Disk>,
        live: &BTreeSet<u32>,
        peers: &PeerCopies,
        is_complete: bool,
    ) {
        let lacks_members = match self.roster() {
            Some(roster) => roster.lacks_members(live),
            None => state.doubts.record.roster.members.iter().any(|node| !live.contains(node)),
        };
        let name = &self.scope.name;
        let pulled = peers.values().filter(|copy| copy.is_pulled());
        self.run = pulled.filter_map(|copy| copy.report.run).fold(self.run, u64::min);
        let run = Run { id: self.run, has_loaded: self.saved.has_loaded, lacks_members, has_peers: live.len() > 1 };
        state.doubts.runs.insert(name.clone(), run);

        for load in std::mem::take(&mut self.outdated) {
            let doubt = Doubt::new(Cause::Outdated, load.at.saturating_mul(1000), &load.node);
            state.doubts.raise(Doubt { prefix: Some(name.clone()), ..doubt });
        }

        let open = state.doubts.record.open.values();
        let refuted: Vec<Doubt> =
            open.filter(|doubt| is_complete && self.refutes(doubt, state, disk)).cloned().collect();
        if !refuted.is_empty() {
            state.doubts.end(now, |doubt| refuted.contains(doubt));
        }
    }

    /// Returns `true` if this complete copy has everything that the doubt's node held. Some of its keys are no
    /// evidence.
    fn refutes(&self, doubt: &Doubt, state: &State, disk: Option<&Disk>) -> bool {
        let Some(copies) = &doubt.copies else { return false };
        if doubt.prefix.as_ref() != Some(&self.scope.name) {
            return false;
        }

        let stayed_in_memory = self.run == copies.run;
        let was_kept = stayed_in_memory || disk.is_some_and(|disk| self.has_loaded_one_of(copies, disk));
        match doubt.cause() {
            // Another disk need not have the changes that only the damaged one confirmed before a power cut.
            Cause::SetAside => stayed_in_memory,
            Cause::Unsaved => was_kept,
            Cause::Lost => {
                let mut keys = state.entries.in_scope(&self.scope, "");
                was_kept && keys.any(|(_, slot)| slot.liveness().millis < doubt.unix_millis)
            }
            _ => false,
        }
    }

    fn has_loaded_one_of(&self, copies: &Copies, disk: &Disk) -> bool {
        let Some(record) = self.saved.loaded.as_ref().filter(|_| disk.unsaved.is_none()) else { return false };
        record.run == copies.run && record.time >= copies.since && copies.disks.contains(&disk.node)
    }
}
