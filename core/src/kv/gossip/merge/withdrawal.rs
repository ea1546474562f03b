//! Takes removed entries out of the broadcasts that are still queued.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::decode::decode;
use crate::clock::Now;
use crate::kv::codec::{Codec as _, KeyCodec};
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::pair::ExtendedPair;
use crate::kv::value::Value;
use crate::wire::message::{Removal, Removed};

/// A committed change that has tombstones.
struct Withdrawal {
    codec: Arc<KeyCodec>,
    change: Value,
    now: Now,
}

/// Returns the entries that the tombstones in `change` remove from the key.
pub(super) fn removed_entries(stored: &Stored, change: &Value, now: Now) -> Removed {
    Removed::Entries(Arc::new(Withdrawal { codec: stored.codec.clone(), change: change.clone(), now }))
}

/// Returns [`Removed::Key`] if a commit deletes the key that was `replaced`, or discards its content.
pub(super) fn removed_key(replaced: Option<&Slot>, is_deleted: bool, has_restarted: bool) -> Option<Removed> {
    let was_live = replaced.is_some_and(|slot| !slot.liveness().deleted);
    (was_live && (is_deleted || has_restarted)).then_some(Removed::Key)
}

impl Removal for Withdrawal {
    /// If the type's code fails, nothing is sent, and repair delivers the other entries.
    fn take_from(&self, payload: Bytes, others: &[Arc<dyn Removal>]) -> Option<Bytes> {
        let mut pair = ExtendedPair::from_bytes(payload).ok()?;
        let sent = decode(&*self.codec, &pair.value, None).ok()?;
        let others = others.iter().filter_map(|other| (&**other as &dyn Any).downcast_ref::<Self>());
        let mut removed = self.change.clone();
        for other in others {
            removed = removed.join(&other.change, self.now).ok()?.value;
        }

        let rest = sent.minus(&removed, self.now)?;
        pair.pair.value = self.codec.encode(&rest).ok()?.into();
        Some(pair.to_bytes())
    }
}

impl fmt::Debug for Withdrawal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Withdrawal").finish_non_exhaustive()
    }
}
