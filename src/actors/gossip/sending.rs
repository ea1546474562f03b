//! Sends the store's updates to other members.

use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::swim::UserBroadcast;

use super::shared::GossipShared;
use crate::actors::ask::{Unanswered, ask};
use crate::actors::problems::Severity;
use crate::actors::protocol::BroadcastUpdates;

/// Maximum attempts if the membership actor crashes or no member can be sent to. After that, push/pull must deliver the
/// updates.
const ATTEMPTS: u32 = 5;

/// Backoff when no member could be sent to. A full send buffer drains well before the last attempt.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(160));

/// Lifetime of the `gossip_not_sent` problem.
const UNSENT_SHOWN_FOR: Duration = Duration::from_secs(60);

/// Passes updates to the membership actor, retrying if it crashes, so that no update is lost in between.
///
/// Fails if there are other members and local updates could not be sent to any of them. The updates stay in the store
/// and go out with the next successful gossip or push/pull, but the writer must not assume that peers have them.
pub(super) async fn send(shared: &GossipShared, broadcasts: Vec<UserBroadcast>) -> Result<(), String> {
    let Some(members) = shared.broadcasts.get().filter(|_| !broadcasts.is_empty()) else { return Ok(()) };
    let (mut broadcasts, mut reason, mut backoff) = (BroadcastUpdates(broadcasts), String::new(), PAUSES);
    for _ in 0..ATTEMPTS {
        match ask(members.clone(), ATTEMPTS, || broadcasts.clone()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(unheard)) => {
                reason = unheard.to_string();
                // Relayed updates are already queued; retry only the local ones.
                broadcasts.0.retain(|broadcast| broadcast.local);
                tokio::time::sleep(backoff.next_pause()).await;
            }
            Err(unanswered) => {
                reason = match unanswered {
                    Unanswered::Died => "the membership actor restarted while sending the write".to_owned(),
                    Unanswered::Closed => "the membership actor has stopped".to_owned(),
                };
                break;
            }
        }
    }
    let text = format!(
        "a write is stored on this node but was not sent to any peer: {reason}. Check this node's network, or retry \
         the write later"
    );
    shared.unsent.store(true, Ordering::Relaxed);
    shared.events.raise_for(UNSENT_SHOWN_FOR, "gossip_not_sent", "", Severity::Warning, text);
    Err(format!("written on this node, but not sent to any peer: {reason}"))
}
