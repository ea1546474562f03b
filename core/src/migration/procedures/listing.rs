//! Lists the keys that a migration covers.

use super::host::Host;
use crate::kv::StoreError;
use crate::kv::codec::Scope;
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{PrefixListing, TaskResult};

/// Lists a registered prefix in the store `side`. For a prefix of values, also checks for hidden keys.
pub(super) async fn run(host: &impl Host, side: Side, prefix: String) -> Result<TaskResult, StoreError> {
    let store = host.store(side);
    // Listing the ring key `ring` as a prefix also returns an unrelated `ring.bak`, which has no codec.
    let is_mirrored = |key: &String| host.codecs().is_mirrored(key);

    if Scope::of_key(host.codecs(), &prefix).is_none() {
        return Ok(TaskResult::Keys(store.list_latest(&prefix).await?.into_iter().filter(is_mirrored).collect()));
    }
    let mut listing = store.list_visible(&prefix).await?;
    listing.keys.retain(is_mirrored);
    Ok(TaskResult::Listing(PrefixListing { side, is_built_in: host.is_built_in(&prefix), prefix, listing }))
}
