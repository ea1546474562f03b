//! What is wrong with a move although it goes on, for whoever keeps the list of what is wrong on a node.

use super::core::MultiCore;
use super::side::Side;
use super::status::{NAMED, Rollback};
use crate::clock::Now;

/// Something that is wrong now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// Its kind.
    pub code: &'static str,
    /// What it is about: a ring's key, a store.
    pub subject: String,
    /// What is wrong, why it matters, and what to do.
    pub text: String,
}

impl MultiCore {
    /// All that is wrong now; empty when all is well.
    #[must_use]
    pub fn troubles(&self, now: Now) -> Vec<Trouble> {
        let of_rings = self.elsewhere.troubles(&self.shared, now).map(|(key, text)| Trouble {
            code: "fleet_on_other_store",
            subject: key.to_string(),
            text,
        });
        let of_stores = [self.restore_waits(now), self.only_in_other_store(now), self.mirror_behind(now)];
        of_stores.into_iter().flatten().chain(of_rings).collect()
    }

    fn restore_waits(&self, now: Now) -> Option<Trouble> {
        let (since, error) = self.restore.waits(&self.shared, now)?;
        let (primary, other) = (self.shared.primary_kind(), self.shared.other_kind());
        let text = format!(
            "this node started with nothing in {primary} and for {} s has tried to take what {other} has: {error}. Keys \
             that nobody writes again are missing until then, and instances without a tokens file may have drawn new \
             tokens. Bring {other} back",
            since.as_secs()
        );
        Some(Trouble { code: "restore_waits", subject: other.to_string(), text })
    }

    fn only_in_other_store(&self, now: Now) -> Option<Trouble> {
        let shared = &self.shared;
        let keys = if shared.durable.mirror {
            self.parity.settled_only_there(now, shared.grace())
        } else {
            self.after_crash.found(shared)
        };
        if keys.is_empty() || self.restore.runs() {
            return None;
        }
        let named = keys.iter().take(NAMED).map(|key| format!("{key:?}")).collect::<Vec<_>>().join(", ");
        let (primary, other) = (shared.primary_kind(), shared.other_kind());
        let text = format!(
            "{other} has {} keys that {primary}, which is read, has not ({named}). If they are ours (a fleet that crashed, a \
             store that was set back or came back empty), take them over with `annulus migrate restore`; if nobody needs \
             them, delete them: a flip would bring them",
            keys.len()
        );
        Some(Trouble { code: "only_in_other_store", subject: other.to_string(), text })
    }

    /// What is written here does not get into the other store, which therefore is no way back, or no place to go to.
    fn mirror_behind(&self, now: Now) -> Option<Trouble> {
        let (shared, other) = (&self.shared, self.shared.other_kind());
        if !shared.durable.mirror {
            return None;
        }
        let outbox = &shared.durable.outbox[shared.other().index()];
        let waits = outbox.oldest().map(|oldest| now.mono.saturating_duration_since(oldest));
        // A restart of that store is no reason to call anybody.
        let allowed = shared.config.patience().max(shared.config.heartbeat_timeout / 4);
        let waiting = waits.filter(|waits| *waits > allowed).map(|waits| {
            let answer = outbox.error().unwrap_or("it does not answer");
            format!("{} keys wait for {other}, the oldest for {} s: {answer}", outbox.len(), waits.as_secs())
        });
        let unfit = shared.keys_gate().map(|gate| gate.reason);
        let too_large = self.sizes.too_large_for(shared).map(|objection| objection.to_string());
        let lacks: Vec<_> = [waiting, too_large, unfit].into_iter().flatten().collect();
        if lacks.is_empty() {
            return None;
        }
        let harm = match self.rollback(now) {
            Rollback::Impossible => "That store is being given up: turn the mirror off".to_owned(),
            Rollback::Stale { age_ms } if shared.durable.primary == Side::B => format!(
                "The way back to {other} has been stale for {} s. What waits is sent by itself when {other} takes it: see to \
                 its rights, space and limits",
                age_ms / 1000
            ),
            _ => format!("{other} is not ready to become primary. What waits is sent by itself when it takes it"),
        };
        let text = format!("{}. {harm}", lacks.join("; "));
        Some(Trouble { code: "mirror_behind", subject: other.to_string(), text })
    }
}
