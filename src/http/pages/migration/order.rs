//! The forms that move the fleet to another stage.

use std::collections::BTreeSet;

use annulus_core::guide::{Epoch, Stage, Step};
use maud::{Markup, html};

use crate::config::units::parse_duration;
use crate::http::call::{Call, Form};
use crate::http::error::ApiError;
use crate::http::handlers::migration;
use crate::http::pages::display::{exact_millis, visible};
use crate::http::pages::forms::{input, refuse};
use crate::http::pages::layout::csrf_field;
use crate::http::response::{Response, see_other};
use crate::http::types::{GuideOrder, GuideStatus};
use crate::node::Node;

/// The state of the migration that a page shows.
#[derive(Clone, Copy)]
pub(super) struct Position<'a> {
    /// The fleet's stage. Without a decision, this node's own stage, which follows its runtime files.
    pub(super) stage: Stage,
    /// The decision in effect.
    pub(super) decision: Option<&'a Epoch>,
    /// Whether a step is in progress, and no node leads it.
    pub(super) has_lost_leader: bool,
}

impl<'a> Position<'a> {
    pub(super) fn of(node: &Node, status: &'a GuideStatus) -> Self {
        let decision = status.epoch.as_ref().filter(|_| node.guided_move().is_some());
        let is_lost = |epoch: &Epoch| match epoch.issuer == node.gossip_name() {
            // This node's acknowledgement lags behind its state.
            true => !status.leads && !epoch.is_at_goal(),
            false => status.fleet.has_lost_leader(epoch),
        };
        Self {
            stage: decision.map_or_else(|| node.stage().unwrap_or(Stage::Wired), |epoch| epoch.stage),
            decision,
            has_lost_leader: decision.is_some_and(is_lost),
        }
    }

    /// Returns the decision in effect, if the fleet has not reached its goal.
    pub(super) fn unfinished(self) -> Option<&'a Epoch> {
        self.decision.filter(|epoch| !epoch.is_at_goal())
    }

    fn goal(self) -> Stage {
        self.decision.map_or(self.stage, |epoch| epoch.goal)
    }
}

/// A stage that the operator can request.
#[derive(Clone, Copy)]
struct Choice {
    goal: Stage,
    /// The text of the form.
    about: &'static str,
    /// The text of the button.
    action: &'static str,
}

const ROLL_BACK: Choice = Choice { goal: Stage::Shadow, about: "Read the old store again", action: "Roll back" };

/// Returns the stages that can be requested from this one.
const fn available_stages(stage: Stage) -> &'static [Choice] {
    const CANCEL: Choice = Choice { goal: Stage::Wired, about: "Cancel the migration", action: "Abort" };
    match stage {
        Stage::Wired => &[Choice { goal: Stage::Dual, about: "Write to both stores", action: "Mirror" }, CANCEL],
        Stage::Dual => &[
            Choice { goal: Stage::Shadow, about: "Continue until the new store has all data", action: "Backfill" },
            CANCEL,
        ],
        Stage::Shadow => {
            &[Choice { goal: Stage::Flipped, about: "Read the new store", action: "Flip" }, ROLL_BACK, CANCEL]
        }
        Stage::Flipped => &[
            Choice { goal: Stage::Sealed, about: "Stop using the old store (irreversible)", action: "Seal" },
            ROLL_BACK,
        ],
        Stage::Sealed => &[Choice { goal: Stage::Clean, about: "Mark the migration as finished", action: "Finish" }],
        Stage::Clean => &[],
    }
}

/// Renders a form for each order that applies. While a step is in progress, those are the orders that go back.
pub(super) fn forms(call: &Call, status: &GuideStatus, position: Position<'_>) -> Markup {
    let applies = |choice: &&Choice| match choice.goal > position.stage {
        true => position.unfinished().is_none(),
        false => position.decision.is_some() && choice.goal < position.goal(),
    };
    html! {
        @if let Some(lost) = position.decision.filter(|_| position.has_lost_leader) {
            @let repeat = Choice { goal: lost.goal, about: "Lead the step from this node", action: "Repeat" };
            (form(call, position, repeat, &Preset::repeating(lost, status)))
        }
        @for choice in available_stages(position.stage).iter().filter(applies) {
            (form(call, position, *choice, &Preset::default()))
        }
    }
}

/// The initial content of a form.
#[derive(Default)]
struct Preset<'a> {
    /// The decision whose order the form repeats.
    repeats: Option<&'a Epoch>,
    reason: Option<&'a str>,
    canary: Option<String>,
    soak: Option<String>,
}

impl<'a> Preset<'a> {
    fn repeating(epoch: &'a Epoch, status: &GuideStatus) -> Self {
        // An order cannot name a dead canary. A commit keeps its own list, and times out because of that canary.
        let is_committed = matches!(epoch.step, Step::Commit { next: Stage::Flipped, .. });
        let canaries = epoch.canary.iter().flatten().filter(|id| !is_committed || status.fleet.nodes.contains_key(*id));
        let canary = Some(canaries.cloned().collect::<Vec<_>>().join(", ")).filter(|ids| !ids.is_empty());
        let soak = canary.as_ref().map(|_| exact_millis(epoch.soak_ms));
        Self { repeats: Some(epoch), reason: Some(epoch.reason.as_str()), canary, soak }
    }
}

fn form(call: &Call, position: Position<'_>, choice: Choice, preset: &Preset<'_>) -> Markup {
    let Choice { goal, about, action } = choice;
    let is_refused = input(call, "action") == Some(action);
    let kept = |field: &str| input(call, field).filter(|_| is_refused);
    // A confirmation holds only for the state in which it was typed.
    let is_same =
        kept("if_stage") == Some(position.stage.as_str()) && kept("if_goal") == Some(position.goal().as_str());
    html! {
        form.order id={ "order-" (action.to_lowercase().replace(' ', "-")) } method="post" action="?"
            data-refused[is_refused] {
            (csrf_field(call))
            input type="hidden" name="action" value=(action);
            input type="hidden" name="goal" value=(goal);
            input type="hidden" name="if_stage" value=(position.stage);
            input type="hidden" name="if_goal" value=(position.goal());
            @if let Some(epoch) = preset.repeats { input type="hidden" name="repeats" value=(epoch.id().hash); }
            label { (about) ": type " strong { (goal) } " "
                input name="typed" required pattern=(goal) autocomplete="off" size="8"
                    value=[kept("typed").filter(|_| is_same)] autofocus[is_refused];
            } " "
            label {
                "reason "
                input name="reason" autocomplete="off" maxlength="200" value=[kept("reason").or(preset.reason)];
            } " "
            @if goal == Stage::Flipped && position.stage < goal {
                label {
                    "canaries "
                    input name="canary" autocomplete="off" placeholder="node IDs (optional)"
                        value=[kept("canary").or(preset.canary.as_deref())];
                } " "
                label {
                    "soak time "
                    input name="soak" autocomplete="off" size="5" placeholder="30s"
                        value=[kept("soak").or(preset.soak.as_deref())];
                } " "
            }
            button { (action) }
            @for (gate, why) in preset.repeats.iter().flat_map(|epoch| &epoch.overrides) {
                span { strong { "Overrides " (visible(gate)) } ": " (visible(why)) }
            }
        }
    }
}

/// Renders the progress of the order that the visitor has just given. Its redirect names the goal in `ordered`.
pub(super) fn result(call: &Call, position: Position<'_>) -> Markup {
    let goal = call.parameter("ordered").and_then(|goal| goal.parse::<Stage>().ok());
    html! {
        @if let Some(goal) = goal.filter(|goal| *goal == position.goal() && !position.has_lost_leader) {
            p.done role="status" {
                @if position.unfinished().is_some() { "The fleet is moving to " } @else { "The fleet has reached " }
                (goal) "."
            }
        }
    }
}

/// Handles the form that moves the fleet to another stage.
pub(in crate::http) async fn submit(call: Call) -> Result<Response, ApiError> {
    match give_order(&call).await {
        Ok(goal) => see_other(&format!("?ordered={goal}")),
        Err(error) => refuse(call, error, super::status).await,
    }
}

async fn give_order(call: &Call) -> Result<Stage, ApiError> {
    let node = call.node();
    let form = call.form()?;
    let mut order = parse(&form)?;
    let given = match form.field("repeats").map_or(Ok(()), |hash| inherit(node, hash, &mut order)) {
        Ok(()) => migration::guided(node, order.clone()).await,
        Err(error) => Err(error),
    };
    match given {
        Err(error) if !is_in_effect(node, &order).await => Err(error),
        _ => Ok(order.goal),
    }
}

/// Copies the settings that the form cannot edit from the decision that it repeats. Fails unless that is the latest.
fn inherit(node: &Node, hash: &str, order: &mut GuideOrder) -> Result<(), ApiError> {
    let latest = node.guide_log().and_then(|mut log| log.epochs.pop()).filter(|epoch| epoch.id().hash == hash);
    let latest =
        latest.ok_or_else(|| ApiError::conflict("nothing was changed: a node has already resumed the step"))?;
    order.overrides = latest.overrides;
    order.releases = latest.releases;
    Ok(())
}

/// Returns whether this node leads this very order, or has completed it.
async fn is_in_effect(node: &Node, order: &GuideOrder) -> bool {
    let Some(GuideStatus { epoch: Some(epoch), leads, .. }) = node.guide_status().await else { return false };
    (leads || epoch.is_at_goal())
        && epoch.issuer == node.gossip_name()
        && (epoch.goal, epoch.releases, &epoch.reason) == (order.goal, order.releases, &order.reason)
        && epoch.soak_ms == order.soak_ms.unwrap_or(GuideOrder::SOAK_MS)
        && epoch.canary.unwrap_or_default() == order.canary
}

fn parse(form: &Form) -> Result<GuideOrder, ApiError> {
    let invalid = |cause: String| ApiError::bad_request(format!("nothing was changed: {cause}"));
    let stage = |field: &str| {
        form.field(field).map(str::parse::<Stage>).transpose().map_err(|error| invalid(format!("{field}: {error}")))
    };
    let goal = stage("goal")?.ok_or_else(|| invalid("the form has no goal".to_owned()))?;
    if form.field("typed").map(str::trim) != form.field("goal") {
        return Err(invalid(format!("type {goal} to confirm")));
    }
    let canary = form.field("canary").unwrap_or_default().split([',', ' ']).filter(|id| !id.is_empty());
    let canary: BTreeSet<String> = canary.map(str::to_owned).collect();
    let soak = form.field("soak").map(str::trim).filter(|soak| !soak.is_empty()).map(parse_duration).transpose();
    let soak = soak.map_err(|error| invalid(format!("invalid soak time: {error}")))?;
    if soak.is_some() && canary.is_empty() {
        return Err(invalid("a soak time needs at least one canary node".to_owned()));
    }

    let mut order = GuideOrder {
        reason: form.field("reason").unwrap_or_default().to_owned(),
        canary,
        soak_ms: soak.map(|soak| soak.as_millis() as u64),
        if_stage: stage("if_stage")?,
        if_goal: stage("if_goal")?,
        ..GuideOrder::to(goal)
    };
    // The direction is the one that the page showed, wherever the fleet is by now.
    order.back |= order.if_stage.is_some_and(|shown| goal <= shown);
    Ok(order)
}
