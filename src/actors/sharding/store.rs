//! Writes this node's shard claim to the node's store, and sends a table's lease requests to the lease store.

use std::sync::Arc;

use annulus_core::claims::lease_record::Record;
use annulus_core::claims::{Board, Publication};
use annulus_core::kv::{CasAction, CasOutcome, Value};
use annulus_core::sharding::{Input, Operation, Request, Response};
use annulus_core::wire::NodeName;
use annulus_core::wire::compact::Outbound;

use super::registry::Registry;
use super::table::Table;
use crate::stores::backend::{Backend as _, BackendError, Consistency, Guarded};

/// The maximum number of peers that receive a claim directly. The others receive it by gossip.
const MAX_DIRECT_RECIPIENTS: usize = 32;

pub(super) async fn publish(registry: Arc<Registry>, table: Arc<Table>, mut change: Box<Publication>) {
    let env = registry.env.clone();
    let recipients = std::mem::take(&mut change.urgent_for);
    let apply = move |current: Option<&Value>| {
        let mut board = current.and_then(Value::downcast_ref::<Board>).cloned().unwrap_or_default();
        change.apply(&mut board, env.now());
        CasAction::Write(Value::new(board))
    };
    let outcome = registry.store.cas(&table.key, Box::new(apply)).await;
    if let Ok(CasOutcome::Written { delta, .. }) = &outcome
        && !recipients.is_empty()
    {
        send_directly(&registry, &table.key, delta, &recipients);
    }
    table.send(Input::Published(outcome.map(drop).map_err(|error| error.to_string())));
}

/// Sends a claim that was just written directly to `recipients`. These are instance ids, which are matched against the
/// names of gossip members.
fn send_directly(registry: &Registry, key: &str, delta: &Value, recipients: &[String]) {
    let Some((gossip, _)) = registry.primary_gossip() else { return };
    let (id, _) = gossip.confirmations.register();
    let Some(bytes) = gossip.store_request(key, delta, id) else { return };
    let members = registry.members.load();
    let is_recipient = |name: &NodeName| recipients.binary_search_by(|id| id.as_str().cmp(name.as_str())).is_ok();
    let found = members.list.iter().filter(|one| one.is_live() && one.reads_compact() && is_recipient(&one.name));
    for member in found.take(MAX_DIRECT_RECIPIENTS) {
        gossip.send_compact(Outbound::ToMember { to: member.name.clone(), bytes: bytes.clone() });
    }
}

pub(super) async fn request(table: Arc<Table>, request: Request) {
    let side = request.side;
    let lane = request.lane;
    let key = format!("{}{}", table.lease_prefix, request.lane.key());
    let Some(backend) = table.leases.get(side as usize) else { return };
    let response = perform(backend, &key, request).await.unwrap_or_else(|error| {
        let store = table.lease_stores.get(side as usize).map(|name| format!(" in {name}")).unwrap_or_default();
        Response::Failed(format!("key {key}{store}: {error}"))
    });
    table.send(Input::Store(side, lane, response));
}

async fn perform(backend: &Guarded, key: &str, request: Request) -> Result<Response, BackendError> {
    Ok(match request.operation {
        Operation::Read => match backend.get(key, Consistency::Linearizable).await? {
            Some(found) => {
                let record = Record::decode(request.lane, &found.value);
                Response::Found(record.map_err(|reason| format!("invalid value: {reason}"))?, found.version)
            }
            None => Response::Absent,
        },
        Operation::Write { record, expected } => {
            backend.write(key, record.encode(), expected).await?.map_or(Response::Conflict, Response::Written)
        }
        Operation::List => {
            let keys = backend.list(key, Consistency::Linearizable).await?;
            Response::Listed(keys.iter().filter_map(|(one, _)| one.strip_prefix(key)?.parse().ok()).collect())
        }
        Operation::Delete => {
            backend.delete(key).await?;
            Response::Absent
        }
    })
}
