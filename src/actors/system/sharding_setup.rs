//! Starts the sharding actor when the application starts its first shard table.

use std::sync::Arc;

use super::spawner::Spawner;
use crate::actors::sharding::Sharder;
use crate::actors::sharding::registry::Registry;
use crate::actors::supervision::exit::ended;
use crate::task;

pub(super) fn start_on_demand(spawner: Spawner, registry: Arc<Registry>) {
    task::spawn_local(async move {
        let mut exit = spawner.tree.exit();
        tokio::select! {
            biased;
            _ = ended(&mut exit) => {}
            () = registry.wake.notified() => drop(spawner.spawn("sharding", Sharder::new(registry.clone()))),
        }
        // A table that is added while the node ends has no task that would end it.
        ended(&mut exit).await;
        registry.tables().iter().for_each(|table| table.ended.cancel());
    });
}
