//! Migration problems for the node's problem list.

use crate::clock::Now;
use crate::escape::quoted;
use crate::migration::gates::facts::Facts;
use crate::migration::machines::sweep::findings::Finding;
use crate::migration::model::config::side::Side;
use crate::migration::model::problem::{MigrationFault, MigrationProblem};
use crate::migration::model::status::{MAX_LISTED_KEYS, Rollback, millis, summarize_names};
use crate::plural::counted;
use crate::wording::list;

impl Facts<'_> {
    /// Returns the current problems, if any.
    pub(crate) fn problems(&self, now: Now) -> Vec<MigrationProblem> {
        let of_rings = self.store_mismatch.problems(self.shared, now).map(|(key, text)| MigrationProblem {
            code: MigrationFault::FleetOnOtherStore,
            subject: key.to_string(),
            text,
        });
        let of_stores = [
            self.restore_waits(now),
            self.only_in_other_store(),
            self.mirror_behind(now),
            self.values_differ(),
            self.flipped_node_missing(now),
            self.flip_blocked(now).or_else(|| self.mirror_change_blocked(now)),
        ];
        of_stores
            .into_iter()
            .flatten()
            .chain(of_rings)
            .chain(self.foreign_instances(now))
            .chain(self.keys_hidden())
            .collect()
    }

    /// Reports the instances that write only to the secondary, unless an outage of the primary explains them.
    fn foreign_instances(&self, now: Now) -> impl Iterator<Item = MigrationProblem> {
        let primary = self.shared.primary_name();
        let other = self.shared.other_name();
        let rings = self.parity.foreign.iter().filter(move |_| self.shared.refused(now).is_none());
        rings.filter_map(move |(key, ids)| {
            let (count, names) = summarize_names(ids.iter().map(|id| &**id))?;
            let instances = counted(count, "instance that is", "instances that are");
            let text = format!(
                "{other} receives heartbeats from {instances} not in the primary store {primary} ({names}). \
                 A flip would give them a part of the ring. If they belong to another cluster, separate the clusters \
                 with memberlist.cluster_label or kv.prefix; otherwise configure them to write to both stores"
            );
            Some(MigrationProblem { code: MigrationFault::ForeignInstances, subject: key.to_string(), text })
        })
    }

    /// Reports a flip that has waited for its gates for longer than a healthy fleet needs to open them.
    fn flip_blocked(&self, now: Now) -> Option<MigrationProblem> {
        let flip = self.flip.status(self.shared, now)?;
        let overrides: Vec<_> = self.flip.closed_gates().map(|gate| format!("'{gate}=REASON'")).collect();
        if overrides.is_empty() || flip.since_ms < millis(self.shared.config.heartbeat_timeout) {
            return None;
        }

        let text = format!(
            "the runtime file names {}, but this node still reads {}: {}. It flips once the gates open. To flip \
             anyway, which can hide or lose data, run `annulus migrate override {}`",
            flip.to,
            self.shared.primary_name(),
            flip.reason,
            overrides.join(" ")
        );
        Some(MigrationProblem { code: MigrationFault::FlipBlocked, subject: flip.to.to_string(), text })
    }

    /// Reports a gate that keeps the runtime file from turning the mirror on or off. It needs an operator at once.
    fn mirror_change_blocked(&self, now: Now) -> Option<MigrationProblem> {
        let gate = self.held_mirror_change(now)?;
        let other = self.shared.other_name();
        let text = format!(
            "the runtime file turns the mirror to {other} {}, but this node waits: {}. To change it anyway, which can \
             lose data, run `annulus migrate override '{}=REASON'`",
            if self.shared.durable.mirror { "off" } else { "on" },
            gate.reason,
            gate.name
        );
        Some(MigrationProblem { code: MigrationFault::FlipBlocked, subject: other.to_string(), text })
    }

    fn values_differ(&self) -> Option<MigrationProblem> {
        let text = self.sweep.undecided(self.shared).filter(|_| !self.restore.is_running())?.to_string();
        Some(MigrationProblem {
            code: MigrationFault::ValuesDiffer,
            subject: self.shared.other_name().to_string(),
            text,
        })
    }

    fn restore_waits(&self, now: Now) -> Option<MigrationProblem> {
        let (since, error) = self.restore.overdue(now)?;
        let primary = self.shared.primary_name();
        let other = self.shared.other_name();
        let text = format!(
            "this node started without all data in {primary} and has been trying to restore from {other} for {} s: \
             {error}. Until it succeeds, operations on unrestored values fail, and instances without a tokens \
             file may have generated new tokens. Make {other} available again",
            since.as_secs()
        );
        Some(MigrationProblem { code: MigrationFault::RestoreWaits, subject: other.to_string(), text })
    }

    fn only_in_other_store(&self) -> Option<MigrationProblem> {
        let shared = self.shared;
        let keys = if shared.durable.mirror {
            self.sweep.findings().into_iter().flat_map(|findings| findings.select(Finding::is_extra_key)).collect()
        } else {
            self.after_crash.found(shared)
        };
        if keys.is_empty() || self.restore.is_running() {
            return None;
        }
        let named = list(keys.iter().map(|key| quoted(key)), MAX_LISTED_KEYS);
        let primary = shared.primary_name();
        let other = shared.other_name();
        let text = format!(
            "{other} has {} missing from the primary store {primary} ({named}). If a store was restored from a \
             snapshot, or a node crashed, keep or discard them with `annulus migrate resolve`. If {primary} lost all \
             its data, copy them with `annulus migrate restore`. A flip would make them visible",
            counted(keys.len(), "key that is", "keys that are")
        );
        Some(MigrationProblem { code: MigrationFault::OnlyInOtherStore, subject: other.to_string(), text })
    }

    /// Reports that local writes are not reaching the secondary, which makes a flip or rollback to it unsafe.
    fn mirror_behind(&self, now: Now) -> Option<MigrationProblem> {
        let shared = self.shared;
        let other = self.shared.other_name();
        if !shared.durable.mirror {
            return None;
        }
        let outbox = &shared.durable.outbox[shared.other().index()];
        let waits = outbox.oldest().map(|oldest| now.mono.saturating_duration_since(oldest));
        // Allow enough time that a restart of the store does not raise a problem.
        let allowed = shared.config.request_timeout().max(shared.config.heartbeat_timeout / 4);
        let waiting = waits.filter(|waits| *waits > allowed).map(|waits| {
            let answer = outbox.error().unwrap_or("no response");
            format!(
                "{} queued for {other}, the oldest for {} s: {answer}",
                counted(outbox.len(), "key is", "keys are"),
                waits.as_secs()
            )
        });
        let unstorable = shared.keys_objection().map(|objection| objection.to_string());
        let too_large = self.sizes.too_large_for(shared).map(|objection| objection.to_string());
        let no_deletes = self.deletes_objection().map(|objection| objection.to_string());
        let lacks: Vec<_> = [waiting, too_large, unstorable, no_deletes].into_iter().flatten().collect();
        if lacks.is_empty() {
            return None;
        }
        let impact = match self.rollback(now) {
            Rollback::Impossible => "That store is being retired: turn mirroring off".to_owned(),
            Rollback::Stale { age_ms } if shared.durable.primary == Side::B => format!(
                "A rollback to {other} has been unsafe for {} s. Queued writes are sent automatically once {other} \
                 accepts them: check its permissions, free space and limits",
                age_ms / 1000
            ),
            _ => format!("{other} is not ready to become primary. Queued writes are retried automatically"),
        };
        let text = format!("{}. {impact}", lacks.join("; "));
        Some(MigrationProblem { code: MigrationFault::MirrorBehind, subject: other.to_string(), text })
    }
}
