//! Pauses and resumes a table's placement by load.

use super::router::POLL_INTERVAL;
use super::{ShardError, ShardRouter};

impl ShardRouter {
    /// Pauses or resumes [balancing](super::ShardingBuilder::balance_by_load) for the whole table, and waits until
    /// every live participant has confirmed that. There is no built-in timeout, and dropping the future undoes nothing.
    ///
    /// A pause keeps the placement as it is. Moves in progress finish, and shards still move when instances come and
    /// go. The pause outlasts a rolling restart, but a stop of all participants can end it.
    ///
    /// # Errors
    /// Returns [`ShardError::Balancing`] if this node does not take part in balancing or an opposite request has
    /// overridden this one, and [`ShardError::Closed`] if this node ends or leaves the table first.
    pub async fn set_balancing_paused(&self, paused: bool) -> Result<(), ShardError> {
        self.while_joined(ShardError::Balancing, async {
            let (registry, _) = self.ring.sharding();
            self.table.machine.lock().set_balancing_paused(registry.env.now().unix, paused)?;
            loop {
                let agreed = self.table.machine.lock().agreed_pause();
                match agreed {
                    Some(agreed) if agreed == paused => return Ok(()),
                    Some(_) => return Err("an opposite request has overridden this one; try again".to_owned()),
                    None => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        })
        .await
    }
}
