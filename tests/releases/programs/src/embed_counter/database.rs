//! Fenced writes to PostgreSQL: the database rejects writes from a shard's former owners.
//!
//! The table `shards` holds the highest epoch of each shard. A new owner raises that epoch before it reads the
//! counters. A write succeeds only if the stored epoch equals the writer's. So each write of an old owner is either
//! seen by the new owner or rejected.

use std::rc::Rc;
use std::time::Duration;

use annulus::sharding::OwnedShard;
use anyhow::{Result, ensure};
use tokio::sync::Mutex;
use tokio_postgres::{Client, Config, NoTls};

use crate::embed_counter::storage::Values;

/// The lock serialises instances that start together, because concurrent `CREATE TABLE` statements can fail.
const SCHEMA: &str = "
    SELECT pg_advisory_xact_lock(hashtext('counters'));
    CREATE TABLE IF NOT EXISTS shards (shard bigint PRIMARY KEY, epoch bigint NOT NULL);
    CREATE TABLE IF NOT EXISTS counters (shard bigint, name text, value bigint NOT NULL, PRIMARY KEY (shard, name));";

const RAISE_EPOCH: &str = "
    INSERT INTO shards VALUES ($1, $2) ON CONFLICT (shard) DO UPDATE SET epoch = $2 WHERE shards.epoch < $2";

const READ: &str = "SELECT name, value FROM counters WHERE shard = $1";

/// `FOR SHARE` makes [`RAISE_EPOCH`] wait until this write has committed. Without it, the write could pass the check,
/// and commit after the new owner has read the counters.
const WRITE: &str = "
    WITH fence AS (SELECT shard FROM shards WHERE shard = $1 AND epoch = $2 FOR SHARE)
    INSERT INTO counters SELECT shard, $3::text, $4::bigint FROM fence
    ON CONFLICT (shard, name) DO UPDATE SET value = excluded.value";

/// How long a connection attempt may take, and how long sent data may stay unacknowledged.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A connection that all shards of this instance share. A busy service would use a pool.
pub(crate) struct Database {
    config: Config,
    client: Mutex<Option<Rc<Client>>>,
}

impl Database {
    /// Connects, and creates the tables.
    pub(crate) async fn connect(url: &str) -> Result<Self> {
        let mut config: Config = url.parse()?;
        config.connect_timeout(TIMEOUT).tcp_user_timeout(TIMEOUT);
        let database = Self { config, client: Mutex::new(None) };
        database.client().await?.batch_execute(SCHEMA).await?;
        Ok(database)
    }

    /// Locks out the shard's earlier owners, and returns its counters.
    pub(crate) async fn take_over(&self, shard: &OwnedShard) -> Result<Values> {
        let client = self.client().await?;
        let (id, epoch) = fencing_token(shard)?;
        let raised = client.execute(RAISE_EPOCH, &[&id, &epoch]).await?;
        ensure!(raised == 1, "the database has seen a later epoch of shard {id} than {epoch}");
        Ok(client.query(READ, &[&id]).await?.iter().map(|row| (row.get(0), row.get(1))).collect())
    }

    /// Sets a counter, unless the shard has a later owner.
    pub(crate) async fn write(&self, shard: &OwnedShard, name: &str, value: i64) -> Result<()> {
        let (id, epoch) = fencing_token(shard)?;
        let written = self.client().await?.execute(WRITE, &[&id, &epoch, &name, &value]).await?;
        ensure!(written == 1, "the write was fenced: shard {id} has a later epoch than {epoch}");
        Ok(())
    }

    /// Returns the open connection, or makes a new one.
    async fn client(&self) -> Result<Rc<Client>> {
        let mut current = self.client.lock().await;
        if let Some(client) = current.as_ref().filter(|client| !client.is_closed()) {
            return Ok(client.clone());
        }
        let (client, connection) = self.config.connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(current.insert(Rc::new(client)).clone())
    }
}

/// Returns the shard's number and epoch as `bigint` values.
fn fencing_token(shard: &OwnedShard) -> Result<(i64, i64)> {
    Ok((shard.id().into(), shard.epoch().try_into()?))
}
