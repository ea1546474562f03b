//! How updates of the store get to other members.

use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::swim::UserBroadcast;

use super::shared::GossipShared;
use crate::actors::ask::{Unanswered, ask};
use crate::actors::problems::Severity;
use crate::actors::protocol::BroadcastUpdates;

/// How often updates are handed to a membership actor that keeps dying, or to members that cannot be sent to, before
/// push/pull must carry them.
const ATTEMPTS: u32 = 5;

/// The pauses when no member could be sent to. A full send buffer is empty again long before the last.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(160));

/// For how long that counts as something that is wrong.
const UNSENT_SHOWN_FOR: Duration = Duration::from_secs(60);

/// Hands updates to the membership actor, again if that dies over them: an update is never lost on this way. Of our own
/// it says when no member could be given them although there are some. They are kept here all the same, and go out with
/// the next gossip or push/pull that gets through; but whoever wrote must not believe that others have them.
pub(super) async fn send(shared: &GossipShared, broadcasts: Vec<UserBroadcast>) -> Result<(), String> {
    let Some(members) = shared.broadcasts.get().filter(|_| !broadcasts.is_empty()) else { return Ok(()) };
    let (mut broadcasts, mut reason, mut backoff) = (BroadcastUpdates(broadcasts), String::new(), PAUSES);
    for _ in 0..ATTEMPTS {
        match ask(members.clone(), ATTEMPTS, || broadcasts.clone()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(unheard)) => {
                reason = unheard.to_string();
                // What was queued of others has its turn anyway.
                broadcasts.0.retain(|broadcast| broadcast.local);
                tokio::time::sleep(backoff.next_pause()).await;
            }
            Err(unanswered) => {
                reason = match unanswered {
                    Unanswered::Died => "the membership actor restarted while sending it".to_owned(),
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
