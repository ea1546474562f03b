//! Starts the sharding actor when the application starts its first shard table.

use std::sync::Arc;

use super::spawner::Spawner;
use crate::actors::diagnostics::exit::ended;
use crate::actors::sharding::Sharder;
use crate::actors::sharding::registry::Registry;
use crate::task;

pub(super) fn start_on_demand(spawner: Spawner, registry: Arc<Registry>) {
    task::spawn_local(async move {
        let mut exit = spawner.tree.exit();
        tokio::select! {
            biased;
            _ = ended(&mut exit) => {}
            () = registry.wake.notified() => drop(spawner.spawn("sharding", Sharder::new(registry.clone()))),
        }
        // Cancel all tables when the node ends. A table that was added during shutdown has no other task to do that.
        ended(&mut exit).await;
        registry.tables().iter().for_each(|table| table.ended.cancel());
    });
}
