//! Selects the primary of a node that starts while its runtime file asks for a gated flip.
//!
//! The fleet may have flipped long ago, or may still be waiting for its gates. The node reads the migration record to
//! find out, because a restart must not take it past a closed gate. If no store has a record, it follows the file.

use super::MultiCore;
use crate::clock::Now;
use crate::migration::model::config::RuntimeMulti;
use crate::migration::model::config::side::Side;
use crate::migration::model::message::Task;
use crate::migration::shared::requests::job::{Job, Requester};

impl MultiCore {
    /// Applies a runtime configuration, unless it must wait for the record.
    pub(super) fn receive_runtime(&mut self, now: Now, runtime: RuntimeMulti) {
        let shared = &mut self.shared;
        let is_gated =
            shared.config.require_parity && !shared.guided && runtime.mirror_enabled.unwrap_or(shared.durable.mirror);
        let waits = is_gated && shared.durable.waiting && runtime.primary == Some(shared.other_name());
        let Some(key) = shared.config.record_key.as_ref().filter(|_| waits) else {
            shared.durable.first_runtime = None;
            return self.runtime(now, runtime, false);
        };
        shared.durable.first_runtime = Some(runtime);
        if shared.requests.is_idle(Requester::Startup) {
            for side in [Side::A, Side::B] {
                shared.requests.submit(Job::Startup(side), side, Task::Get { key: key.clone() });
            }
        }
    }

    /// Applies the waiting configuration once both stores have responded or failed.
    pub(super) fn finish_startup(&mut self, now: Now) {
        let shared = &mut self.shared;
        if let Some(runtime) = shared.durable.first_runtime.take_if(|_| shared.requests.is_idle(Requester::Startup)) {
            let is_held = shared.durable.record.shows_all_reading(shared.primary_name());
            self.runtime(now, runtime, is_held);
        }
    }
}
