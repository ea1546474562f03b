//! The migration leader's I/O: reads the fleet's state for the coordinator and writes its decisions to both stores.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::guide::{Chain, EpochId, NotStarted, Order, Proposal, Stage};
use annulus_core::kv::{CasAction, StoreError, Value};

use super::announce;
use super::gates::CHECK_INTERVAL;
use super::shared::{GuideShared, STORE_TIMEOUT};
use crate::actors::protocol::order::GuideOrder;
use crate::actors::protocol::{CompareStores, ParityResult, SetGoal};
use crate::actors::supervision::ask::ask_once;
use crate::task;

/// Number of polls for the nodes' first acknowledgements, and the interval between them: ten seconds in total.
const MAX_ACK_POLLS: u32 = 20;
const ACK_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Replaces `STORE_TIMEOUT` in a flip or rollback, for requests that the abandoned store may never answer.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(1);

/// Sets the fleet's goal and makes this node the leader. Returns the decision chain including the new decision.
pub(super) async fn begin(shared: Arc<GuideShared>, SetGoal(order): SetGoal) -> Result<Chain, String> {
    let _turn = shared.turn.lock().await;
    let changes_primary = order.back || order.goal == Stage::Flipped;
    shared.merge_stored_decisions(if changes_primary { ABANDONED_TIMEOUT } else { STORE_TIMEOUT }).await;
    let mut fleet = shared.fleet().await;
    let GuideOrder { goal, back, reason, canary, soak_ms, overrides, releases, check_only, if_stage, if_goal } = order;
    let soak_ms = soak_ms.unwrap_or(GuideOrder::SOAK_MS);
    let order = Order { goal, back, reason, canary, soak_ms, overrides, releases, if_stage, if_goal };
    let proposal = shared.state.lock().propose(order, &fleet, &shared.mirror.status.load())?;
    for poll in 0.. {
        match proposal.check_start(&fleet) {
            Ok(()) => break,
            Err(NotStarted::Waiting(_)) if poll < MAX_ACK_POLLS => tokio::time::sleep(ACK_POLL_INTERVAL).await,
            Err(NotStarted::Waiting(reason) | NotStarted::Minority(reason)) => return Err(reason),
        }
        fleet = shared.fleet().await;
    }
    if check_only {
        return Ok(shared.state.lock().chain().clone());
    }
    let chain = issue(&shared, proposal).await?;
    shared.state.lock().take_lead();
    Ok(chain)
}

/// Issues the next decision if one is due, and returns the resulting chain.
pub(super) async fn advance(shared: Arc<GuideShared>) -> Option<Chain> {
    let mut _turn = shared.turn.try_lock().ok()?;
    let confirmed = shared.state.lock().confirm_lead();
    let taken_over = |leader: &String| {
        tracing::warn!(target: "annulus::migration", %leader, "another node has taken over as migration leader");
    };
    let (id, latest) = confirmed.inspect_err(taken_over).ok()?;
    announce::all(&shared, &id, &latest).await;
    let fleet = shared.fleet().await;
    let mut proposal = shared.state.lock().step((&id, &latest), &fleet, shared.env.instant())?;
    if proposal.needs_comparison() {
        // The comparison can take minutes. Accept orders meanwhile, and check the fleet again afterwards.
        drop(_turn);
        let compared = compare(&shared, &id).await?;
        _turn = shared.turn.try_lock().ok()?;
        let fleet = shared.fleet().await;
        shared.state.lock().confirm_lead().ok().filter(|(current, _)| *current == id)?;
        proposal = shared.state.lock().step((&id, &latest), &fleet, shared.env.instant())?;
        proposal = proposal.compared(compared.as_deref().map_err(String::as_str));
    }
    match issue(&shared, proposal).await {
        Ok(chain) => Some(chain),
        Err(error) => {
            tracing::warn!(target: "annulus::migration", %error,
                "could not record the next migration decision; retrying");
            shared.state.lock().not_recorded(&error);
            // If another node has become the leader, the next tick detects that from the merged decisions.
            shared.merge_stored_decisions(STORE_TIMEOUT).await;
            None
        }
    }
}

/// Runs the final comparison for the decision `id`. Returns `None` as soon as another decision replaces it, so that a
/// rollback does not wait for the comparison.
async fn compare(shared: &GuideShared, id: &EpochId) -> Option<ParityResult> {
    let request = ask_once(shared.compare.clone(), CompareStores { all_keys: false });
    let mut compared = pin!(shared.mirror.unless_stalled(request));
    loop {
        match tokio::time::timeout(CHECK_INTERVAL, &mut compared).await {
            Ok(Some(result)) => return result.ok(),
            Ok(None) => return Some(Err("the comparison stopped making progress".to_owned())),
            Err(_) => {}
        }

        let mut state = shared.state.lock();
        state.chain().latest().filter(|(latest, _)| *latest == id)?;
        if let Some(progress) = *shared.mirror.progress.borrow() {
            state.record_final_comparison(progress, shared.env.instant());
        }
    }
}

/// Writes a decision to the first server and to gossip, or only to gossip while that server is unreachable. If a
/// flip or rollback leaves that server and the write fails in any way, the other store takes its place. If the
/// server's last response was late, such a step does not wait for it.
async fn issue(shared: &Arc<GuideShared>, proposal: Proposal) -> Result<Chain, String> {
    let now = shared.env.now();
    let abandoned = proposal.abandoned_store();
    let decision = shared.state.lock().sign(proposal, now);
    let written = decision.clone();
    let guide = shared.clone();
    let write = move |current: Option<&Value>| {
        let mut stored = current.and_then(|value| guide.chain_in(value)).unwrap_or_default();
        match written.merge_into(&mut stored, now) {
            Ok(()) => CasAction::Write(guide.value_of(stored)),
            Err(reason) => CasAction::Abort(reason),
        }
    };
    let server = shared.servers[0].name();
    let is_abandoned = abandoned == Some(server);
    let limit = if is_abandoned { ABANDONED_TIMEOUT } else { STORE_TIMEOUT };
    let guide = shared.clone();
    let request =
        async move { guide.response_within(limit, server, guide.servers[0].cas(&guide.key, Box::new(write))).await };
    let is_late = shared.late_stores.lock().contains(&server);
    let response = if is_abandoned && is_late {
        task::spawn(request);
        Err(StoreError::timeout(server, limit))
    } else {
        request.await
    };
    match response {
        Ok(_) => {}
        Err(StoreError::Aborted(reason)) => return Err(reason),
        Err(error) if is_abandoned => {
            tracing::warn!(target: "annulus::migration", %error,
                "the store that the fleet is leaving did not record the migration decision; continuing without it");
            if let Some(other) = shared.servers.get(1) {
                let chain = shared.value_of(decision.chain().clone());
                let _ = tokio::time::timeout(STORE_TIMEOUT, other.join(&shared.key, chain)).await;
            }
        }
        Err(error) if error.is_outage() => {
            tracing::warn!(target: "annulus::migration", %error,
                "the store is unavailable; writing the migration decision to gossip only");
        }
        Err(error) => return Err(format!("{server} rejected the migration decision: {error}")),
    }
    shared.state.lock().recorded(&decision, now);
    if let Err(error) = shared.gossip_store.join(&shared.key, shared.value_of(decision.chain().clone())).await {
        tracing::warn!(target: "annulus::migration", %error,
            "the migration decision is recorded on this node but has not been gossiped yet");
    }
    Ok(decision.chain().clone())
}
