//! Reports how well the values in gossip are protected, for `annulus status`, the overview and the metrics.

use std::sync::atomic::Ordering;

use annulus_core::swim::Trailer;
use annulus_core::wording;
use serde::{Deserialize, Serialize};

use crate::actors::diagnostics::notices::{self, Notice};
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::system::System;

/// Maximum number of members that the notice names.
const MAX_NAMED: usize = 5;

/// The state of a node's disk, and of the backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "http"), allow(unreachable_pub))]
#[non_exhaustive]
pub struct Durability {
    /// Whether the node keeps values on disk.
    pub durable: bool,
    /// Whether it reports `disk_failed`.
    pub failed: bool,
    /// The length of `values.redb`.
    pub file_bytes: u64,
    /// The age of the oldest change that is not in that file yet, or 0.
    pub unsynced_ms: u64,
    /// When an export of all values last succeeded through any member.
    pub exported_unix_s: Option<i64>,
}

impl Durability {
    /// Returns `None` if the node does not use gossip.
    pub(crate) fn of(system: &System) -> Option<Self> {
        let gossip = system.gossip_store()?;
        let disk = gossip.disk.get();
        let now = system.env.instant();
        let unsynced = now.saturating_duration_since(gossip.contents.unsynced_since().unwrap_or(now));
        Some(Self {
            durable: disk.is_some(),
            failed: system.events.is_raised(ProblemCode::DiskFailed),
            file_bytes: disk.map_or(0, |link| link.size.load(Ordering::Relaxed)),
            unsynced_ms: unsynced.as_millis().try_into().unwrap_or(u64::MAX),
            exported_unix_s: gossip.contents.exported_at(),
        })
    }
}

#[cfg(feature = "http")]
impl super::Node {
    pub(crate) fn durability(&self) -> Option<Durability> {
        Durability::of(&self.system)
    }
}

/// Returns the notice `partly_durable`, if it applies.
pub(super) fn notice(system: &System) -> Option<Notice> {
    let members = system.members.load();
    let mut has_durable = false;
    let mut others = Vec::new();
    for member in members.list.iter().filter(|member| member.is_live()) {
        match Trailer::of(&member.announced).filter(|trailer| !trailer.observer) {
            Some(trailer) if trailer.durable.is_some() => has_durable = true,
            Some(_) => others.push(&member.name),
            None => {}
        }
    }
    (has_durable && !others.is_empty()).then(|| {
        notices::PARTLY_DURABLE.with(format!(
            "Only some members keep the values on disk. Give {} a node.data_dir too, and leave memberlist.durable on.",
            wording::list(others, MAX_NAMED)
        ))
    })
}
