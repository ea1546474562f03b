//! The guided migration as the users of a node see it.

use annulus_core::guide::{Break, Epoch, Fleet, Stage, reached};
use annulus_core::kv::StoreKind;
use serde::{Deserialize, Serialize};

use super::Node;
use crate::actors::ask::ask_once;
pub use crate::actors::guide::order::GuideOrder;
use crate::actors::protocol::Aim;

/// Where a guided migration stands, as one node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuideStatus {
    /// This node.
    pub node: String,
    /// The last decision; `None` where nothing was decided yet.
    pub epoch: Option<Epoch>,
    /// Whether this node leads, and takes the next one.
    pub leads: bool,
    /// Whom the fleet waits for, and why; where this node leads.
    pub waits: Vec<String>,
    /// The live members, with what each answered last.
    pub fleet: Fleet,
    /// What makes sense now: commands of `annulus`, and at the end what is left to do by hand.
    pub next_steps: Vec<String>,
}

/// The guided migration that a node takes part in, in short.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuidedMove {
    /// The old store.
    pub from: StoreKind,
    /// The new store.
    pub to: StoreKind,
    /// Where the fleet is.
    pub stage: Stage,
    /// Since when, in milliseconds since the Unix epoch.
    pub since_unix_ms: i64,
    /// Whether the old store is given up: the fleet is [`Stage::Sealed`] or [`Stage::Clean`], and so is this node.
    pub over: bool,
    /// What makes sense now, as in [`GuideStatus`].
    pub next_steps: Vec<String>,
}

/// The last decisions of a guided migration, and where they do not hold together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuideLog {
    /// The oldest first.
    pub epochs: Vec<Epoch>,
    /// Empty where each follows the one before.
    pub breaks: Vec<Break>,
}

/// Why a fleet was given no other goal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GuideError {
    /// `migration.enabled` is not set on this node.
    #[error("the guided migration is off on this node: set migration.enabled, on every node")]
    Off,
    /// There is no way to that goal, or somebody else leads.
    #[error("{0}")]
    Refused(String),
    /// The node has ended, or the actor behind it died over the question; ask again.
    #[error("the node gave no answer; see where the migration stands, and ask again")]
    Unanswered,
}

impl Node {
    /// Where the guided migration stands; `None` where it is off.
    pub async fn guide_status(&self) -> Option<GuideStatus> {
        let (shared, _) = self.system.guide.as_ref()?;
        let fleet = shared.fleet().await;
        let next_steps = match self.guided_move() {
            Some(guided) => guided.next_steps,
            None => next_steps(self.stage().unwrap_or(Stage::Wired), None, false),
        };
        let state = shared.state.lock();
        let epoch = state.chain.latest().map(|(_, epoch)| epoch.clone());
        let (leads, waits) = (state.leads, state.waits.clone());
        Some(GuideStatus { node: self.id().to_owned(), epoch, leads, waits, fleet, next_steps })
    }

    /// Where this node is on the way from one store to the other, by the name that people read everywhere: as was
    /// decided, or else by what it does with its stores. `None` when its store is not `multi`.
    #[must_use]
    pub fn stage(&self) -> Option<Stage> {
        let (status, multi) = (self.migration()?, &self.system.config.kv.multi);
        let guided = self.system.guide.as_ref().and_then(|(shared, _)| shared.stage());
        Some(guided.unwrap_or_else(|| reached(&status, Stage::Wired, (multi.primary, multi.secondary))))
    }

    /// The guided migration that this node takes part in. `None` where it is off, and while nothing counts that was
    /// decided: nothing was, or the move was called off.
    #[must_use]
    pub fn guided_move(&self) -> Option<GuidedMove> {
        let (shared, _) = self.system.guide.as_ref()?;
        let own = shared.stage()?;
        let state = shared.state.lock();
        let (_, latest) = state.chain.latest()?;
        Some(GuidedMove {
            from: latest.from,
            to: latest.to,
            stage: latest.stage,
            since_unix_ms: state.chain.since().unwrap_or(latest.unix_ms),
            over: own.min(latest.stage) >= Stage::Sealed,
            next_steps: next_steps(latest.stage, Some(latest), state.leads),
        })
    }

    /// Its log; `None` where it is off.
    #[must_use]
    pub fn guide_log(&self) -> Option<GuideLog> {
        let (shared, _) = self.system.guide.as_ref()?;
        let chain = shared.state.lock().chain.clone();
        let breaks = chain.breaks();
        Some(GuideLog { epochs: chain.into(), breaks })
    }

    /// Has this node lead the fleet to a stage, one after the other. Returns when that is decided;
    /// [`Node::guide_status`] shows how it goes. If this node dies, any other one can be asked for the same, and goes
    /// on.
    ///
    /// # Errors
    /// [`GuideError`].
    pub async fn guide(&self, order: GuideOrder) -> Result<(), GuideError> {
        let (_, guide) = self.system.guide.as_ref().ok_or(GuideError::Off)?;
        let answer = ask_once(guide.clone(), Aim(order)).await;
        answer.map_err(|_| GuideError::Unanswered)?.map_err(GuideError::Refused)
    }
}

/// The commands that make sense where a fleet is. `decided`: the last decision. `None` where nothing counts that was
/// decided: each node goes by its runtime file then, wherever that has led it, and there is nothing to call off.
fn next_steps(stage: Stage, decided: Option<&Epoch>, leads: bool) -> Vec<String> {
    if leads && decided.is_some_and(|epoch| epoch.stage != epoch.goal) {
        return vec!["annulus migrate watch".to_owned(), "annulus migrate abort".to_owned()];
    }
    // The way on first.
    let steps = match stage {
        Stage::Wired => &["mirror"][..],
        Stage::Dual => &["backfill", "abort"],
        Stage::Shadow => &["flip", "abort"],
        Stage::Flipped => &["seal", "rollback"],
        Stage::Sealed => &["finish"],
        Stage::Clean => {
            let last = |epoch: &Epoch| {
                let (old, new) = (epoch.from, epoch.to);
                format!(
                    "kv.store: {new}, and no section migration, in the configuration of each node; then {old} may go"
                )
            };
            return decided.map(last).into_iter().collect();
        }
    };
    let steps = steps.iter().filter(|step| decided.is_some() || **step != "abort");
    steps.map(|step| format!("annulus migrate {step}")).collect()
}
