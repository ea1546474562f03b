//! Handlers for shard tables.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::{ShardDrain, ShardTables};
use crate::node::Node;
use crate::sharding::{ShardError, ShardRouter, ShardingStatus};

/// The query parameters that select tables.
const SELECTORS: &[&str] = &["table", "ring"];

/// How long a request waits for other instances. Clients and proxies usually time out after 30 s or more.
const PEER_WAIT: Duration = Duration::from_secs(20);

/// How long a request waits for the node to confirm the end of a drain, and how often it checks.
const RESUME_WAIT: Duration = Duration::from_secs(5);
const RESUME_POLL: Duration = Duration::from_millis(10);

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    call.allow_only(SELECTORS)?;
    let tables = select(call.node(), call.parameter("table"), call.parameter("ring"))?;
    let tables = tables.iter().map(|table| disclosed(&call, table)).collect();
    Ok(json(&ShardTables { node: call.node().id().to_owned(), tables }))
}

/// Returns a table's status as the client may see it. Its problem can quote an error of the application.
pub(in crate::http) fn disclosed(call: &Call, table: &ShardRouter) -> ShardingStatus {
    let mut status = table.status();
    status.problem = status.problem.map(|problem| call.disclosure().text(problem));
    status
}

pub(crate) async fn drain(call: Call) -> Result<Response, ApiError> {
    call.allow_only(SELECTORS)?;
    let tables = select_joined(call.node(), call.parameter("table"), call.parameter("ring"))?;
    let finished = drain_tables(&tables, PEER_WAIT).await?;
    Ok(json(&ShardDrain { finished, status: status(call.node(), &tables) }))
}

pub(crate) async fn resume(call: Call) -> Result<Response, ApiError> {
    call.allow_only(SELECTORS)?;
    let tables = select_joined(call.node(), call.parameter("table"), call.parameter("ring"))?;
    resume_tables(call.node(), &tables).await?;
    Ok(json(&status(call.node(), &tables)))
}

pub(crate) async fn pause_balancing(call: Call) -> Result<Response, ApiError> {
    set_balancing_paused(call, true).await
}

pub(crate) async fn resume_balancing(call: Call) -> Result<Response, ApiError> {
    set_balancing_paused(call, false).await
}

async fn set_balancing_paused(call: Call, paused: bool) -> Result<Response, ApiError> {
    call.allow_only(SELECTORS)?;
    let mut tables = select(call.node(), call.parameter("table"), call.parameter("ring"))?;
    tables.retain(|table| table.status().balancing.is_some());
    if tables.is_empty() {
        let id = call.node().id();
        return Err(ApiError::conflict(format!("node {id} has no such shard table with balance_by_load")));
    }

    let changes = join_all(tables.iter().map(|table| table.set_balancing_paused(paused)));
    let unconfirmed = "not every instance has confirmed the change, which may still take effect; check `annulus \
                       problems` and try again";
    let results = timeout(PEER_WAIT, changes).await.map_err(|_| ApiError::unavailable(unconfirmed))?;
    first_error(&tables, results)?;
    Ok(json(&status(call.node(), &tables)))
}

pub(crate) async fn move_leases(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["table", "ring", "to", "dry_run"])?;
    let to = call.parameter("to").ok_or_else(|| ApiError::bad_request("name the destination with ?to=STORE"))?;
    let dry_run = call.flag("dry_run")?;
    let tables = select_leased(&call)?;
    // Move no table unless all can move.
    first_error(&tables, join_all(tables.iter().map(|table| table.check_lease_move(to))).await)?;
    if !dry_run {
        first_error(&tables, join_all(tables.iter().map(|table| table.begin_lease_move(to, false))).await)?;
    }
    Ok(json(&status(call.node(), &tables)))
}

pub(crate) async fn cancel_lease_move(call: Call) -> Result<Response, ApiError> {
    call.allow_only(SELECTORS)?;
    let tables = select_leased(&call)?;
    first_error(&tables, join_all(tables.iter().map(ShardRouter::cancel_lease_move)).await)?;
    Ok(json(&status(call.node(), &tables)))
}

/// Returns the selected tables in which the node takes part with leases. Fails if there is none.
fn select_leased(call: &Call) -> Result<Vec<ShardRouter>, ApiError> {
    let id = call.node().id();
    let mut tables = select(call.node(), call.parameter("table"), call.parameter("ring"))?;
    tables.retain(|table| {
        table.status().lease_stores.is_some_and(|leases| leases.participants.iter().any(|one| one.id == id))
    });
    if tables.is_empty() {
        return Err(ApiError::conflict(format!(
            "node {id} runs no such shard table with leases; use a node that does"
        )));
    }
    Ok(tables)
}

fn first_error(tables: &[ShardRouter], results: Vec<Result<(), ShardError>>) -> Result<(), ApiError> {
    tables.iter().zip(results).try_for_each(|(table, result)| result.map_err(|error| table_error(table, &error)))
}

fn status(node: &Node, tables: &[ShardRouter]) -> ShardTables {
    ShardTables { node: node.id().to_owned(), tables: tables.iter().map(ShardRouter::status).collect() }
}

/// Returns the node's tables that have this name and ring. A selection that matches no table is an error.
pub(crate) fn select(node: &Node, name: Option<&str>, ring: Option<&str>) -> Result<Vec<ShardRouter>, ApiError> {
    let (selected, others): (Vec<_>, Vec<_>) = node.shard_tables().into_iter().partition(|table| {
        name.is_none_or(|name| table.name() == name) && ring.is_none_or(|ring| table.ring().name() == ring)
    });
    if !selected.is_empty() || (name.is_none() && ring.is_none()) {
        return Ok(selected);
    }
    let name = name.map(|name| format!(" {name:?}")).unwrap_or_default();
    let ring = ring.map(|ring| format!(" on ring {ring:?}")).unwrap_or_default();
    let known: Vec<_> =
        others.iter().map(|table| format!("{} on ring {}", table.name(), table.ring().name())).collect();
    let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    Err(ApiError::not_found(format!("there is no shard table{name}{ring}; this node has: {known}")))
}

/// Like [`select`], but omits tables that the node uses only for routing and runs no shards of. Fails if no table
/// remains.
pub(crate) fn select_joined(node: &Node, name: Option<&str>, ring: Option<&str>) -> Result<Vec<ShardRouter>, ApiError> {
    let mut tables = select(node, name, ring)?;
    tables.retain(|table| takes_part(node, &table.status()));
    if tables.is_empty() {
        let id = node.id();
        return Err(ApiError::conflict(format!("node {id} runs no shards; send the request to the node that does")));
    }
    Ok(tables)
}

/// Returns whether the node is one of the table's instances. Otherwise it uses the table only for routing.
pub(crate) fn takes_part(node: &Node, table: &ShardingStatus) -> bool {
    table.instances.iter().any(|instance| instance.id == node.id())
}

/// Drains all tables at once. Returns `false` if shards are still moving after `wait`.
pub(crate) async fn drain_tables(tables: &[ShardRouter], wait: Duration) -> Result<bool, ApiError> {
    let results = join_all(tables.iter().map(|table| timeout(wait, table.drain()))).await;
    let mut finished = true;
    for (table, result) in tables.iter().zip(results) {
        match result {
            Ok(result) => result.map_err(|error| table_error(table, &error))?,
            Err(_) => finished = false,
        }
    }
    Ok(finished)
}

fn table_error(table: &ShardRouter, error: &ShardError) -> ApiError {
    let message = format!("shard table {}: {error}", table.name());
    match error {
        ShardError::Closed => ApiError::unavailable(message),
        ShardError::NoSuccessor => {
            ApiError::conflict(format!("{message}. The drain stays in effect; end it with `annulus shards resume`"))
        }
        _ => ApiError::conflict(message),
    }
}

/// Ends the drain of all tables, and waits until the node accepts shards again.
pub(crate) async fn resume_tables(node: &Node, tables: &[ShardRouter]) -> Result<(), ApiError> {
    if node.is_leaving() {
        return Err(ApiError::unavailable("the node is leaving or has ended, so it accepts no shards"));
    }
    tables.iter().for_each(ShardRouter::resume);
    let is_read_only =
        |table: &&ShardRouter| table.ring().snapshot().instance(node.id()).is_some_and(|own| own.read_only);
    if let Some(table) = tables.iter().find(is_read_only) {
        let name = table.name();
        let ring = table.ring().name();
        return Err(ApiError::conflict(format!(
            "shard table {name}: this node accepts no shards while its instance is read-only; run `annulus ring \
             read-only {ring} --off`"
        )));
    }
    let resumed = async {
        while tables.iter().any(|table| table.status().draining) {
            sleep(RESUME_POLL).await;
        }
    };
    let unconfirmed = |_| ApiError::unavailable("the node is still draining; check `annulus problems` and try again");
    timeout(RESUME_WAIT, resumed).await.map_err(unconfirmed)
}
