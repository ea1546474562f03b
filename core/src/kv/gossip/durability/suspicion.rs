//! Raises the doubts about this node's own disk.

use super::record::Record;
use super::verdict::Reason;
use super::{Disk, Primary};
use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::state::doubts::{Cause, Copies, Doubt};

/// The time by which the trace of an unsaved change can follow a peer's write of that change, in seconds.
const TRACE_LAG_SECS: i64 = 2;

/// The trace of changes that the previous process could not save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unsaved {
    /// The time of the last such change. If the trace has no date, the time at which it was found.
    pub unix_millis: i64,
    /// Whether the trace has a date. Without one, no peer's disk is known to have been written after the change.
    pub is_dated: bool,
}

impl Disk {
    /// Reports that the previous process stopped with unsaved changes.
    pub fn found_unsaved(&mut self, unsaved: Unsaved) {
        self.unsaved = Some(unsaved);
        self.suspected.push(self.doubt(Cause::Unsaved, unsaved.unix_millis, ""));
    }

    /// Reports that the file was damaged. Nothing is in doubt if all its keys are in memory.
    pub(crate) fn found_damage(&mut self, now: Now, text: &str, is_in_memory: bool) {
        self.replaced = vec![text.to_owned()];
        if !is_in_memory {
            self.suspected.push(self.doubt(Cause::SetAside, now.unix_millis(), text));
        }
    }

    /// Raises the doubts about the whole file once the primary is known, for each scope that had keys.
    pub(crate) fn raise_suspected(&mut self, store: &GossipStore) {
        match self.primary {
            None => return,
            Some(Primary::Central) => return self.suspected.clear(),
            Some(Primary::Gossip) => {}
        }
        let is_dated = self.unsaved.is_none_or(|unsaved| unsaved.is_dated);
        for doubt in self.suspected.drain(..) {
            let doubts = &mut store.contents.lock().doubts;
            if doubts.held_before.is_empty() {
                doubts.raise(doubt.clone());
            }
            let since = if is_dated { doubt.unix_millis / 1000 - TRACE_LAG_SECS } else { i64::MAX };
            for (prefix, copies) in doubts.held_before.clone() {
                // The peers of a node that was cut off lack its last changes.
                let copies = copies.filter(|copies| copies.was_connected).map(|copies| Copies { since, ..copies });
                doubts.raise(Doubt { prefix: Some(prefix), copies, ..doubt.clone() });
            }
        }
    }

    /// Raises a doubt about one scope, which no other copy can end.
    pub(crate) fn raise(&self, now: Now, store: &GossipStore, cause: Cause, scope: &Scope, detail: &str) {
        let doubt = Doubt { prefix: Some(scope.name.clone()), ..self.doubt(cause, now.unix_millis(), detail) };
        store.contents.lock().doubts.raise(doubt);
    }

    /// Ends the doubts about the rows of a scope that this node has rejected before.
    pub(crate) fn end_rejections(&self, now: Now, store: &GossipStore, scope: &Scope) {
        store.contents.lock().doubts.end(now, |doubt| {
            let is_own = doubt.node == self.owner.node && doubt.prefix.as_ref() == Some(&scope.name);
            is_own && doubt.cause() == Cause::RowRejected
        });
    }

    pub(crate) fn report_set_aside(
        &mut self,
        now: Now,
        store: &GossipStore,
        record: &Record,
        file: &str,
        reason: Reason,
    ) {
        let cause = match reason {
            Reason::Superseded => "they were outdated, and the cluster had all their changes".to_owned(),
            Reason::Outdated => "they were outdated, and would have brought back removed values".to_owned(),
            Reason::OtherKeys => "they are from a cluster with other memberlist.encryption_keys".to_owned(),
            Reason::CentralPrimary => "gossip is not the primary store".to_owned(),
            Reason::Foreign => format!(
                "they are from a cluster with memberlist.cluster_label {:?} and kv.root {:?}",
                String::from_utf8_lossy(&record.owner.label),
                record.owner.root
            ),
        };
        let moved = format!("were moved to {file}, because {cause}");
        if reason.raises_doubt() {
            return self.raise(now, store, Cause::SetAside, &record.scope, &format!("they {moved}"));
        }
        let name = &record.scope.name;
        self.replaced.push(format!("the keys under {name:?} {moved}. `annulus kv export --disk FILE` reads that file"));
    }

    fn doubt(&self, cause: Cause, unix_millis: i64, detail: &str) -> Doubt {
        Doubt { file: self.file.clone(), detail: detail.to_owned(), ..Doubt::new(cause, unix_millis, &self.owner.node) }
    }
}
