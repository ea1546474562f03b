//! Handlers for rings and lookups.

use std::time::Duration;

use annulus_core::kv::StoreName;
use annulus_core::names::UnknownName;
use annulus_core::ring::{Operation, key_hash, parse_hash};

use crate::config::units::parse_duration;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::{Forgotten, Lookup, Owner, ReadOnly, Rings, TenantShard};
use crate::node::{Node, RingHandle};

/// How long a request waits for a change to appear in the ring.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    Ok(json(&Rings { rings: call.node().rings().iter().map(RingHandle::status).collect() }))
}

pub(crate) async fn show(call: Call) -> Result<Response, ApiError> {
    let ring = ring(call.node(), call.name("name"))?;
    let status = if call.flag("tokens")? { ring.status_with_tokens() } else { ring.status() };
    Ok(json(&status))
}

pub(crate) async fn lookup(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["key", "hash", "op"])?;
    let operation = call.parameter("op").map_or(Ok(Operation::Write), operation)?;
    let key = call.parameter("key");
    let hash = hash_of(key, call.parameter("hash"))?;
    Ok(json(&owners(&ring(call.node(), call.name("name"))?, key, hash, operation)?))
}

/// Returns the hash to look up, from exactly one of the parameters `key` and `hash`.
pub(crate) fn hash_of(key: Option<&str>, hash: Option<&str>) -> Result<u32, ApiError> {
    match (key, hash) {
        (Some(key), None) => Ok(key_hash(key)),
        (None, Some(text)) => {
            parse_hash(text).map_err(|error| ApiError::bad_request(format!("hash={text:?}: {error}")))
        }
        _ => Err(ApiError::bad_request("specify either key=… or hash=…")),
    }
}

/// Looks up the owners of a hash. `key` is only echoed in the result.
pub(crate) fn owners(
    ring: &RingHandle,
    key: Option<&str>,
    hash: u32,
    operation: Operation,
) -> Result<Lookup, ApiError> {
    let owners = ring.get(hash, operation);
    let owners = owners.map_err(|error| ApiError::unavailable(error.to_string()))?;
    Ok(Lookup {
        key: key.map(str::to_owned),
        hash,
        operation,
        instances: owners.instances().map(Owner::of).collect(),
        max_errors: owners.max_errors(),
    })
}

pub(crate) async fn shard(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["tenant", "size", "lookback"])?;
    let ring = ring(call.node(), call.name("name"))?;
    let asked = call.number::<u32>("size")?.map(|size| size as usize);
    let Some((tenant, size)) =
        call.parameter("tenant").and_then(|tenant| Some((tenant, asked.or_else(|| ring.shard_size(tenant))?)))
    else {
        let missing = "specify tenant=… and size=… (the tenant's number of instances, or 0 for all); size is optional \
                       only if the application provides shard sizes";
        return Err(ApiError::bad_request(missing));
    };
    let lookback = call.parameter("lookback").map_or(Ok(Duration::ZERO), parse_duration);
    let lookback = lookback.map_err(|error| ApiError::bad_request(format!("lookback: {error}")))?;
    let shard = ring.shuffle_shard_with_lookback(tenant, size, lookback);
    let instances = shard.instances().map(Owner::of).collect();
    Ok(json(&TenantShard { tenant: tenant.to_owned(), instances }))
}

/// Makes this node's instance read-only.
pub(crate) async fn make_read_only(call: Call) -> Result<Response, ApiError> {
    set_read_only(call, true).await
}

/// Makes this node's instance writable again.
pub(crate) async fn make_writable(call: Call) -> Result<Response, ApiError> {
    set_read_only(call, false).await
}

async fn set_read_only(call: Call, read_only: bool) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    let ring = ring(call.node(), call.name("name"))?;
    // The change goes through the store. If the store is unreachable, this request times out, but the change is still
    // applied later.
    let done = tokio::time::timeout(VISIBILITY_TIMEOUT, ring.set_read_only(read_only)).await;
    let done = done.map_err(|_| {
        ApiError::unavailable("the change is not in the ring yet; it takes effect once the store accepts the write")
    })?;
    done.map_err(|error| ApiError::conflict(error.to_string()))?;
    Ok(json(&ReadOnly { read_only, warning: ring.read_only_warning() }))
}

pub(crate) async fn forget(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["if_unhealthy"])?;
    let ring = ring(call.node(), call.name("name"))?;
    let id = call.name("id");
    if call.flag("if_unhealthy")? {
        check_unhealthy(&ring, id)?;
    }
    let forgotten = ring.forget(id).await?;
    let warning = tombstone_warning(call.node()).filter(|_| forgotten);
    Ok(json(&Forgotten { forgotten, warning }))
}

/// Fails if an instance that the client saw as unhealthy has recovered.
pub(crate) fn check_unhealthy(ring: &RingHandle, id: &str) -> Result<(), ApiError> {
    if ring.status().instances.iter().any(|one| one.id == id && one.healthy) {
        return Err(ApiError::conflict(format!("the instance {id} is healthy again, so it was not forgotten")));
    }
    Ok(())
}

/// Returns a warning if forgetting an instance through this node writes a tombstone to Consul or etcd. The node leaves
/// tombstones out beside other programs, but cannot detect those that are not gossip members.
pub(crate) fn tombstone_warning(node: &Node) -> Option<String> {
    let config = node.config();
    let is_suspended = node.members().has_foreign_member() && !config.insists_on_tombstones();
    let status = node.migration().filter(|_| config.kv.multi.keep_tombstones && !is_suspended)?;
    let mut written = std::iter::once(status.primary).chain(status.mirror_enabled.then_some(status.secondary));
    let store = written.find(|store| matches!(*store, StoreName::CONSUL | StoreName::ETCD))?;
    Some(format!(
        "a forgotten instance stays in {store} as a LEFT entry for memberlist.left_ingesters_timeout. Cortex, Mimir, \
         Loki and Tempo count that entry as an unhealthy instance if they read {store}, and may stay unready after a \
         restart. If such programs share this ring, set kv.multi.keep_tombstones: false on every Annulus node"
    ))
}

pub(crate) fn ring(node: &Node, name: &str) -> Result<RingHandle, ApiError> {
    node.ring(name).ok_or_else(|| {
        let names: Vec<_> = node.config().rings.iter().map(|ring| ring.name.as_str()).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        ApiError::not_found(format!("there is no ring {name:?}; this node has: {names}"))
    })
}

pub(crate) fn operation(name: &str) -> Result<Operation, ApiError> {
    name.parse().map_err(|error: UnknownName| ApiError::bad_request(error.to_string()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn operations_are_read_as_they_are_written() {
        for op in Operation::ALL {
            let name = serde_json::to_value(op).unwrap();
            assert_eq!(operation(name.as_str().unwrap()), Ok(op));
            assert!(operation("Write").unwrap_err().message.contains(name.as_str().unwrap()));
        }
    }
}
