//! The result of an inspection.

use serde::Serialize;

use super::input::Program;
use super::stage::{Stage, Step};
use annulus_core::migration::GateState;

/// Whether a change is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Safety {
    /// Every gate is open or overridden.
    Safe,
    /// A gate is closed.
    Unsafe,
    /// No gate is closed, but one could not be checked.
    Unknown,
}

/// The stage of a fleet, and the verdict on its next step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Whether `step` is safe. Without a step, whether the migration is complete.
    pub verdict: Safety,
    /// The lowest stage of any process, or `None` if it is not known.
    pub stage: Option<Stage>,
    /// The highest stage, if the fleet is between stages.
    pub moving_to: Option<Stage>,
    /// Whether the stage was inferred from the stores alone.
    pub inferred: bool,
    /// Whether the operator has asked for a rollback. `verdict` and `changes` then concern the rollback, and there is
    /// no `step`.
    pub rolling_back: bool,
    /// The step after the highest stage, not counting processes that should return to an earlier one.
    pub step: Option<Step>,
    /// The verdict as a sentence.
    pub summary: String,
    /// All gates that apply at this stage.
    pub gates: Vec<GateReport>,
    /// The instances that the closed gates blame. If no gate is closed, those that the unknown gates blame.
    pub blame: Vec<String>,
    /// The rings, in key order.
    pub rings: Vec<RingReport>,
    /// The processes of the fleet, and then the outsiders, each in URL order.
    pub processes: Vec<ProcessReport>,
    /// The label rollout, if any queried process gossips.
    pub label: Option<LabelReport>,
    /// The configuration to apply next.
    pub changes: Vec<Change>,
    /// Whether `changes` repair a closed gate. Otherwise they must wait until the verdict is safe.
    pub remedy: bool,
    /// Whether reads can return to the old store, from the stage `flipped` on.
    pub rollback: Option<RollbackReport>,
    /// The time between the first and the last sample, in milliseconds.
    pub observed_ms: u64,
}

/// One condition for the next step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct GateReport {
    /// The gate's name.
    pub name: &'static str,
    /// The key of the ring, or `None` if the gate concerns the whole fleet.
    pub ring: Option<String>,
    /// Whether the condition is met.
    pub state: GateState,
    /// The explanation of the state.
    pub reason: String,
    /// The causes of the state: instance ids, member names, and the URLs of processes that have no known instance.
    pub blame: Vec<String>,
    /// A condition that needs attention but does not block.
    pub warning: Option<String>,
    /// Whether the gate is not open and the operator has overridden it.
    pub overridden: bool,
    /// The separate faults and warnings that `reason` and `warning` combine, for text output.
    #[serde(skip)]
    pub messages: Vec<String>,
}

/// The stage of one ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RingReport {
    /// The ring's name.
    pub name: String,
    /// The ring's key.
    pub key: String,
    /// The lowest stage of any process that uses the ring.
    pub stage: Option<Stage>,
    /// The highest stage, if the ring is between stages.
    pub moving_to: Option<Stage>,
    /// The number of instances or partitions in the primary store, if it was read.
    pub instances: Option<usize>,
}

/// The state of one process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ProcessReport {
    /// The URL under which the process was added.
    pub url: String,
    /// The program, if its settings were read.
    pub program: Option<Program>,
    /// The process's id in the first ring in which it registers.
    pub instance: Option<String>,
    /// The lowest stage among its rings.
    pub stage: Option<Stage>,
    /// `false` for a process to which only a seed leads. No YAML in the report is meant for it.
    pub in_fleet: bool,
    /// The reason why its settings or metrics could not be read.
    pub error: Option<String>,
}

/// A change to one configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    /// The file to change.
    pub file: ConfigFile,
    /// The effect of the change, as a heading.
    pub purpose: String,
    /// The keys of the affected rings.
    pub rings: Vec<String>,
    /// The settings to merge into the file.
    pub yaml: String,
    /// Instructions and caveats, as sentences.
    pub notes: Vec<String>,
}

/// One of a process's two configuration files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum ConfigFile {
    /// The file that a process reloads while it runs.
    Runtime,
    /// The file that a process reads when it starts.
    Static,
}

/// Whether reads can return to the old store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RollbackReport {
    /// Whether a rollback is safe now.
    pub verdict: Safety,
    /// The explanation of the verdict.
    pub reason: String,
    /// The configuration that rolls back. At the stage `sealed`, the configuration that resumes mirroring.
    pub changes: Vec<Change>,
}

/// A process's label settings. Processes that are two rounds apart cannot communicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum LabelRound {
    /// Sends and accepts no label.
    None,
    /// Sends no label and accepts any.
    Accept,
    /// Sends its label and accepts any.
    Send,
    /// Sends and accepts only its label.
    Verify,
}

/// The progress of the label rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LabelReport {
    /// The lowest round of any process.
    pub round: LabelRound,
    /// The highest round, if the processes are between rounds.
    pub moving_to: Option<LabelRound>,
    /// The label that most processes send, if any sends one.
    pub label: Option<String>,
    /// Whether the next round can start. `None` if the rollout is complete.
    pub next_round: Option<Safety>,
}

impl Safety {
    pub(super) fn of<'a>(gates: impl Iterator<Item = &'a GateReport>) -> Self {
        match gates.filter(|gate| gate.blocks()).map(|gate| gate.state == GateState::Closed).max() {
            None => Self::Safe,
            Some(true) => Self::Unsafe,
            Some(false) => Self::Unknown,
        }
    }
}

impl GateReport {
    /// Returns `true` if the gate is neither open nor overridden.
    #[must_use]
    pub fn blocks(&self) -> bool {
        self.state != GateState::Open && !self.overridden
    }

    /// Returns `true` if the gate is closed and not overridden.
    pub(super) fn is_closed(&self) -> bool {
        self.blocks() && self.state == GateState::Closed
    }

    /// Marks the gate as overridden if it is not open and `overrides` names it.
    pub(super) fn with_overrides(self, overrides: &[&str]) -> Self {
        Self { overridden: self.state != GateState::Open && overrides.contains(&self.name), ..self }
    }
}
