//! The operator's declaration that a node has left a migration for good.

use annulus_core::kv::{StoreError, StoreName};

use super::Node;
use super::resolve::ResolveError;
use crate::actors::protocol::{PlanDeparture, Resolved};
use crate::task;

impl Node {
    /// Declares that the node `id`, which vanished during a migration, has stopped for good.
    ///
    /// A flipped node that vanishes keeps the repair of values off, and the problem `flipped_node_missing` names it.
    /// After this call, repair resumes once the stores are equal. The call changes no value and no ring. A node that
    /// returns takes part again.
    ///
    /// # Errors
    /// Returns [`ResolveError`] if this node has one store or is an observer, if `id` is unknown or still running, or
    /// if the primary store fails.
    pub async fn forget_migrating_node(&self, id: &str) -> Result<(), ResolveError> {
        let Some((shared, mirror)) = self.system.mirror.clone().zip(self.system.mirror_actor.clone()) else {
            return Err(ResolveError::Refused("this node has only one store (kv.store is not multi)".to_owned()));
        };
        let Some(key) = shared.config.record_key.clone() else {
            return Err(ResolveError::Refused("this node is an observer (node.observer); use another node".to_owned()));
        };

        let node = id.to_owned();
        let closed = || ResolveError::Store(StoreError::Closed(StoreName::MULTI));
        let work = async move {
            let primary = shared.view.load().primary;
            let stored = shared.read(primary, &key).await?;
            let planned = mirror.send(PlanDeparture { node, stored }).await.map_err(|_| closed())?;
            shared.side(primary).join(&key, planned.map_err(ResolveError::Refused)?).await?;

            // The mirror passes the record on to the secondary, which may be down now.
            mirror.do_send(Resolved);
            Ok(())
        };
        task::spawn_on(&self.system.handle, work).await.unwrap_or(Err(closed()))
    }
}
