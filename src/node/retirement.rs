//! Collects the evidence on whether a migration's old store is still in use.

use std::time::Duration;

use annulus_core::claims::lease_record::{Lane, Record};
use annulus_core::claims::{BOARD_CODEC, Board, board_codec};
use annulus_core::guide::Stage;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::{Store, StoreError, StoreKind};
use annulus_core::migration::data_loss::VolatileNodes;
use annulus_core::migration::retirement::{Retirement, Survey, TableSurvey};
use annulus_core::migration::{Peer, Side, TableKey, TablePart};
use annulus_core::ring::Desc;
use annulus_core::wire::message::MemberState;

use super::Node;
use crate::actors::migration::mirror::shared::MirrorShared;

/// The time for all reads from one store. A status request must not wait long for a store that is down.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Lists everything in the fleet that still uses the migration's old store: rings, values and leases. Returns
    /// `None` if `kv.store` is not `multi`.
    ///
    /// The old store is that of the guided migration, or else `kv.multi.primary`. The call reads both stores, for at
    /// most four seconds. Anything that it cannot check is listed as unknown. It does not detect other observers, or
    /// clients outside gossip that only read, or that write outside `kv.prefix`.
    ///
    /// If the new store is gossip, the result also warns of values that are not durable. It covers the prefixes that
    /// this node has registered.
    pub async fn retirement(&self) -> Option<Retirement> {
        let mirror = self.system.mirror.as_ref()?;
        let is_reversed = self.guided_move().is_some_and(|guided| guided.from == mirror.config.name(Side::B));
        let old = mirror.side(if is_reversed { Side::B } else { Side::A });
        let primary = mirror.side(mirror.view.load().primary);
        let mut survey = self.survey_nodes().await;

        let to_gossip = mirror.config.name(if is_reversed { Side::A } else { Side::B }) == StoreKind::Memberlist;
        let volatile = VolatileNodes::among(&self.members().list, &survey.unreachable).filter(|_| to_gossip);
        let data_loss = async { volatile?.evaluate(in_time(&*primary, self.prefixes_with_values(&*primary)).await) };
        let surveyed = in_time(&*old, self.survey_old_store(mirror, &*old, &mut survey));
        let (data_loss, surveyed) = tokio::join!(data_loss, surveyed);
        survey.data_loss = data_loss;
        survey.errors.extend(surveyed.err());

        // Gossip and a node's memory cannot hold leases.
        if !matches!(old.name().built_in(), Some(StoreKind::Memberlist | StoreKind::InMemory)) {
            let error = in_time(&*primary, self.survey_claims(&*primary, &mut survey)).await.err();
            survey.errors.extend(error);
        }
        Some(survey.evaluate(old.name()))
    }

    async fn survey_nodes(&self) -> Survey {
        let members = self.members();
        let mut survey = Survey { peers: Peer::live(&members.list), ..Survey::default() };
        let dead = members.list.iter().filter(|one| one.state == MemberState::Dead && !one.is_observer());
        survey.unreachable.extend(dead.map(|one| one.name.to_string()));
        if let Some((guide, _)) = &self.system.guide {
            let fleet = guide.fleet().await;
            let acks = fleet.nodes.into_iter().filter_map(|(name, ack)| Some((name, ack?.stage >= Stage::Sealed)));
            survey.sealed.extend(acks);
            survey.unreachable.extend(fleet.gone);
        }
        survey.sealed.insert(self.gossip_name().to_owned(), self.stage() >= Some(Stage::Sealed));
        for ring in self.rings() {
            let snapshot = ring.snapshot();
            for (instance, heartbeat) in snapshot.heartbeats() {
                let group = if heartbeat.fresh { &mut survey.live } else { &mut survey.unreachable };
                group.insert(instance.id.to_string());
            }
        }
        survey
    }

    async fn survey_old_store(
        &self,
        mirror: &MirrorShared,
        old: &dyn Store,
        survey: &mut Survey,
    ) -> Result<(), StoreError> {
        let keys = old.list_latest(&self.config().kv.full_key("")).await?;
        for (key, table) in table_keys(&keys, TablePart::Leases) {
            let Some(bytes) = old.get_bytes(key).await? else { continue };
            match Record::decode(Lane::Table, &bytes) {
                Ok(record) => entry(survey, table).is_open = !record.is_closed(),
                Err(reason) => _ = survey.errors.insert(format!("the lease table {key} is invalid: {reason}")),
            }
        }
        survey.other_keys = mirror.unmirrored(keys);
        for ring in &self.system.rings {
            let stored = old.get_latest(&ring.shared.key).await?;
            let Some(desc) = stored.as_ref().and_then(|stored| stored.value.downcast_ref::<Desc>()) else { continue };
            let since = self.now().unix.saturating_sub(ring.config.heartbeat_timeout).as_secs();
            let fresh = desc.live().filter(|(_, one)| u64::try_from(one.timestamp).is_ok_and(|at| at >= since));
            survey.heartbeats.extend(fresh.map(|(id, _)| id.to_string()));
        }
        Ok(())
    }

    async fn prefixes_with_values(&self, primary: &dyn Store) -> Result<Vec<String>, StoreError> {
        let codecs = &self.system.codecs;
        let mut prefixes = Vec::new();
        for scope in Scope::all(codecs) {
            let keys = primary.list_latest(&scope.name).await?;
            if keys.iter().any(|key| Scope::of_key(codecs, key).as_ref() == Some(&scope)) {
                prefixes.push(scope.name);
            }
        }
        Ok(prefixes)
    }

    /// Reads the claims of all shard tables, including those that this node does not run.
    async fn survey_claims(&self, primary: &dyn Store, survey: &mut Survey) -> Result<(), StoreError> {
        // A node relays the claims of only a limited number of tables that it does not run.
        if let Some(gossip) = self.system.gossip_store() {
            for key in gossip.contents.unknown_keys(self.now().mono, BOARD_CODEC) {
                survey.errors.insert(format!("this node does not store the claims {key}; query a node of that table"));
            }
        }
        let keys = primary.list_latest(&self.config().kv.full_key("")).await?;
        for (key, table) in table_keys(&keys, TablePart::Claims) {
            let value = if self.system.codecs.for_key(key).is_some() {
                primary.get_latest(key).await?.map(|stored| stored.value)
            } else {
                let decoded = primary.get_bytes(key).await?.map(|bytes| board_codec().decode(&bytes));
                decoded.transpose().map_err(|error| StoreError::of_decoding(key, error))?
            };
            let Some(board) = value.as_ref().and_then(|value| value.downcast_ref::<Board>()) else { continue };
            // The claim of a crashed process outlasts the removal of its instance.
            let ring = self.system.rings.iter().find(|ring| *ring.shared.key == *table.ring);
            let is_in_ring = |id: &str| ring.is_none_or(|ring| ring.shared.snapshot.load().instance(id).is_some());
            let claims = board.iter().filter(|(id, _)| is_in_ring(id));
            entry(survey, table).participants = claims.filter_map(|(id, claim)| claim.lease_participant(id)).collect();
        }
        Ok(())
    }
}

/// Runs reads from `store`, and returns the reason if they fail or time out.
async fn in_time<T>(store: &dyn Store, reads: impl Future<Output = Result<T, StoreError>>) -> Result<T, String> {
    let result = tokio::time::timeout(TIMEOUT, reads).await;
    let result = result.unwrap_or_else(|_| Err(StoreError::timeout(store.name(), TIMEOUT)));
    result.map_err(|error| format!("the keys in {} could not be checked: {error}", store.name()))
}

fn table_keys(keys: &[String], part: TablePart) -> Vec<(&str, TableKey<'_>)> {
    keys.iter().filter_map(|key| Some((key.as_str(), TableKey::parse(key).filter(|one| one.part == part)?))).collect()
}

fn entry<'a>(survey: &'a mut Survey, key: TableKey<'_>) -> &'a mut TableSurvey {
    survey.tables.entry((key.ring.to_owned(), key.table.to_owned())).or_default()
}
