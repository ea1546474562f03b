//! Moves a table's leases to another store.

use annulus_core::sharding::{Input, LeaseOrder, LeaseStatus};

use super::router::POLL_INTERVAL;
use super::{ShardError, ShardRouter};

impl ShardRouter {
    /// Moves the table's leases to the store `to` while its shards keep running, and waits until no participant uses
    /// the old store. Every participant needs both stores in `kv.lease_stores`.
    ///
    /// The participants finish a move by themselves, even if this future is dropped or this node ends. Call this again,
    /// on any participant, to keep waiting. There is no built-in timeout, and [`ShardRouter::status`] shows the progress.
    ///
    /// # Errors
    /// Returns [`ShardError::LeaseMove`] if the move cannot begin or is cancelled, and [`ShardError::Closed`] if this
    /// node ends or leaves the table first.
    pub async fn move_leases(&self, to: &str) -> Result<(), ShardError> {
        self.begin_lease_move(to, false).await?;
        self.while_joined(ShardError::LeaseMove, async {
            loop {
                match self.lease_status() {
                    Some(status) if status.has_moved_to(to) => return Ok(()),
                    Some(status) if status.stays_outside(to) => return Err("the move was cancelled".to_owned()),
                    _ => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        })
        .await
    }

    /// Checks that [`ShardRouter::move_leases`] could begin. Reads both stores from this node, and writes nothing.
    ///
    /// # Errors
    /// As [`ShardRouter::move_leases`].
    pub async fn check_lease_move(&self, to: &str) -> Result<(), ShardError> {
        self.begin_lease_move(to, true).await
    }

    /// Cancels the move of the table's leases, if one is in progress.
    ///
    /// # Errors
    /// Returns [`ShardError::LeaseMove`] if the old store is unreachable or the leases have left it meanwhile, and
    /// [`ShardError::Closed`] if this node ends or leaves the table first.
    pub async fn cancel_lease_move(&self) -> Result<(), ShardError> {
        let store = || self.lease_status().and_then(|status| status.store);
        let before = store();
        self.order(LeaseOrder::Cancel).await?;
        match before.zip(store()) {
            Some((old, new)) if old != new => {
                Err(ShardError::LeaseMove(format!("the leases are already in {new}; move them back to {old} instead")))
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn begin_lease_move(&self, to: &str, dry_run: bool) -> Result<(), ShardError> {
        self.order(LeaseOrder::Move { to: to.to_owned(), dry_run }).await
    }

    fn lease_status(&self) -> Option<LeaseStatus> {
        self.table.machine.lock().lease_status()
    }

    async fn order(&self, order: LeaseOrder) -> Result<(), ShardError> {
        self.while_joined(ShardError::LeaseMove, async {
            let (number, outcome) = self.table.orders.open();
            self.table.send(Input::Order(number, order));
            outcome.await.map_err(|error| error.to_string())?
        })
        .await
    }
}
