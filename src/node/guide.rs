//! The public API of guided migrations, in which one node (the leader) moves all nodes through the stages.

use annulus_core::guide::{Break, Countdown, Epoch, Fleet, Stage, reached};
use annulus_core::kv::StoreName;
use annulus_core::migration::retirement::final_step;
use serde::{Deserialize, Serialize};

use super::Node;
use crate::actors::protocol::SetGoal;
pub use crate::actors::protocol::order::GuideOrder;
use crate::actors::supervision::ask::ask_once;

/// The status of a guided migration as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GuideStatus {
    /// The id of the reporting node.
    pub node: String,
    /// The latest decision, or `None` if there is none yet.
    pub epoch: Option<Epoch>,
    /// Whether this node is the leader, which makes the next decision.
    pub leads: bool,
    /// The nodes that the migration is waiting for, with reasons. Set on the leader only.
    pub waits: Vec<String>,
    /// The live members, with the latest acknowledgement from each.
    pub fleet: Fleet,
    /// Suggested next steps: `annulus` commands or, after the last stage, the remaining manual work.
    pub next_steps: Vec<String>,
    /// The time left in the current step. `None` unless this node is the leader and the step can time out.
    pub countdown: Option<Countdown>,
    /// Always `true`: the HTTP route accepts the parameter `strict=true`.
    pub accepts_strict: bool,
    /// The time until this node's gate `steady` opens if no ring changes again, in milliseconds.
    pub steady_in_ms: u64,
}

/// A summary of the guided migration that a node takes part in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GuidedMove {
    /// The old store.
    pub from: StoreName,
    /// The new store.
    pub to: StoreName,
    /// The stage of the fleet.
    pub stage: Stage,
    /// When the fleet reached this stage, in milliseconds since the Unix epoch.
    pub since_unix_ms: i64,
    /// Whether rings and values have left the old store: both the fleet and this node are at [`Stage::Sealed`] or
    /// [`Stage::Clean`]. Leases may still be there; see [`Node::retirement`].
    pub over: bool,
    /// Suggested next steps, as in [`GuideStatus`].
    pub next_steps: Vec<String>,
}

/// The recent decisions of a guided migration, and any inconsistencies between them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuideLog {
    /// The decisions, oldest first.
    pub epochs: Vec<Epoch>,
    /// Inconsistencies in the log: a decision's predecessor is missing, or two decisions have the same number.
    /// Normally empty.
    pub breaks: Vec<Break>,
}

/// The error returned by [`Node::guide_strict`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GuideError {
    /// `migration.enabled` is not set on this node.
    #[error("the guided migration is off on this node; set migration.enabled on every node")]
    Off,
    /// The target stage cannot be reached, another node is the leader, or this node is an observer.
    #[error("{0}")]
    Refused(String),
    /// The node has shut down, or the migration coordinator crashed during the request.
    #[error("the node did not respond to the request; check the migration status, then try again")]
    Unanswered,
}

impl Node {
    /// Returns the status of the guided migration, or `None` if guided migration is disabled.
    pub async fn guide_status(&self) -> Option<GuideStatus> {
        let (shared, _) = self.system.guide.as_ref()?;
        let fleet = shared.fleet().await;
        let next_steps = match self.guided_move() {
            Some(guided) => guided.next_steps,
            None => next_steps(self.stage().unwrap_or(Stage::Wired), None, false),
        };
        let countdown = shared.countdown();
        let steady_in_ms = shared.steady_in_ms();

        let state = shared.state.lock();
        let epoch = state.chain().latest().map(|(_, epoch)| epoch.clone());
        let leads = state.leads();
        let waits = state.waits().to_vec();
        Some(GuideStatus {
            node: self.id().to_owned(),
            epoch,
            leads,
            waits,
            fleet,
            next_steps,
            countdown,
            accepts_strict: true,
            steady_in_ms,
        })
    }

    /// Returns this node's migration stage, or `None` if `kv.store` is not `multi`.
    ///
    /// In a guided migration this is the decided stage. Otherwise it is derived from how the node uses its stores.
    #[must_use]
    pub fn stage(&self) -> Option<Stage> {
        let status = self.migration()?;
        let guided = self.system.guide.as_ref().and_then(|(shared, _)| shared.stage());
        Some(guided.unwrap_or_else(|| reached(&status, Stage::Wired, self.system.config.kv.multi.names().into())))
    }

    /// Returns a summary of the guided migration that this node takes part in. Returns `None` if guided migration is
    /// disabled, has not started or was aborted.
    #[doc(hidden)]
    #[must_use]
    pub fn guided_move(&self) -> Option<GuidedMove> {
        let (shared, _) = self.system.guide.as_ref()?;
        let own = shared.stage()?;
        let state = shared.state.lock();
        let (_, latest) = state.chain().latest()?;
        Some(GuidedMove {
            from: latest.from,
            to: latest.to,
            stage: latest.stage,
            since_unix_ms: state.chain().since().unwrap_or(latest.unix_ms),
            over: own.min(latest.stage) >= Stage::Sealed,
            next_steps: next_steps(latest.stage, Some(latest), state.leads()),
        })
    }

    /// Returns the decision log, or `None` if guided migration is disabled.
    #[must_use]
    pub fn guide_log(&self) -> Option<GuideLog> {
        let (shared, _) = self.system.guide.as_ref()?;
        let chain = shared.state.lock().chain().clone();
        let breaks = chain.breaks();
        Some(GuideLog { epochs: chain.into(), breaks })
    }

    /// Makes this node lead the fleet to a target stage, one stage at a time.
    ///
    /// Returns once the target is recorded. Follow the progress with [`Node::guide_status`]. If this node dies, send
    /// the same order to any other node to resume.
    ///
    /// [`Stage::Sealed`] is accepted only once the fleet has flipped and is not rolling back, and [`Stage::Clean`] only
    /// once it is sealed.
    ///
    /// # Errors
    /// Returns [`GuideError`] if guided migration is disabled, or the order is refused or not answered.
    pub async fn guide_strict(&self, order: GuideOrder) -> Result<(), GuideError> {
        if self.is_observer() {
            let reason = "this node is an observer (node.observer) and cannot lead a migration; use another node";
            return Err(GuideError::Refused(reason.to_owned()));
        }
        let (_, guide) = self.system.guide.as_ref().ok_or(GuideError::Off)?;
        let answer = ask_once(guide.clone(), SetGoal(order)).await;
        answer.map_err(|_| GuideError::Unanswered)?.map_err(GuideError::Refused)
    }
}

/// Returns the commands to suggest to the operator at `stage`.
///
/// `decided` is the guided migration's latest decision, or `None` if no decision is in effect. In that case each node
/// follows its runtime file, and there is nothing to abort.
fn next_steps(stage: Stage, decided: Option<&Epoch>, leads: bool) -> Vec<String> {
    if leads && decided.is_some_and(|epoch| epoch.stage != epoch.goal) {
        return vec!["annulus migrate watch".to_owned(), "annulus migrate abort".to_owned()];
    }
    // In each list, the command that advances the migration comes first.
    let steps = match stage {
        Stage::Wired => &["mirror"][..],
        Stage::Dual => &["backfill", "abort"],
        Stage::Shadow => &["flip", "abort"],
        Stage::Flipped => &["seal", "rollback"],
        Stage::Sealed => &["finish"],
        Stage::Clean => {
            let last = |epoch: &Epoch| final_step(epoch.from, epoch.to);
            return decided.map(last).into_iter().collect();
        }
    };
    let steps = steps.iter().filter(|step| decided.is_some() || **step != "abort");
    steps.map(|step| format!("annulus migrate {step}")).collect()
}
