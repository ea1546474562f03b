//! Keeps operations away from values that have not been restored yet, and exchanges that state with the other members.

use annulus_core::kv::codec::Scope;
use annulus_core::kv::{StoreError, StoreName};
use annulus_core::migration::{Admission, Coverage};
use annulus_core::swim::Trailer;

use super::Mirror;
use super::shared::MirrorShared;
use crate::actors::gossip::catch_up::Keys;
use crate::actors::protocol::SetMeta;

impl Mirror {
    /// Publishes the core's admission. An admitted operation follows the view, so the view must be published first.
    pub(super) fn publish_admission(&mut self) {
        let admission = self.core.admission();
        if *self.shared.admission.borrow() != admission {
            self.shared.admission.send_replace(admission);
        }

        let may_lack = self.core.may_lack_values();
        if let Some(membership) = &self.shared.announce
            && self.announced_lack.replace(may_lack) != Some(may_lack)
        {
            membership.do_send(SetMeta::MayLackValues(may_lack));
        }
    }

    /// Passes the members' announcements to the core, while it decides whether it needs a restore.
    pub(super) fn update_restoring_peers(&mut self) {
        let is_deciding = self.shared.admission.borrow().coverage == Coverage::Unknown;
        let Some(members) = self.shared.members.as_ref().filter(|_| is_deciding) else { return };

        // The list includes this node, which has made the same announcement since it started.
        let members = members.load();
        let mut live = members.list.iter().filter(|member| member.is_live() && !member.is_observer());
        let may_lack = live.all(|member| Trailer::of(&member.announced).is_some_and(|trailer| trailer.may_lack_values));
        self.core.set_peers_may_lack_values(may_lack);
    }
}

impl MirrorShared {
    /// Waits until the keys are restored. Fails if the restore is overdue or the node stops.
    pub(crate) async fn admit(&self, keys: Keys<'_>) -> Result<(), StoreError> {
        // The rare wait is boxed, so that it does not enlarge the future of every operation.
        if self.is_restored(keys) { Ok(()) } else { Box::pin(self.wait_for_restore(keys, true)).await }
    }

    /// Like [`Self::admit`], but keeps waiting for an overdue restore.
    pub(crate) async fn admit_watch(&self, keys: Keys<'_>) -> Result<(), StoreError> {
        self.wait_for_restore(keys, false).await
    }

    /// Returns whether the primary is known to be complete for these keys.
    pub(crate) fn is_restored(&self, keys: Keys<'_>) -> bool {
        self.covers(&self.admission.borrow().coverage, keys)
    }

    async fn wait_for_restore(&self, keys: Keys<'_>, may_refuse: bool) -> Result<(), StoreError> {
        let mut admissions = self.admission.subscribe();
        let mut drained = self.drained.subscribe();
        loop {
            let Admission { coverage, refusal } = admissions.borrow_and_update().clone();
            if self.covers(&coverage, keys) || (refusal.is_some() && self.is_in_primary(keys).await) {
                return Ok(());
            }
            if let Some(reason) = refusal.filter(|_| may_refuse) {
                return Err(StoreError::Unavailable { store: StoreName::MEMBERLIST, reason });
            }
            tokio::select! {
                biased;
                _ = drained.wait_for(|drained| *drained) => return Err(StoreError::Closed(StoreName::MULTI)),
                _ = admissions.changed() => {}
            }
        }
    }

    fn covers(&self, coverage: &Coverage, keys: Keys<'_>) -> bool {
        let is_covered = |scope: &Scope| coverage.includes(&scope.name) || !self.codecs.is_mirrored(&scope.name);
        *coverage == Coverage::All || keys.scopes(&self.codecs).iter().all(is_covered)
    }

    /// Returns whether the primary has a single key or its tombstone. No write creates an unrestored key, so such a key
    /// came whole from a restore or a disk.
    async fn is_in_primary(&self, keys: Keys<'_>) -> bool {
        let Keys::One(key) = keys else { return false };
        let primary = self.side(self.view.load().primary);
        primary.remembers_deletion(key) || matches!(primary.get(key).await, Ok(Some(_)))
    }
}
