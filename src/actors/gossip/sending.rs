//! Sends the store's updates to other members.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::swim::UserBroadcast;
use tokio::sync::oneshot;

use super::shared::GossipShared;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::protocol::{BroadcastError, BroadcastUpdates};

/// Maximum attempts to send updates, if the membership actor crashes or sending fails for every member. After that,
/// push/pull must deliver the updates.
const MAX_ATTEMPTS: u32 = 5;

/// Backoff after sending has failed for every member. A full send buffer drains well before the last attempt.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(160));

/// Lifetime of the `gossip_not_sent` problem.
const PROBLEM_TTL: Duration = Duration::from_secs(60);

/// Updates that are in the membership actor's mailbox.
pub(super) struct Sending {
    /// The keys of the local updates.
    keys: Vec<Arc<str>>,
    sent: oneshot::Receiver<Result<(), BroadcastError>>,
}

impl Sending {
    /// Passes updates to the membership actor. Call this with the store's lock, so that a removal never overtakes the
    /// data that it removes. Returns `None` if no update is local, because only those are retried.
    pub(super) fn start(shared: &GossipShared, updates: Vec<UserBroadcast>) -> Option<Self> {
        if updates.is_empty() {
            return None;
        }
        let keys: Vec<_> = updates.iter().filter(|update| update.local).map(|update| update.key.clone()).collect();
        let (response, sent) = oneshot::channel();
        shared.broadcasts.send(BroadcastUpdates { updates, sent: response });
        (!keys.is_empty()).then_some(Self { keys, sent })
    }
}

/// Waits until the local updates are sent, and repeats them if that fails or the membership actor crashes.
///
/// Fails if there are other members and the updates could not be sent to any of them. The updates stay in the store
/// and go out with the next successful gossip or push/pull, but the writer must not assume that peers have them.
pub(super) async fn finish(shared: &GossipShared, mut sending: Sending) -> Result<(), String> {
    let mut backoff = RETRY_BACKOFF;
    let mut attempts = 1;
    let reason = loop {
        let reason = match sending.sent.await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) if shared.broadcasts.is_connected() => {
                "the membership actor restarted while sending the write".to_owned()
            }
            Err(_) => break "the membership actor has stopped".to_owned(),
        };
        if attempts == MAX_ATTEMPTS {
            break reason;
        }
        attempts += 1;
        tokio::time::sleep(backoff.next_delay()).await;

        // The keys may have changed meanwhile, so the updates are built again.
        match shared.rebroadcast(sending.keys) {
            Some(again) => sending = again,
            None => return Ok(()),
        }
    };
    let text = format!(
        "a write is stored on this node but was not sent to any peer: {reason}. Check this node's network, or retry \
         the write later"
    );
    shared.unsent.store(true, Ordering::Relaxed);
    shared.events.raise_for(PROBLEM_TTL, ProblemCode::GossipNotSent, "", Severity::Warning, text);
    Err(format!("written on this node, but not sent to any peer: {reason}"))
}
