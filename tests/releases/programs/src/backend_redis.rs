//! An Annulus backend for Redis. See `docs/backends.md`.
//!
//! One hash holds all values and another their versions. A single counter issues the versions, so they keep increasing
//! when a key is deleted and created again. Lua scripts make each write atomic and publish the name of the changed key.
//!
//! Run Redis with `appendonly yes`, `appendfsync always` and `maxmemory-policy noeviction`. Otherwise it can lose
//! acknowledged writes and issue their versions again.
//!
//! A demoted primary keeps its connections. The backend therefore reconnects when it finds itself on a replica, so the
//! URL must lead to the current primary. That check needs Redis 6.2.
//!
//! ```no_run
//! # async fn example(config: annulus::Config) -> Result<(), annulus::stores::backend::BackendError> {
//! let redis = crate::backend_redis::RedisBackend::new("redis://redis.internal:6379")?;
//! let node = annulus::Node::builder(config).backend("redis", redis).start().await?; // with `kv.store: redis`
//! # Ok(())
//! # }
//! ```

use std::collections::HashMap;
use std::time::Duration;

use annulus::stores::backend::{
    Backend, BackendError, BackendFuture, Batch, Capabilities, Consistency, Notifications, Refusal, Versioned,
};
use futures_util::StreamExt as _;
use redis::aio::{ConnectionManager, ConnectionManagerConfig};
use redis::{Client, RedisError, Script, Value};
use tokio::sync::Mutex;

const VALUES: &str = "annulus:values";
const VERSIONS: &str = "annulus:versions";
const COUNTER: &str = "annulus:counter";
const CHANNEL: &str = "annulus:changes";

/// Parts of the messages of READONLY and MASTERDOWN, which only a replica returns.
const REPLICA_ERRORS: [&str; 2] = ["read only replica", "MASTER is down"];

/// How long a request may take before the client gives up. A node's own request timeout is at most this long.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The Lua script for a conditional write. Its arguments are the channel, the key, the value and the expected version
/// (0 for a missing key). Returns the new version, or nil on a conflict.
const WRITE: &str = r"
    if (redis.call('HGET', KEYS[2], ARGV[2]) or '0') ~= ARGV[4] then
        return false
    end
    local version = redis.call('INCR', KEYS[3])
    redis.call('HSET', KEYS[1], ARGV[2], ARGV[3])
    redis.call('HSET', KEYS[2], ARGV[2], version)
    redis.pcall('PUBLISH', ARGV[1], ARGV[2])
    return version
";

/// The Lua script that deletes a key. Its arguments are the channel, the key and optionally the expected version.
/// Returns 0 on a conflict, and 1 otherwise.
const DELETE: &str = r"
    if ARGV[3] and redis.call('HGET', KEYS[2], ARGV[2]) ~= ARGV[3] then
        return 0
    end
    redis.call('HDEL', KEYS[1], ARGV[2])
    redis.call('HDEL', KEYS[2], ARGV[2])
    redis.pcall('PUBLISH', ARGV[1], ARGV[2])
    return 1
";

/// A backend for one Redis server.
pub struct RedisBackend {
    client: Client,
    connection: Mutex<Option<ConnectionManager>>,
    write: Script,
    delete: Script,
}

impl RedisBackend {
    /// Creates a backend for a URL such as `redis://user:password@host:6379/0`. It connects on first use.
    ///
    /// # Errors
    /// Fails if the URL is invalid.
    pub fn new(url: &str) -> Result<Self, RedisError> {
        let info = redis::IntoConnectionInfo::into_connection_info(url)?;
        // Without a TCP user timeout, the connection to a host that lost power stays open for about 15 minutes.
        #[cfg(target_os = "linux")]
        let info = info.set_tcp_settings(redis::io::tcp::TcpSettings::default().set_user_timeout(TIMEOUT));
        let write = Script::new(WRITE);
        let delete = Script::new(DELETE);
        Ok(Self { client: Client::open(info)?, connection: Mutex::new(None), write, delete })
    }

    /// Returns the shared connection, which reconnects after an error.
    async fn connection(&self) -> Result<ConnectionManager, RedisError> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = &*current {
            return Ok(connection.clone());
        }
        // Annulus retries with its own backoff, so fail at once.
        let config = ConnectionManagerConfig::new()
            .set_number_of_retries(0)
            .set_connection_timeout(Some(TIMEOUT))
            .set_response_timeout(Some(TIMEOUT));
        Ok(current.insert(ConnectionManager::new_with_config(self.client.clone(), config).await?).clone())
    }

    /// Fails if the response to `HELLO` comes from a replica, whose data may be arbitrarily old.
    async fn check_role(&self, hello: HashMap<String, Value>) -> Result<(), BackendError> {
        match hello.get("role") {
            Some(Value::BulkString(role)) if role == b"replica" => Err(self.leave_replica().await),
            _ => Ok(()),
        }
    }

    /// Converts a Redis error. A missing permission is reported as a refused request.
    async fn check<T>(&self, result: Result<T, RedisError>) -> Result<T, BackendError> {
        match result {
            Err(error) if error.code() == Some("NOPERM") => Err(Refusal(error.to_string()).into()),
            // Scripts and transactions can wrap the error, so its code is not reliable.
            Err(error) if REPLICA_ERRORS.iter().any(|text| error.to_string().contains(text)) => {
                Err(self.leave_replica().await)
            }
            result => Ok(result?),
        }
    }

    async fn leave_replica(&self) -> BackendError {
        *self.connection.lock().await = None;
        "the server is a replica; reconnecting to find the primary".into()
    }

    async fn remove(&self, key: &str, expected: Option<u64>) -> Result<bool, BackendError> {
        let mut connection = self.connection().await?;
        let mut script = self.delete.key(VALUES);
        script.key(VERSIONS).arg(CHANNEL).arg(key).arg(expected);
        self.check(script.invoke_async(&mut connection).await).await
    }
}

impl Backend for RedisBackend {
    fn capabilities(&self) -> Capabilities {
        // Redis replicates asynchronously, so a failover can lose writes. Declare `linearizable` only for a single
        // server with `appendfsync always`.
        Capabilities::default().max_value_size(512 << 20).max_batch(64)
    }

    fn get<'a>(&'a self, key: &'a str, _: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move {
            let mut connection = self.connection().await?;
            let mut read = redis::pipe();
            read.atomic().cmd("HELLO").cmd("HGET").arg(VALUES).arg(key).cmd("HGET").arg(VERSIONS).arg(key);
            let (hello, value, version): (_, Option<Vec<u8>>, Option<u64>) =
                self.check(read.query_async(&mut connection).await).await?;
            self.check_role(hello).await?;
            Ok(value.zip(version).map(|(value, version)| Versioned { value, version }))
        })
    }

    fn get_many<'a>(&'a self, keys: &'a [&'a str], _: Consistency) -> BackendFuture<'a, Batch> {
        Box::pin(async move {
            let mut connection = self.connection().await?;
            let mut read = redis::pipe();
            read.atomic().cmd("HELLO").cmd("HMGET").arg(VALUES).arg(keys).cmd("HMGET").arg(VERSIONS).arg(keys);
            let (hello, values, versions): (_, Vec<Option<Vec<u8>>>, Vec<Option<u64>>) =
                self.check(read.query_async(&mut connection).await).await?;
            self.check_role(hello).await?;

            let found = values
                .into_iter()
                .zip(versions)
                .map(|(value, version)| Some(Versioned { value: value?, version: version? }));
            Ok(found.map(Ok).collect())
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, _: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move {
            let mut connection = self.connection().await?;
            let mut read = redis::pipe();
            read.atomic().cmd("HELLO").cmd("HGETALL").arg(VERSIONS);
            let (hello, versions): (_, HashMap<String, u64>) =
                self.check(read.query_async(&mut connection).await).await?;
            self.check_role(hello).await?;
            let matching = versions.into_iter().filter(|(key, _)| key.starts_with(prefix));
            Ok(matching.map(|(key, version)| (key, Some(version))).collect())
        })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move {
            let mut connection = self.connection().await?;
            let mut script = self.write.key(VALUES);
            script.key(VERSIONS).key(COUNTER).arg(CHANNEL).arg(key).arg(value).arg(expected.unwrap_or(0));
            self.check(script.invoke_async::<Option<u64>>(&mut connection).await).await
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        Box::pin(async move { self.remove(key, None).await.map(drop) })
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        Box::pin(self.remove(key, Some(version)))
    }

    fn watch<'a>(&'a self, _: &'a str) -> BackendFuture<'a, Option<Notifications>> {
        Box::pin(async move {
            let mut subscription = self.client.get_async_pubsub().await?;
            subscription.subscribe(CHANNEL).await?;
            let messages = subscription.into_on_message();
            Ok(Some(messages.map(|message| String::from_utf8_lossy(message.get_payload_bytes()).into_owned()).boxed()))
        })
    }
}
