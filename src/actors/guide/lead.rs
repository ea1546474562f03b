//! The migration leader: makes the next decision and writes it to both stores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::guide::{
    Ack, Chain, Epoch, EpochId, Leader, Next, Patience, Stage, Step, aim, begins_seal, few, reached, seal_or_stay,
};
use annulus_core::kv::{CasAction, Mergeable as _, StoreError, Value};

use super::order::GuideOrder;
use super::shared::{GuideShared, LOOK};
use super::tell;
use crate::actors::ask::ask_once;
use crate::actors::protocol::CompareStores;
use crate::config::format_duration;

/// Number of polls for the nodes' first acknowledgements, and the interval between them: ten seconds in total.
const ANSWERS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(500);

/// Sets the fleet's goal and makes this node the leader. Returns the decision chain including the new decision.
pub(super) async fn begin(shared: Arc<GuideShared>, order: GuideOrder) -> Result<Chain, String> {
    let _turn = shared.turn.lock().await;
    shared.learn_latest().await;
    let fleet = shared.fleet().await;
    let GuideOrder { goal, back, reason, canary, soak_ms, overrides, releases, check_only } = order;
    if let Some(reason) = fleet.misnamed(&canary, &overrides) {
        return Err(reason);
    }
    let (id, epoch) = follow_up(&shared, goal)?;
    let stage = epoch.stage;
    if (back && goal > stage) || (!back && goal < stage) {
        return Err(format!(
            "the fleet is already at {stage}, and {goal} is {}",
            if back { "a later stage" } else { "an earlier stage" }
        ));
    }
    // An empty issuer means that the epoch came from `first`, so this starts a migration.
    if epoch.issuer.is_empty() {
        if goal != stage && stage.toward(goal).is_none() {
            return Err(format!("the migration cannot go from {stage} to {goal}"));
        }
        all_are_at(&shared, &epoch, &overrides).await?;
    }
    if check_only {
        return Ok(shared.state.lock().chain.clone());
    }
    let canary = Some(canary).filter(|canary| !canary.is_empty());
    let soak_ms = soak_ms.unwrap_or(GuideOrder::SOAK_MS);
    let chain = issue(&shared, &id, Epoch { reason, canary, soak_ms, overrides, releases, ..epoch }).await?;
    let mut state = shared.state.lock();
    // Repeating an order restarts the leader's timeouts.
    (state.leads, state.leader) = (true, Leader::default());
    Ok(chain)
}

/// Waits a limited time for all nodes to report the stage of `epoch`. A migration starts only if all nodes are at the
/// same stage.
///
/// # Errors
/// Fails if some nodes are at another stage or have not reported, or if this node sees too few of the fleet.
async fn all_are_at(shared: &GuideShared, epoch: &Epoch, overrides: &BTreeMap<String, String>) -> Result<(), String> {
    let here = epoch.stage.runtime(epoch.from, epoch.to);
    let is_here = |ack: &Ack| (Some(ack.primary), Some(ack.mirror)) == (here.primary, here.mirror_enabled);
    let mut away = Vec::new();
    for _ in 0..ANSWERS {
        let fleet = shared.fleet().await;
        if let Some(reason) = fleet.minority(overrides) {
            return Err(reason);
        }
        let nodes = fleet.nodes;
        let others = nodes.iter().filter(|(_, ack)| !ack.as_ref().is_some_and(is_here));
        away = others.map(|(node, _)| node.clone()).collect();
        if away.is_empty() && !nodes.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
    let named = if away.is_empty() { "no nodes are visible".to_owned() } else { few(&away) };
    Err(format!(
        "cannot start the migration until all nodes are at {}. These nodes are at another stage or have not reported: \
         {named}",
        epoch.stage
    ))
}

/// Returns the id of the latest decision and a new decision that sets `goal`.
fn follow_up(shared: &GuideShared, goal: Stage) -> Result<(EpochId, Epoch), String> {
    let state = shared.state.lock();
    let Some((id, latest)) = state.chain.latest() else {
        return Ok((EpochId::default(), first(shared, &EpochId::default(), goal)));
    };
    let (is_ours, from, to) = (shared.is_ours(latest), latest.from, latest.to);
    match latest.stage {
        // The previous migration was released, so start a new one.
        _ if latest.is_released() => Ok((id.clone(), first(shared, id, goal))),
        // The previous migration is complete. Start one between other stores, or in the opposite direction.
        Stage::Clean if !is_ours || (shared.stores == (to, from) && goal < Stage::Sealed) => {
            Ok((id.clone(), first(shared, id, goal)))
        }
        _ if is_ours => Ok((id.clone(), aim((id, latest), goal)?)),
        stage => Err(format!(
            "the migration from {from} to {to} is still at {stage}, and this node is configured with different \
             stores. Finish or abort that migration from a node that has both stores"
        )),
    }
}

/// Returns the first decision of a migration, which starts at this node's current stage.
fn first(shared: &GuideShared, follows: &EpochId, goal: Stage) -> Epoch {
    let ((from, to), status) = (shared.stores, shared.mirror.status.load());
    Epoch {
        number: follows.number.saturating_add(1),
        previous: follows.hash.clone(),
        from,
        to,
        stage: reached(&status, Stage::Wired, shared.stores),
        step: Step::Rest,
        goal,
        canary: None,
        soak_ms: GuideOrder::SOAK_MS,
        overrides: BTreeMap::new(),
        issuer: String::new(),
        reason: String::new(),
        unix_ms: 0,
        releases: false,
    }
}

/// Issues the next decision if one is due, and returns the resulting chain.
pub(super) async fn go_on(shared: Arc<GuideShared>) -> Option<Chain> {
    let _turn = shared.turn.try_lock().ok()?;
    let (id, latest) = {
        let mut state = shared.state.lock();
        let (id, latest) = state.chain.latest().map(|(id, epoch)| (id.clone(), epoch.clone()))?;
        if latest.issuer != shared.own {
            tracing::warn!(target: "annulus::migration", leader = %latest.issuer,
                "another node has taken over as migration leader");
            (state.leads, state.waits) = (false, Vec::new());
            return None;
        }
        (id, latest)
    };
    tell::all(&shared, &id, &latest).await;
    let fleet = shared.fleet().await;
    if !fleet.nodes.contains_key(&shared.own) {
        shared.state.lock().waits = vec!["this node to appear in its own member list".to_owned()];
        return None;
    }
    let now = shared.env.instant();
    let next = shared.state.lock().leader.decide((&id, &latest), &fleet, Patience::default(), now);
    match next {
        Next::Done => {
            let mut state = shared.state.lock();
            (state.leads, state.waits) = (false, Vec::new());
            None
        }
        Next::Wait(waits) => {
            shared.state.lock().waits = waits;
            None
        }
        Next::Watch => {
            let soak = format_duration(Duration::from_millis(latest.soak_ms));
            shared.state.lock().waits = vec![format!("the canary nodes to stay healthy for {soak}")];
            None
        }
        Next::Issue(epoch) => match issue(&shared, &id, checked(&shared, &latest, *epoch).await?).await {
            Ok(chain) => Some(chain),
            Err(error) => {
                tracing::warn!(target: "annulus::migration", %error,
                    "could not record the next migration decision; retrying");
                // The next turn retries. Until then, the status shows why there is no progress.
                shared.state.lock().waits = vec![format!("the next decision to be recorded (last attempt: {error})")];
                // If another node took over, the next turn detects it.
                shared.learn_latest().await;
                None
            }
        },
    }
}

/// Returns the next decision, comparing the stores first if it starts the seal. `None` means retry later.
async fn checked(shared: &GuideShared, latest: &Epoch, next: Epoch) -> Option<Epoch> {
    if !begins_seal(latest, &next) {
        return Some(next);
    }
    shared.state.lock().waits = vec!["a final comparison of both stores".to_owned()];
    let compared = ask_once(shared.compare.clone(), CompareStores).await.ok()?;
    Some(seal_or_stay(next, compared.as_deref().map_err(String::as_str)))
}

/// Writes a decision that succeeds `follows` to both stores.
///
/// Consul or etcd accepts it only if no newer decision exists. While that store is unreachable, the decision goes to
/// gossip only. Two leaders may then issue conflicting decisions, which the followers resolve.
async fn issue(shared: &GuideShared, follows: &EpochId, epoch: Epoch) -> Result<Chain, String> {
    let now = shared.env.now();
    let epoch = Epoch { issuer: shared.own.clone(), unix_ms: now.unix_millis(), ..epoch };
    let chain = {
        let mut chain = shared.state.lock().chain.clone();
        chain.push(epoch);
        chain
    };
    let (ours, follows) = (chain.clone(), follows.clone());
    let write = move |current: Option<&Value>| {
        let mut stored = current.and_then(|value| value.downcast_ref::<Chain>()).cloned().unwrap_or_default();
        if stored.latest().is_some_and(|(id, _)| *id > follows) {
            return CasAction::Abort(
                "another node recorded a decision in the meantime; check `annulus migrate log`".to_owned(),
            );
        }
        let _ = stored.join(&ours, now);
        CasAction::Write(Value::new(stored))
    };
    let server = &shared.sides[0];
    let late = StoreError::Timeout { store: server.kind(), after: LOOK };
    match tokio::time::timeout(LOOK, server.cas(&shared.key, Box::new(write))).await.unwrap_or(Err(late)) {
        Ok(_) => {}
        Err(error @ (StoreError::Unavailable { .. } | StoreError::Timeout { .. } | StoreError::Closed(_))) => {
            tracing::warn!(target: "annulus::migration", %error,
                "Consul or etcd is unavailable; writing the migration decision to gossip only");
        }
        Err(StoreError::Aborted(reason)) => return Err(reason),
        Err(error) => return Err(format!("{} rejected the migration decision: {error}", server.kind())),
    }
    // The decision is in effect from here on, regardless of when other nodes receive it.
    {
        let mut state = shared.state.lock();
        state.learn(&chain, now);
        state.waits = Vec::new();
    }
    if let Err(error) = shared.sides[1].join(&shared.key, Value::new(chain.clone())).await {
        tracing::warn!(target: "annulus::migration", %error,
            "the migration decision is recorded on this node but has not been gossiped yet");
    }
    Ok(chain)
}
