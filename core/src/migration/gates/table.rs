//! The table of gates: where each applies, the steps that it blocks, and its texts for the operator.

use self::Source::{Coordinator, Fleet, Inspect, Instances, Leader, Ring, Stores, Writes};
use self::Transition::{Abort, Backfill, Finish, Flip, Mirror, RequireParity, Rollback, Seal, Soak};
use super::access;
use super::evidence::{self, Live};
use super::facts::Facts;
use super::rings::{RingGates, RingObservation};
pub use super::rollback::rollback_objection;
use crate::clock::Now;
use crate::migration::model::objection::Objection;
use crate::migration::model::status::Gate;

/// A step that gates can block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum Transition {
    /// Turning the mirror on.
    Mirror,
    /// Copying the existing keys.
    Backfill,
    /// Switching reads to the new store.
    Flip,
    /// A flip by the runtime file with `migration.require_parity`.
    RequireParity,
    /// The observation period after the canaries flip. A gate that stays closed here rolls the flip back.
    Soak,
    /// Turning the mirror off after the flip.
    Seal,
    /// Releasing the old store.
    Finish,
    /// Switching reads back to the old store.
    Rollback,
    /// The last step of an abort, which turns mirroring off.
    Abort,
}

const FORWARD: &[Transition] = &[Mirror, Backfill, Flip, Seal, Finish];
const EVERY_STEP: &[Transition] = &[Mirror, Backfill, Flip, Soak, Seal, Finish, Rollback, Abort];

type InstanceCheck = fn(&Facts<'_>, &[Live<'_>], Now) -> Result<String, Objection>;

/// The component that evaluates a gate. Some variants hold the function that does so.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source {
    /// The multi store evaluates the gate. The function returns `None` if the gate does not apply to this node.
    Stores(fn(&Facts<'_>, Now) -> Option<Gate>),
    /// The multi store evaluates the gate, which concerns this node's writes. Observers do not write, so they omit it.
    Writes(fn(&Facts<'_>, Now) -> Gate),
    /// The multi store checks the live instances. The first function returns whether the gate applies to this node.
    /// The second evaluates the gate, and its result is cached because it may visit every instance.
    Instances(fn(&Facts<'_>) -> bool, InstanceCheck),
    /// The code that combines the reports of all nodes evaluates the gate.
    Fleet,
    /// A node with `migration.enabled` evaluates the gate once for each of its rings.
    Ring(fn(&mut RingGates, &RingObservation<'_>, Now) -> Option<Objection>),
    /// The migration coordinator evaluates the gate. It runs on nodes with `migration.enabled`.
    Coordinator,
    /// The leader of a guided step gathers the evidence and evaluates the gate.
    Leader,
    /// The command `annulus inspect` evaluates the gate.
    Inspect,
}

/// One row of the table.
#[derive(Debug)]
pub struct Rule {
    /// The gate's name. A gate of `annulus inspect` may share it with a gate of the nodes.
    pub name: &'static str,
    pub(crate) source: Source,
    /// The steps that wait for the gate.
    pub blocks: &'static [Transition],
    pub(crate) condition: &'static str,
    /// The action that opens the gate, in Markdown with links relative to `docs/`.
    pub remedy: &'static str,
    overridable: bool,
}

macro_rules! gates {
    ($($($constant:ident =)? $name:literal, $source:expr, $blocks:expr, $condition:literal, $remedy:literal
        $(, overridable: $overridable:literal)?;)*) => {
        $($(#[doc = concat!("The gate `", $name, "`.")] pub const $constant: &str = $name;)?)*

        /// All gates, in the order in which they are reported.
        pub static GATES: &[Rule] = &[$(Rule {
            name: $name, source: $source, blocks: $blocks, condition: $condition, remedy: $remedy,
            overridable: true $(& $overridable)?,
        }),*];
    };
}

// Columns: name, source, steps blocked, condition for being open, remedy.
gates! {
    MIRROR = "mirror", Stores(super::mirror_gate), &[Backfill, Flip, RequireParity, Soak, Rollback],
        "Both stores are written", "Turn mirroring on";
    KEYS = "keys", Stores(|facts, _| Some(Gate::new(KEYS, Err(facts.shared.keys_objection()?)))), &[Mirror, Backfill, Flip, RequireParity, Soak, Rollback],
        "The secondary accepts the name of every key", "Delete or rename the keys";
    SIZE = "size", Stores(|facts, _| facts.sizes.gate(SIZE, facts.shared)),
        &[Mirror, Backfill, Flip, RequireParity, Soak, Rollback], "Every value fits in the secondary",
        "Shrink or delete the values";
    DELETES = "deletes", Stores(|facts, _| Some(Gate::new(DELETES, Err(facts.deletes_objection()?)))),
        &[Mirror, Backfill, Flip, RequireParity], "Each custom store can delete a key at a given version",
        "[Implement `delete_if`](backends.md#write-a-backend) as one atomic step";
    BACKFILL = "backfill", Writes(|facts, _| Gate::new(BACKFILL, facts.backfill.gate(facts.shared))),
        &[Backfill, Flip, RequireParity, Soak, Rollback], "Every key has been copied and verified",
        "Wait, or fix the reported error";
    OUTBOX = "outbox", Writes(super::outbox_gate), &[Backfill, Flip, RequireParity, Soak, Rollback],
        "No write to the secondary is stuck in the queue", "Check the secondary";
    LAG = "lag", Writes(super::lag_gate), &[Backfill, Flip, RequireParity, Soak, Rollback],
        "Mirrored writes arrive within a quarter of the heartbeat timeout", "Check the secondary's load";
    PARITY = "parity", Stores(super::parity_gate), &[Backfill, Flip, RequireParity, Soak, Rollback],
        "Both stores hold the same instances and values, and no key would change owners",
        "Wait for the comparison or the repair, or run `annulus migrate resolve`";
    // An old store that rejects writes is a reason to flip.
    PRIMARY = "primary", Writes(|facts, now| Gate::new(PRIMARY, facts.shared.primary_gate(now))), &[Soak],
        "The primary accepts this node's writes", "Check the store and its permissions";
    OBSERVER = "observer", Stores(super::observer_gate), &[],
        "The node is an observer. Other nodes do not have this gate", "None needed";
    MEMBERS = "members", Instances(|facts| facts.uses_gossip(), evidence::members_gate),
        &[Mirror, Backfill, Flip, RequireParity, Soak, Seal], "Every live instance matches its own gossip member",
        "Check `join_members`, the firewall and the label";
    VERSIONS = "versions", Instances(|_| true, evidence::versions_gate), &[Mirror, Backfill, Flip, Seal],
        "All nodes run the same minor version",
        "Finish the upgrade";
    // A node discards the evidence for the next three gates when it flips, so they cannot block the soak.
    HEARTBEATS = "heartbeats", Instances(|facts| facts.mirrors(), evidence::heartbeats_gate), &[Flip, RequireParity],
        "Every live instance's heartbeats advance in the secondary, and no instance writes only there",
        "Check that the named instances mirror";
    MIRRORING = "mirroring", Instances(|facts| facts.mirrors() && facts.uses_gossip(), evidence::mirroring_gate),
        &[Flip, RequireParity],
        "Every live instance's member reports that it mirrors. If there are values, no other member reports that it \
        does not", "Check the named members' runtime files";
    PREFIX = "prefix", Stores(evidence::prefix_gate), &[Flip],
        "The node has a ring or codec for every key under `kv.prefix` in the primary",
        "Check that the keys are unused or mirrored by their writers, then override the gate";
    ACCESS = "access", Stores(access::access_gate), &[Flip, RequireParity],
        "The node may read every registered prefix in the primary. An unused `annulus/kv/` only gives a warning",
        "[Extend the ACL token](stores.md#hidden-keys), then run `annulus migrate parity`";
    PROPAGATION = "propagation", Stores(super::propagation_gate), &[Mirror, Backfill, Flip, RequireParity, Soak, Seal],
        "Each of the last ten beacons arrived within 5 s and within a quarter of the heartbeat timeout",
        "Check the network and the clocks";
    RUNTIME = "runtime", Fleet, &[],
        "The node has loaded its runtime file. The reason identifies the content, for `agreement`", "None needed";
    AGREEMENT = "agreement", Fleet, &[Flip],
        "The nodes have the same stores. Unless they are at stage `shadow`, they also have the same primary, rings \
        and runtime file content", "Give all nodes the same settings";
    OTHERS = "others", Fleet, &[Flip, Seal, Abort],
        "Preflight has queried every member. In a guided step, every member follows the leader",
        "Query all nodes. Check or reconfigure other programs by hand, then override the gate";
    RESPONSE = "response", Fleet, EVERY_STEP,
        "Every node responds and, in a guided migration, has applied the latest decision",
        "Start the node, and check its `migration.enabled` and its stores", overridable: false;
    READY = "ready", Coordinator, &[Mirror, Backfill, Flip, Soak, Seal, Finish],
        "`/ready` reports that the node is ready", "Run `annulus problems`";
    DISKS = "disks", Coordinator, &[Flip, RequireParity, Seal],
        "Values in gossip will have a disk, or `memberlist.durable` is `false`",
        "[Give the nodes a `node.data_dir`](durability.md#without-a-disk)";
    "islands", Ring(RingGates::islands), &[Mirror, Backfill, Flip, Seal],
        "Every instance that sends heartbeats is in this node's gossip cluster", "Repair the network partition";
    STEADY = "steady", Ring(RingGates::steady), &[Flip],
        "The node has been running, and the ring unchanged, for `migration.steady_for`", "Wait";
    "lookups", Ring(RingGates::lookups), &[Flip],
        "With `migration.shadow_lookups`, both stores returned the same owners for two heartbeat periods",
        "Run `annulus migrate parity`";
    "window", Ring(RingGates::window), &[Flip],
        "The slowest beacon's delay, the mirror lag and 0.5 s add up to at most a quarter of the heartbeat timeout",
        "Reduce the delays, or raise the timeout";
    HEALTH = "health", Ring(RingGates::health), &[Soak],
        "Since the flip, the number of unhealthy instances has risen by at most one, or by 1 % of the ring",
        "Check the unhealthy instances";
    "watch", Ring(RingGates::watch), &[Soak], "Another instance's heartbeat has arrived within two heartbeat periods",
        "Check the new store";
    SKEW = "skew", Leader, &[Flip, Seal], "The node's clock is within a second of the leader's",
        "Synchronise the clocks";
    MAJORITY = "majority", Coordinator, EVERY_STEP, "The node sees more than half of the participating nodes",
        "Use another node, or override the gate if the missing nodes are dead";
    ROLLBACK = "rollback", Coordinator, &[Rollback],
        "The old store is not known to lack data and, unless the new store has failed, has the same values. This gate \
        is reported, and overridden, in place of the nodes' other gates that block a rollback",
        "Run `annulus migrate status` on the named node";
    LEFTOVERS = "leftovers", Leader, &[Seal, Abort],
        "A final comparison finds the same values in both stores. An abort needs it only after a flip",
        "Run `annulus migrate resolve`";
    SOURCES = "sources", Inspect, EVERY_STEP,
        "Every process and store can be read, and the observation was long enough",
        "Check the address, or [supply it](inspect.md#addresses-and-credentials)";
    MERGE = "merge", Inspect, EVERY_STEP, "The processes' buckets, endpoints, labels and seeds do not show two clusters",
        "[Label only your own processes, then forget the others](inspect.md#merged-clusters)";
    STAGE = "stage", Inspect, FORWARD,
        "All processes and rings are at one stage, and no store client of an unknown ring is behind them",
        "Apply the printed YAML, or migrate that client's `kvstore` block";
    "agreement", Inspect, FORWARD,
        "The processes have the same runtime file, store and prefix. Mimir's query paths may differ in prefix",
        "Give all processes the same settings, except the prefixes of rings that are meant to be separate";
    "runtime", Inspect, FORWARD,
        "The runtime file is known and has loaded, and a restart would change no process's stage",
        "Fix the file, or pass it with `--runtime-file`";
    LABEL = "label", Inspect, FORWARD, "The gossip cluster has one label and verifies it",
        "[Add a label](inspect.md#adding-a-cluster-label)";
    RING = "ring", Inspect, EVERY_STEP,
        "No ring is empty or lacks the instance of a queried process, and the ingesters suffice for a write quorum",
        "Check the prefix and the token's permissions. Start or reconnect missing ingesters";
    "health", Inspect, FORWARD,
        "No instance's heartbeats have timed out or stopped. An instance that is not ACTIVE gives a warning",
        "Start the instance, or forget it on the ring's page";
    "members", Inspect, FORWARD, "Every instance and wired process is in the gossip cluster",
        "Check `join_members`, the firewall and the label";
    ISLANDS = "islands", Inspect, EVERY_STEP,
        "No running process or responding seed is cut off from the gossip cluster",
        "[Correct the label, the network or `join_members`](inspect.md#split-clusters)";
    "mirroring", Inspect, EVERY_STEP, "No process's mirror writes keep failing. A few failures give a warning",
        "Read the process's log";
    "heartbeats", Inspect, EVERY_STEP, "Every instance's heartbeats reach the second store",
        "Check that the instance mirrors and gossips";
    FOREIGN = "foreign", Inspect, FORWARD,
        "No instance writes only to the second store, as one of another cluster does",
        "Separate the clusters with different labels. After the seal, migrate the instance";
    "parity", Inspect, EVERY_STEP,
        "No entry has differed between the stores for longer than mirroring takes, or vanished from the old store and \
        returned",
        "Check the named instances, or [change a ring that has no heartbeats](inspect.md#partition-rings)";
    "others", Inspect, EVERY_STEP, "From stage `dual` on, every instance and gossip member was queried",
        "Add its URL, or use `--http-port`. After a process was killed, wait for its old gossip name to expire";
    READERS = "readers", Inspect, &[Seal, Finish], "From stage `flipped` on, every required role was queried",
        "Add the URLs of the processes with the [missing role](inspect.md#required-roles)";
    "leftovers", Inspect, &[Seal, Finish],
        "From stage `flipped` on, no unknown client uses the old store. At the end, no `kvstore` block selects it",
        "Set `store: memberlist` in unused blocks, and migrate the others";
}

/// Returns whether a flip with `require_parity` waits for an objection of one of its gates. It skips those that only an
/// override ends, because a healthy fleet can have them, for example with dskit members.
pub(super) const fn require_parity_waits(objection: &Objection) -> bool {
    !matches!(
        objection,
        Objection::PrimaryLostEntries { .. } | Objection::MirroringUnknown { .. } | Objection::MembersAmbiguous { .. }
    )
}

impl Transition {
    /// Returns whether this step waits for a node's gate. An unknown gate, which a newer version may report, blocks
    /// every step.
    pub fn waits_for(self, gate: &str) -> bool {
        let rule = GATES.iter().find(|rule| rule.name == gate && !rule.is_of_inspect());
        rule.is_none_or(|rule| rule.blocks.contains(&self))
    }
}

/// Returns whether a node's gate blocks a flip in its current state.
#[must_use]
pub fn blocks_flip(gate: &Gate) -> bool {
    !gate.open && Flip.waits_for(&gate.name)
}

/// Returns the names that `--override` accepts, in alphabetical order.
pub fn overridable() -> impl Iterator<Item = &'static str> {
    let names = GATES.iter().filter(|rule| rule.overridable).map(|rule| rule.name);
    names.collect::<std::collections::BTreeSet<_>>().into_iter()
}

/// Returns whether `gate` exists and cannot be overridden.
pub(super) fn is_mandatory(gate: &str) -> bool {
    GATES.iter().any(|rule| rule.name == gate && !rule.overridable)
}

/// Checks the name in an override.
///
/// # Errors
/// Returns a message that lists the valid names.
pub fn check_override(gate: &str) -> Result<(), String> {
    let valid: Vec<_> = overridable().collect();
    match valid.contains(&gate) {
        true => Ok(()),
        false => Err(format!("there is no gate {gate} to override; valid gates are {}", valid.join(", "))),
    }
}

impl Rule {
    /// Returns `true` for a gate of `annulus inspect`.
    #[must_use]
    pub const fn is_of_inspect(&self) -> bool {
        matches!(self.source, Inspect)
    }

    /// Returns where the gate applies, as a noun phrase.
    #[must_use]
    pub const fn scope(&self) -> &'static str {
        match self.source {
            Stores(_) | Writes(_) | Instances(..) | Fleet => "every migration",
            Ring(_) | Coordinator | Leader => "guided migrations",
            Inspect => "`annulus inspect`",
        }
    }

    fn steps(&self) -> String {
        let steps = match self.blocks {
            [] => "nothing".to_owned(),
            FORWARD => "every forward step".to_owned(),
            EVERY_STEP => "every step".to_owned(),
            steps => steps.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
        };
        if self.overridable { steps } else { steps + ", and cannot be overridden" }
    }

    /// Returns the condition, the scope and the blocked steps as a paragraph.
    #[must_use]
    pub fn explanation(&self) -> String {
        format!("Open when: {}. This gate of {} blocks {}.", self.condition, self.scope(), self.steps())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the test reads and regenerates the manual")]
    fn the_manual_lists_every_gate() -> std::io::Result<()> {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/gates.md");
        let mut expected = String::new();
        let mut scope = "";
        let page = std::fs::read_to_string(path)?;
        for line in page.lines().filter(|line| !line.starts_with("| `")) {
            expected.extend([line, "\n"]);
            scope = line.strip_prefix("## ").map_or(scope, |heading| heading.trim_start_matches("Gates of "));
            for rule in GATES.iter().filter(|rule| line.starts_with("|---") && rule.scope() == scope) {
                let row = format!("| `{}` | {} | {} | {} |\n", rule.name, rule.condition, rule.steps(), rule.remedy);
                expected += &row.replace("](", "](../");
            }
        }
        assert_eq!(expected.matches("\n| `").count(), GATES.len(), "the page lacks a table");
        if std::env::var_os("ANNULUS_WRITE_DOCS").is_some() {
            return std::fs::write(path, expected);
        }
        assert!(page == expected, "run with ANNULUS_WRITE_DOCS=1 to regenerate the tables");
        Ok(())
    }
}
