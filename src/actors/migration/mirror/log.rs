//! Logs one structured line per migration step, under the target `annulus::migration`. Long-running steps (backfill,
//! flip) are spans.

#[cfg(test)]
mod reference;

use annulus_core::migration::MigrationEvent;
use tracing::Span;

/// Logs a step with the common fields and any additional ones.
macro_rules! step {
    ($level:ident, $event:expr $(, $($fields:tt)+)?) => {
        tracing::$level!(target: "annulus::migration", step = $event.name(), $($($fields)+,)? "{}", $event)
    };
}

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The spans of the steps in progress.
#[derive(Default)]
pub(super) struct Log {
    backfill: Option<Span>,
    flip: Option<Span>,
}

impl Log {
    /// Logs a step inside the span that it belongs to, if any.
    pub(super) fn write(&mut self, event: &MigrationEvent) {
        match event {
            MigrationEvent::BackfillStarted => {
                self.backfill = Some(tracing::info_span!(target: "annulus::migration", "backfill"));
            }
            MigrationEvent::FlipBegun { .. } => {
                self.flip = Some(tracing::info_span!(target: "annulus::migration", "flip"));
            }
            _ => {}
        }
        let (span, ends) = match event {
            MigrationEvent::BackfillStarted | MigrationEvent::KeyNotCopied { .. } => (&mut self.backfill, false),
            MigrationEvent::BackfillVerified { .. } | MigrationEvent::BackfillIncomplete { .. } => {
                (&mut self.backfill, true)
            }
            MigrationEvent::FlipBegun { .. } | MigrationEvent::FlipHeld { .. } => (&mut self.flip, false),
            MigrationEvent::Flipped { .. } | MigrationEvent::FlipCancelled { .. } => (&mut self.flip, true),
            _ => return log(event),
        };
        match span {
            Some(inside) => inside.in_scope(|| log(event)),
            None => log(event),
        }
        if ends {
            *span = None;
        }
    }
}

/// Logs a step, at `warn` if it needs an operator's attention.
fn log(event: &MigrationEvent) {
    match event {
        MigrationEvent::MirrorEnabled => step!(info, event),
        MigrationEvent::MirrorDisabled => step!(info, event),
        MigrationEvent::BackfillStarted => step!(info, event),
        MigrationEvent::BackfillVerified { keys, joined } => {
            step!(info, event, keys = keys, joined = joined);
        }
        MigrationEvent::BackfillIncomplete { store, keys, done, .. } => {
            step!(warn, event, store = %store, keys = keys, done = done);
        }
        MigrationEvent::KeyNotCopied { key, reason } => {
            step!(warn, event, key = ?key, reason = reason);
        }
        MigrationEvent::ValueLarge { store, key, size, limit } => {
            step!(warn, event, store = %store, key = ?key, size = size, limit = limit);
        }
        MigrationEvent::ValueTooLarge { store, key, size, limit } => {
            step!(warn, event, store = %store, key = ?key, size = size, limit = limit);
        }
        MigrationEvent::ValueFits { store, key } => step!(info, event, store = %store, key = ?key),
        MigrationEvent::OldWriteSent { store, key } => step!(warn, event, store = %store, key = ?key),
        MigrationEvent::StoreWentBack { store } => step!(warn, event, store = %store),
        MigrationEvent::KeyRepaired { store, key } | MigrationEvent::DeletedKeyLeft { store, key } => {
            step!(info, event, store = %store, key = ?key);
        }
        MigrationEvent::Phase { from, to } => {
            step!(info, event, from = from.as_str(), to = to.as_str());
        }
        MigrationEvent::GateOpened { gate, reason } => {
            step!(info, event, gate = gate, reason = reason);
        }
        MigrationEvent::GateClosed { gate, reason } => {
            step!(warn, event, gate = gate, reason = reason);
        }
        MigrationEvent::GateOverridden { gate, reason } => step!(warn, event, gate = gate, reason = reason),
        MigrationEvent::OutboxHighWater { keys, oldest } => {
            step!(warn, event, keys = keys, oldest_ms = millis(*oldest));
        }
        MigrationEvent::FlipBegun { from, to } => step!(info, event, from = %from, to = %to),
        MigrationEvent::FlipHeld { to, reason } => step!(warn, event, to = %to, reason = reason),
        MigrationEvent::FlipCancelled { stays } => step!(info, event, stays = %stays),
        MigrationEvent::Flipped { from, to, took, generation } => {
            step!(info, event, from = %from, to = %to, took_ms = millis(*took), generation = generation);
        }
        MigrationEvent::RuntimeRefused { reason } => step!(warn, event, reason = reason),
        MigrationEvent::RestoreStarted { from } => step!(info, event, from = %from),
        MigrationEvent::RestoreDelayed { from, reason } => {
            step!(warn, event, from = %from, reason = reason);
        }
        MigrationEvent::Restored { from, keys, left_out } if left_out.is_empty() => {
            step!(info, event, from = %from, keys = keys);
        }
        MigrationEvent::Restored { from, keys, left_out } => {
            step!(warn, event, from = %from, keys = keys, reason = left_out);
        }
        MigrationEvent::ParityRegained { store } => step!(info, event, store = %store),
        MigrationEvent::ParityLost { store, ownership_delta } => {
            step!(warn, event, store = %store, ownership_delta = ownership_delta);
        }
        MigrationEvent::OutboxDrained { store } => step!(info, event, store = %store),
        MigrationEvent::ShutdownDrained { left: 0 } => step!(info, event, left = 0),
        MigrationEvent::ShutdownDrained { left } => step!(warn, event, left = left),
    }
}
