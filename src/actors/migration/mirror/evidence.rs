//! Supplies the migration core with the data for evaluating its gates (the preconditions for a flip), and announces
//! this node's mirror setting to the other members.

use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use annulus_core::kv::beacons::BEACONS_KEY;
use annulus_core::kv::gossip::durability::Primary;
use annulus_core::kv::{StoreError, StoreKind, StoreName};
use annulus_core::migration::data_loss::{DiskCheck, DiskObjections};
use annulus_core::migration::procedures::Host as _;
use annulus_core::migration::{Input, MultiConfig, Objection, Peer, Side, TableKey, lacks_atomic_delete};
use annulus_core::swim::Mirroring;

use super::Mirror;
use super::shared::MirrorShared;
use crate::actors::gossip::catch_up::Keys;
use crate::actors::protocol::SetMeta;

/// Maximum interval between listings of the keys under `kv.prefix`.
const LIST_INTERVAL: Duration = Duration::from_secs(30);

/// The directory, under `kv.prefix`, that holds a guided migration's own keys.
pub(crate) const GUIDE_KEYS: &str = "annulus-migration/";

impl Mirror {
    /// Passes the state of the gate `disks` to the core, and the live members if they changed.
    pub(super) fn update_members(&mut self, ctx: &mut Context<Self>) {
        let Some(members) = self.shared.members.as_ref().map(|members| members.load_full()) else { return };
        let MultiConfig { primary, secondary, .. } = self.shared.config;
        let disks = DiskObjections {
            flip: self.shared.disk_objection(primary, secondary, false),
            seal: self.shared.disk_objection(primary, secondary, true),
        };
        self.core.handle(self.shared.env.now(), Input::Disks(disks));
        if self.members.replace(members.clone()).is_none_or(|before| !Arc::ptr_eq(&before, &members)) {
            self.input(Input::Members(Peer::live(&members.list)), ctx);
        }
    }

    /// Announces the mirror setting if it changed.
    pub(super) fn announce(&mut self, mirrors: bool) {
        if let Some(membership) = self.shared.announce.as_ref()
            && self.announced.replace(mirrors) != Some(mirrors)
        {
            membership.do_send(SetMeta::Mirroring(if mirrors { Mirroring::On } else { Mirroring::Off }));
        }
    }

    /// Announces whether a central store is the primary. That makes all members drop their old tombstones, so a node
    /// that does not know its primary yet announces nothing.
    pub(super) fn announce_primary(&mut self) {
        let is_central = self.shared.config.name(self.core.view().primary) != StoreKind::Memberlist;
        if let Some(membership) = self.shared.announce.as_ref()
            && self.core.knows_primary()
            && self.announced_central.replace(is_central) != Some(is_central)
        {
            membership.do_send(SetMeta::CentralPrimary(is_central));
            if let Some(disk) = self.shared.gossip.as_ref().and_then(|gossip| gossip.disk.get()) {
                *disk.primary.lock() = Some(if is_central { Primary::Central } else { Primary::Gossip });
            }
        }
    }

    /// Finds the custom stores without a conditional delete, by deleting a key that no node writes.
    pub(super) fn probe_deletes(&self, ctx: &mut Context<Self>) {
        let Some(record_key) = &self.shared.config.record_key else { return };
        for side in [Side::A, Side::B].into_iter().filter(|side| self.shared.config.name(*side).is_custom()) {
            let store = self.shared.side(side);
            let key = format!("{record_key}-probe");
            let probe = async move { store.replace(&key, 1, None).await };
            ctx.spawn(probe.into_actor(self).map(move |result, this, ctx| {
                if result.is_err_and(|error| lacks_atomic_delete(&error)) {
                    this.input(Input::LacksAtomicDelete(side), ctx);
                }
            }));
        }
    }

    /// Lists the primary's unmirrored keys if this node mirrors and a listing is due.
    pub(super) fn list_unmirrored(&mut self, ctx: &mut Context<Self>) {
        let view = self.core.view();
        let now = self.shared.env.instant();
        let store = self.shared.config.name(view.primary);
        if !view.mirror_enabled || self.listed.is_some_and(|due| now < due) {
            return;
        }
        self.listed = Some(now + LIST_INTERVAL.min(self.shared.config.heartbeat_timeout / 2));
        let shared = self.shared.clone();
        let list = async move { shared.unmirrored_keys(view.primary).await.map_err(|error| error.to_string()) };
        ctx.spawn(list.into_actor(self).map(move |keys, this, ctx| this.input(Input::Unmirrored { store, keys }, ctx)));
    }
}

impl MirrorShared {
    /// Evaluates the gate `disks` for the flip from `from` to `to`, or for the seal if that flip is over.
    pub(crate) fn disk_objection(&self, from: StoreName, to: StoreName, has_flipped: bool) -> Option<Objection> {
        let gossip = self.gossip.as_ref().filter(|gossip| self.config.needs_disk && gossip.contents.has_values())?;
        let saving = gossip.catch_up.saving(Keys::Prefix(""));
        DiskCheck { saving, from, to, has_flipped, is_development: self.config.is_development }.objection()
    }

    /// Lists the keys under `kv.prefix` in the store `side`, keeping only those that this node neither mirrors nor
    /// compares.
    pub(crate) async fn unmirrored_keys(&self, side: Side) -> Result<Vec<String>, StoreError> {
        let Some(prefix) = &self.config.shared_prefix else { return Ok(Vec::new()) };
        let store = self.side(side);
        Ok(self.unmirrored(self.within(side, self.config.request_timeout(), store.list_latest(prefix)).await?))
    }

    /// Removes the keys that the migration accounts for. These include the shard tables of this node's rings: their
    /// participants mirror the claims, and leases move separately.
    pub(crate) fn unmirrored(&self, mut keys: Vec<String>) -> Vec<String> {
        let guide = format!("{}{GUIDE_KEYS}", self.config.shared_prefix.as_deref().unwrap_or_default());
        let is_of_table = |key: &str| TableKey::parse(key).is_some_and(|table| self.codecs.is_mirrored(table.ring));
        // A key that ends with a slash is a folder in Consul.
        let holds_data = |key: &str| key != BEACONS_KEY && !key.starts_with(&guide) && !key.ends_with('/');
        keys.retain(|key| holds_data(key) && !self.codecs.is_mirrored(key) && !is_of_table(key));
        keys
    }
}
