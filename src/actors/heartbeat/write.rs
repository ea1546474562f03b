//! Writes this node's instance to the ring.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{CasAction, StoreError, Value};
use annulus_core::ring::lifecycle::{Edit, Findings, Outcome};
use annulus_core::ring::{Desc, Instance};
use parking_lot::Mutex;

use super::shared::HeartbeatShared;

/// Maximum timeout of one write attempt. The lifecycle core handles retries.
const MAX_WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Minimum timeout of one attempt. A healthy store may need this long, however short the heartbeat timeout is.
const MIN_WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The results of the CAS callback's last run.
#[derive(Default)]
struct CasResult {
    /// This node's instance entry, as the callback passed it to the store.
    own: Option<Instance>,
    findings: Findings,
}

/// Applies an edit to this node's instance. Returns the stored instance and the edit's findings about the ring.
pub(super) async fn write(
    shared: Arc<HeartbeatShared>,
    edit: Edit,
) -> (Result<Option<Instance>, StoreError>, Findings) {
    let seen = Arc::<Mutex<CasResult>>::default();
    let callback = {
        let seen = seen.clone();
        let env = shared.env.clone();
        let own = shared.config.id.clone();
        Box::new(move |current: Option<&Value>| {
            let current = match current.map(|value| value.downcast_ref::<Desc>().ok_or(())) {
                None => None,
                Some(Ok(desc)) => Some(desc),
                Some(Err(())) => return CasAction::Abort("the value under the ring's key is not a ring".into()),
            };
            let Outcome { desc: edited, findings } = edit.run(current, env.now());
            let own = edited.as_ref().or(current).and_then(|desc| desc.instances.get(own.as_str()));
            *seen.lock() = CasResult { own: own.cloned(), findings };
            edited.map_or(CasAction::Keep, |desc| CasAction::Write(Value::new(desc)))
        })
    };
    // Leave time for another attempt before the heartbeat timeout.
    let patience = (shared.config.heartbeat_timeout / 3).clamp(MIN_WRITE_TIMEOUT, MAX_WRITE_TIMEOUT);
    let late = StoreError::timeout(shared.store.name(), patience);
    let written = tokio::time::timeout(patience, shared.store.cas(&shared.key, callback)).await.unwrap_or(Err(late));
    let CasResult { own, findings } = std::mem::take(&mut *seen.lock());
    (written.map(|_| own), findings)
}
