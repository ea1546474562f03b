//! Refuses operations on the application's values while gossip, as the primary store, would get them wrong.
//!
//! A node that is not ready for lack of seeds has not seen the cluster's values, so it refuses reads and writes. A
//! change that reaches no disk is lost when all nodes stop, so a write needs a working disk. Neither rule applies to
//! rings, to Annulus's own records, or to the writes with which a migration copies values.

use std::sync::Arc;

use annulus_core::kv::gossip::transfer::Saving;
use annulus_core::kv::{Codecs, StoreError, StoreKind};
use annulus_core::migration::data_loss::has_disk;

use crate::actors::gossip::catch_up::Keys;
use crate::actors::gossip::client::GossipClient;
use crate::actors::membership::seed_tracker::Isolation;
use crate::actors::membership::shared::{JoinState, MembershipShared};
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::actors::system::System;

/// The kind of an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
    /// Allowed even if all disks have failed, so that a fleet with full disks can free space.
    Delete,
}

/// See the [module](self).
pub(super) struct ValueGuard {
    codecs: Arc<Codecs>,
    membership: Arc<MembershipShared>,
    mirror: Option<Arc<MirrorShared>>,
    /// The gossip store, if changes need a disk.
    durable: Option<Arc<GossipClient>>,
    /// Why this node has no disk, if its writes therefore need that of another member.
    missing_disk: Option<&'static str>,
}

impl ValueGuard {
    /// Returns `None` if no store of the node is gossip.
    pub(super) fn of(system: &System) -> Option<Self> {
        let config = &system.config;
        let gossip = system.gossip.as_ref().filter(|_| config.kv.uses_gossip())?;
        // An observer's writes fail with an error of their own.
        let needs_disk = config.memberlist.durable && !config.is_development() && !config.node.observer;
        Some(Self {
            codecs: system.codecs.clone(),
            membership: gossip.shared.clone(),
            mirror: system.mirror.clone(),
            durable: gossip.writer.clone().filter(|_| needs_disk),
            missing_disk: config.disk_obstacles().next().filter(|_| needs_disk),
        })
    }

    /// Returns `true` if the operation will neither wait in [`ValueGuard::admit`] nor be refused.
    pub(super) fn is_open(&self, keys: Keys<'_>, access: Access) -> bool {
        let is_joining = *self.membership.joined.borrow() == JoinState::Trying;
        let is_isolated = *self.membership.seed_tracker.isolation.borrow() != Isolation::None;
        let may_be_lost = self.needs_working_disk(access).is_some_and(|store| !store.is_saved(keys));
        let may_refuse = is_joining || is_isolated || may_be_lost || self.lacking_disk(access).is_some();
        !may_refuse || !self.may_read_gossip() || keys.scopes(&self.codecs).is_empty()
    }

    /// Waits until the node knows its primary store and its members, and fails if the operation is refused.
    pub(super) async fn admit(&self, keys: Keys<'_>, access: Access) -> Result<(), StoreError> {
        // The rare wait is boxed, so that it does not enlarge the future of every operation.
        if self.is_open(keys, access) { Ok(()) } else { Box::pin(self.decide(keys, access)).await }
    }

    /// Waits until a watch can be opened.
    pub(super) async fn admit_watch(&self) {
        if self.await_join().await {
            let mut isolation = self.membership.seed_tracker.isolation.subscribe();
            tokio::select! {
                biased;
                _ = isolation.wait_for(|isolation| *isolation == Isolation::None) => {}
                () = self.await_other_primary() => {}
            }
        }
    }

    /// Fails if the node reads gossip, and is not ready for lack of seeds.
    pub(super) fn check_seeds(&self) -> Result<(), StoreError> {
        match &*self.membership.seed_tracker.isolation.borrow() {
            Isolation::Unready(cause) if self.reads_gossip() => {
                let reason = format!(
                    "this node serves no values while it lacks seeds, unless memberlist.ready_without_seeds is always: \
                     {cause}"
                );
                Err(StoreError::unavailable(StoreKind::Memberlist, reason))
            }
            _ => Ok(()),
        }
    }

    async fn decide(&self, keys: Keys<'_>, access: Access) -> Result<(), StoreError> {
        self.check_seeds()?;
        if let Some(mirror) = &self.mirror {
            mirror.admit(keys).await?;
        }
        if !self.await_join().await {
            return Ok(());
        }
        let mut isolation = self.membership.seed_tracker.isolation.subscribe();
        drop(isolation.wait_for(|isolation| *isolation != Isolation::Ending).await);
        self.check_seeds()?;

        if let Some(cause) = self.lacking_disk(access) {
            let (Keys::One(key) | Keys::Prefix(key)) = keys;
            let reason = format!(
                "no member keeps values on disk, so a stop of all nodes would lose them. On this node, {cause}. To keep \
                 values only in memory, set memberlist.durable: false"
            );
            return Err(StoreError::refused(StoreKind::Memberlist, "a change", key, reason));
        }

        let Some(store) = self.needs_working_disk(access) else { return Ok(()) };
        let cause = match store.await_saving(keys).await? {
            Saving::Works => return Ok(()),
            Saving::NoDisk => "no live member has a working disk. Start one, or fix the problem disk_failed",
            Saving::LacksType | Saving::Unknown => {
                "no member with a working disk is known to have registered the value's type. Give this node a working \
                 node.data_dir"
            }
        };
        let reason = format!("a stop of all nodes would lose the change, because {cause}");
        Err(StoreError::unavailable(StoreKind::Memberlist, reason))
    }

    fn needs_working_disk(&self, access: Access) -> Option<&GossipClient> {
        self.durable.as_deref().filter(|_| access == Access::Write)
    }

    /// Waits until the primary is known and, if it is gossip, until the first join has ended. Returns whether it is.
    async fn await_join(&self) -> bool {
        if let Some(mirror) = &self.mirror {
            mirror.view.wait_for(|view| !view.waiting_for_runtime).await;
        }
        let mut joined = self.membership.joined.subscribe();
        tokio::select! {
            biased;
            () = self.await_other_primary() => false,
            _ = joined.wait_for(|joined| *joined != JoinState::Trying) => true,
        }
    }

    /// Waits until the primary is not gossip.
    async fn await_other_primary(&self) {
        let Some(mirror) = &self.mirror else { return std::future::pending().await };
        mirror.view.wait_for(|view| mirror.config.name(view.primary) != StoreKind::Memberlist).await;
    }

    /// Returns why this node has no disk, if the operation needs one and no other member has one.
    fn lacking_disk(&self, access: Access) -> Option<&'static str> {
        self.missing_disk.filter(|_| access != Access::Read && !has_disk(&self.membership.members.load().list))
    }

    /// Returns `true` if gossip is the primary, or the primary is not known yet.
    fn may_read_gossip(&self) -> bool {
        self.mirror.as_ref().is_none_or(|mirror| {
            let view = mirror.view.load();
            view.waiting_for_runtime || mirror.config.name(view.primary) == StoreKind::Memberlist
        })
    }

    /// Returns `true` if gossip is known to be the primary.
    fn reads_gossip(&self) -> bool {
        self.mirror.as_ref().is_none_or(|mirror| {
            let view = mirror.view.load();
            !view.waiting_for_runtime && mirror.config.name(view.primary) == StoreKind::Memberlist
        })
    }
}
