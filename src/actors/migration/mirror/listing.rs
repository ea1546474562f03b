//! Lists the keys that a migration covers.

use annulus_core::kv::StoreError;
use annulus_core::kv::codec::Scope;
use annulus_core::migration::{PrefixListing, Side, TaskResult};

use super::shared::MirrorShared;
use crate::config::JSON_PREFIX;

/// Lists a registered prefix in the store `side`. For a prefix of values, also checks for hidden keys.
pub(super) async fn run(shared: &MirrorShared, side: Side, prefix: String) -> Result<TaskResult, StoreError> {
    let store = shared.side(side);
    // Listing the ring key `ring` as a prefix also returns an unrelated `ring.bak`, which has no codec.
    let is_mirrored = |key: &String| shared.codecs.is_mirrored(key);

    if Scope::of_key(&shared.codecs, &prefix).is_none() {
        return Ok(TaskResult::Keys(store.list_latest(&prefix).await?.into_iter().filter(is_mirrored).collect()));
    }
    let mut listing = store.list_visible(&prefix).await?;
    listing.keys.retain(is_mirrored);
    Ok(TaskResult::Listing(PrefixListing { side, is_built_in: prefix == JSON_PREFIX, prefix, listing }))
}
