//! The remaining uses of the old store, which `migrate plan`, `status`, `seal` and `finish` show.

use annulus::http::types::ShardTables;
use annulus::kv::StoreName;
use annulus::migration::Retirement;
use annulus_core::migration::data_loss;
use annulus_core::migration::retirement::Survey;
use serde::Serialize;

use crate::client::Client;
use crate::output::escape;

/// A command's JSON output, extended with the uses of the old store.
#[derive(Serialize)]
pub(super) struct WithRetirement<'a, T> {
    #[serde(flatten)]
    pub(super) output: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) retirement: Option<&'a Retirement>,
}

/// Requests the uses of the old store. If the node cannot list them, the use of `old` is unknown.
pub(super) async fn fetch(client: &Client, old: StoreName) -> Retirement {
    let reason = match client.get::<Retirement>("/api/v1/migration/retirement").await {
        Ok(retirement) => return Retirement::clone(&retirement),
        Err(error) => format!("the node did not list the uses: {error:#}"),
    };
    Survey { errors: [reason].into(), data_loss: data_loss::unreported(), ..Survey::default() }.evaluate(old)
}

pub(super) fn text(retirement: &Retirement) -> String {
    let uses = retirement.uses.iter().map(|one| format!("  {}: {}\n", one.state(), escape(&one.reason)));
    let warning = warning(retirement).map(|line| line + "\n");
    format!("{retirement}\n{}", uses.chain(warning).collect::<String>())
}

/// Returns the line about values that are not durable, if there are any.
pub(super) fn warning(retirement: &Retirement) -> Option<String> {
    retirement.data_loss.as_ref().map(|loss| format!("warning: {}", escape(&loss.reason)))
}

/// Describes where the node's tables keep their leases. A node with one store can still have them in another.
pub(super) async fn lease_stores(client: &Client) -> Vec<String> {
    let Ok(response) = client.get::<ShardTables>("/api/v1/shards").await else { return Vec::new() };
    let stores = response.tables.iter().filter_map(|table| Some((&table.name, &table.lease_stores.as_ref()?.store)));
    stores.map(|(name, store)| format!("{name}: in {}", store.as_deref().unwrap_or("an unknown store"))).collect()
}
