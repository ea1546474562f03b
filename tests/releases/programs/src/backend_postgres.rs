//! An Annulus backend for PostgreSQL. See `docs/backends.md`.
//!
//! Each key is a row of the table `annulus_kv`, which the backend creates. Deleting a key clears its value but keeps
//! the row, so the version keeps increasing when the key is created again. The backend has no notifications, so Annulus
//! polls it.
//!
//! This example connects without TLS. To add TLS, replace `NoTls` with a connector for `tokio-postgres`.
//!
//! ```no_run
//! # async fn example(config: annulus::Config) -> Result<(), annulus::stores::backend::BackendError> {
//! let postgres = crate::backend_postgres::PostgresBackend::new("postgresql://annulus@db.internal/rings")?;
//! let node = annulus::Node::builder(config).backend("postgres", postgres).start().await?; // with `kv.store: postgres`
//! # Ok(())
//! # }
//! ```

use std::sync::Arc;
use std::time::Duration;

use annulus::stores::backend::{
    Backend, BackendError, BackendFuture, Batch, Capabilities, Consistency, Refusal, Versioned,
};
use tokio::sync::Mutex;
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Config, Error, NoTls, Row};

/// Session settings. The timeout keeps a blocked statement from stalling the connection, and `synchronous_commit` makes
/// acknowledged writes durable.
const SESSION: &str = "
    SET statement_timeout = '5s';
    SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";
/// Creates the table if it is missing. The advisory lock serialises nodes that start together. This avoids
/// `CREATE TABLE IF NOT EXISTS`, which needs the CREATE privilege even if the table exists.
const SCHEMA: &str = r#"
    SELECT pg_advisory_xact_lock(hashtext('annulus_kv'));
    DO $$ BEGIN IF to_regclass('annulus_kv') IS NULL THEN
        CREATE TABLE annulus_kv (key text COLLATE "C" PRIMARY KEY, value bytea, version bigint NOT NULL);
    END IF; END $$;
"#;
const GET: &str = "SELECT value, version FROM annulus_kv WHERE key = $1 AND value IS NOT NULL";
const GET_MANY: &str = "
    SELECT value, version FROM unnest($1::text[]) WITH ORDINALITY AS wanted (name, number)
    LEFT JOIN annulus_kv ON key = name ORDER BY number";
const LIST: &str = "SELECT key, version FROM annulus_kv WHERE starts_with(key, $1) AND value IS NOT NULL";
const CREATE: &str = "
    INSERT INTO annulus_kv AS stored VALUES ($1, $2, 1)
    ON CONFLICT (key) DO UPDATE SET value = $2, version = stored.version + 1 WHERE stored.value IS NULL
    RETURNING version";
const UPDATE: &str = "
    UPDATE annulus_kv SET value = $2, version = version + 1 WHERE key = $1 AND version = $3 AND value IS NOT NULL
    RETURNING version";
const DELETE: &str = "UPDATE annulus_kv SET value = NULL WHERE key = $1 AND value IS NOT NULL";
const DELETE_IF: &str =
    "UPDATE annulus_kv SET value = NULL WHERE key = $1 AND version = $2 AND value IS NOT NULL RETURNING version";

/// How long a connection attempt may take, and how long sent data may stay unacknowledged.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A backend for one PostgreSQL database.
pub struct PostgresBackend {
    config: Config,
    client: Mutex<Option<Arc<Client>>>,
}

impl PostgresBackend {
    /// Creates a backend for a URL such as `postgresql://user:password@host/database`. It connects on first use.
    ///
    /// # Errors
    /// Fails if the URL is invalid.
    pub fn new(url: &str) -> Result<Self, Error> {
        let mut config: Config = url.parse()?;
        config.connect_timeout(TIMEOUT).tcp_user_timeout(TIMEOUT);
        // After a failover, the old primary can return as a standby, which serves stale reads.
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        Ok(Self { config, client: Mutex::new(None) })
    }

    /// Returns the shared client. Connects if there is no open connection.
    async fn client(&self) -> Result<Arc<Client>, Error> {
        let mut current = self.client.lock().await;
        if let Some(client) = current.as_ref().filter(|client| !client.is_closed()) {
            return Ok(client.clone());
        }
        let (client, connection) = self.config.connect(NoTls).await?;
        // If the connection fails, the client's requests fail too.
        tokio::spawn(connection);
        client.batch_execute(SESSION).await?;
        client.batch_execute(SCHEMA).await?;
        Ok(current.insert(Arc::new(client)).clone())
    }

    async fn query(&self, statement: &str, parameters: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, BackendError> {
        self.client().await.map_err(classify)?.query(statement, parameters).await.map_err(classify)
    }
}

impl Backend for PostgresBackend {
    fn capabilities(&self) -> Capabilities {
        // A primary with `synchronous_commit = on` is linearizable, unless it can fail over to an asynchronous standby.
        // An index entry, and therefore a key, is limited to about 2,700 bytes.
        Capabilities::default()
            .linearizable(true)
            .max_key_size(2048)
            .max_value_size(256 << 20)
            .max_batch(64)
            .poll_interval(Duration::from_millis(500))
    }

    fn get<'a>(&'a self, key: &'a str, _: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move {
            let Some(row) = self.query(GET, &[&key]).await?.pop() else { return Ok(None) };
            Ok(Some(Versioned { value: row.try_get("value")?, version: version(&row)? }))
        })
    }

    fn get_many<'a>(&'a self, keys: &'a [&'a str], _: Consistency) -> BackendFuture<'a, Batch> {
        Box::pin(async move {
            let rows = self.query(GET_MANY, &[&keys]).await?;
            let reads = rows.iter().map(|row| {
                let Some(value) = row.try_get("value")? else { return Ok(None) };
                Ok(Some(Versioned { value, version: version(row)? }))
            });
            Ok(reads.collect())
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, _: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move {
            let mut keys: Vec<(String, Option<u64>)> = Vec::new();
            for row in self.query(LIST, &[&prefix]).await? {
                keys.push((row.try_get("key")?, Some(version(&row)?)));
            }
            Ok(keys)
        })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move {
            let expected = expected.map(i64::try_from).transpose()?;
            let rows = match expected {
                None => self.query(CREATE, &[&key, &value]).await?,
                Some(expected) => self.query(UPDATE, &[&key, &value, &expected]).await?,
            };
            rows.first().map(version).transpose()
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        Box::pin(async move { self.query(DELETE, &[&key]).await.map(drop) })
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        Box::pin(async move {
            let version = i64::try_from(version)?;
            Ok(!self.query(DELETE_IF, &[&key, &version]).await?.is_empty())
        })
    }
}

fn version(row: &Row) -> Result<u64, BackendError> {
    Ok(u64::try_from(row.try_get::<_, i64>("version")?)?)
}

/// Converts a PostgreSQL error. A missing permission, or a key with a NUL character, is reported as a refused request.
fn classify(error: Error) -> BackendError {
    let permanent = [SqlState::INSUFFICIENT_PRIVILEGE, SqlState::CHARACTER_NOT_IN_REPERTOIRE];
    match error.as_db_error() {
        Some(cause) if permanent.contains(cause.code()) => Refusal(cause.message().to_owned()).into(),
        _ => error.into(),
    }
}
