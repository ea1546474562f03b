//! A node's health verdict, combined from its rings, its problems and its readiness.

use std::time::Duration;

use annulus_core::cold::ColdSort as _;
use annulus_core::escape::shell_command;
use annulus_core::ring::health::verdict::RingFault;
pub use annulus_core::ring::health::verdict::{DeadInstance, Health, RingVerdict};
use annulus_core::wording::{list_names, rounded_duration};
use serde::{Deserialize, Serialize};

use super::{Node, NotReady, Problem, durability, readiness};
use crate::actors::diagnostics::disclosure::Disclosure;
use crate::actors::diagnostics::notices;
pub use crate::actors::diagnostics::notices::Notice;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::gossip::removals::short_window_text;
use crate::actors::ring::watcher::verdict::{code, earlier_merge};
use crate::actors::system::System;
use crate::actors::system::no_seeds;
use crate::config::validate::warnings::unfinished_encryption;

/// The codes of the problems that make keys of a partition ring unavailable.
const PARTITION_FAILURES: [ProblemCode; 2] = [ProblemCode::NoActivePartition, ProblemCode::PartitionWithoutOwner];

/// Maximum problem codes named in a summary.
const MAX_NAMED_CODES: usize = 3;

/// How long after startup a node that is not ready is still reported as starting. The alert `AnnulusRolloutStuck` uses
/// the same duration.
const MAX_STARTUP: Duration = Duration::from_secs(15 * 60);

/// The health of a node's rings and of the node itself. See [`Node::verdict`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verdict {
    /// The worst health of any ring. It is at least [`Health::Degraded`] if the node has a problem or is not ready.
    pub health: Health,
    /// Whether the only cause is that the node or its rings are still starting. `health` is then [`Health::Degraded`].
    pub starting: bool,
    /// A human-readable description of the verdict's cause and its effect.
    pub summary: String,
    /// The command that shows more about the cause. `None` if the verdict is healthy.
    pub next_command: Option<String>,
    /// The verdict of each ring, in configuration order.
    pub rings: Vec<RingVerdict>,
    /// Advice that does not affect `health`.
    pub notices: Vec<Notice>,
}

impl Node {
    /// Returns whether the rings are healthy, degraded or failing as this node sees them, with the cause and its effect
    /// on writes and reads. It contacts no other node.
    ///
    /// Do not use it as a readiness probe: if one instance died, all others would stop receiving traffic. Use
    /// [`Node::ready`] for that.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.verdict_with(Disclosure::Everything)
    }

    /// Like [`Node::verdict`], for a client that may not see everything.
    pub(crate) fn verdict_with(&self, disclosure: Disclosure) -> Verdict {
        of(&self.system, disclosure)
    }
}

/// One reason for a verdict.
struct Finding {
    health: Health,
    starting: bool,
    text: String,
    command: String,
}

pub(super) fn of(system: &System, disclosure: Disclosure) -> Verdict {
    #[cfg(feature = "messages")]
    system.rings.iter().for_each(|ring| ring.rows.update_verdict(&ring.shared));
    let rings: Vec<RingVerdict> = system.rings.iter().map(|ring| ring.shared.verdict()).collect();
    let describe = |ring: &RingVerdict| match rings.len() {
        1 => ring.summary.clone(),
        _ => format!("Ring {}: {}", ring.ring, ring.summary),
    };
    let has_concerns =
        |name: &str| system.rings.iter().any(|ring| ring.config.name == name && ring.shared.has_concerns());
    let of_ring = |ring: &RingVerdict| Finding {
        health: ring.health,
        starting: ring.starting,
        text: describe(ring),
        command: match has_concerns(&ring.ring) {
            true => "annulus rows status".to_owned(),
            false => shell_command("annulus ring", &[&ring.ring]),
        },
    };
    let mut findings: Vec<Finding> = rings.iter().filter(|ring| ring.health != Health::Healthy).map(of_ring).collect();
    let problems = system.events.current_problems();
    findings.extend(of_problems(&problems));
    let missing: Vec<_> = readiness::missing(system).into_iter().map(|reason| disclosure.not_ready(reason)).collect();
    let is_catching_up =
        |reason: &&NotReady| matches!(reason, NotReady::CatchingUp { .. } | NotReady::Restoring { .. });
    let is_starting = findings.iter().any(|finding| finding.starting);
    // Problems and starting rings have their own findings.
    let other = missing.iter().find(|reason| !is_starting && !matches!(reason, NotReady::Problem(_)));
    findings.extend(missing.iter().find(is_catching_up).or(other).map(|reason| of_readiness(system, reason)));
    findings.cold_sort_by_key(|finding| (std::cmp::Reverse(finding.health), finding.starting));
    // A lost address can cause all other findings, so it comes first.
    if let Some(lost) = problems.iter().find(|problem| problem.code == ProblemCode::AddressLost.as_str()) {
        let health = findings.first().map_or(Health::Degraded, |worst| worst.health);
        let text = format!("This node has lost its address {}, so healthy peers may look dead.", lost.subject);
        findings.insert(0, Finding { health, starting: false, text, command: "annulus problems".to_owned() });
    }
    let summary = match rings.as_slice() {
        _ if !findings.is_empty() => findings.iter().map(|finding| &*finding.text).collect::<Vec<_>>().join(" "),
        [] => "This node has no problems.".to_owned(),
        rings => rings.iter().map(describe).collect::<Vec<_>>().join(" "),
    };
    let worst = findings.into_iter().next();
    Verdict {
        health: worst.as_ref().map_or(Health::Healthy, |finding| finding.health),
        starting: worst.as_ref().is_some_and(|finding| finding.starting),
        summary,
        next_command: worst.map(|finding| finding.command),
        rings,
        notices: notices(system).into_iter().map(|notice| disclosure.notice(notice)).collect(),
    }
}

/// Combines the node's problems into one finding. Omits ring faults, which the rings' own verdicts already describe.
fn of_problems(problems: &[Problem]) -> Option<Finding> {
    let of_rings = RingFault::ALL.into_iter().map(code).chain([ProblemCode::RowsDegraded, ProblemCode::RowsFailing]);
    let is_of_ring = |found: &str| of_rings.clone().any(|code| code.as_str() == found);
    let mut codes: Vec<&str> =
        problems.iter().map(|problem| &*problem.code).filter(|found| !is_of_ring(found)).collect();
    codes.dedup();
    let fails = PARTITION_FAILURES.iter().any(|failure| codes.contains(&failure.as_str()));
    let effect = if fails { "A partition ring cannot serve some or all keys. " } else { "" };
    let listed = list_names(codes.iter().copied(), codes.len(), MAX_NAMED_CODES);
    let noun = if codes.len() == 1 { "problem" } else { "problems" };
    (!codes.is_empty()).then(|| Finding {
        health: if fails { Health::Failing } else { Health::Degraded },
        starting: false,
        text: format!("{effect}This node reports the {noun} {listed}."),
        command: "annulus problems".to_owned(),
    })
}

/// Returns the finding for a reason why the node is not ready.
fn of_readiness(system: &System, reason: &NotReady) -> Finding {
    let uptime = system.env.instant().saturating_duration_since(system.started);
    let is_new = uptime < MAX_STARTUP;
    let uptime = rounded_duration(uptime);
    let (starting, text, command) = match reason {
        NotReady::Ring { reason, .. } if is_new => {
            (true, format!("Starting for {uptime}: {reason}."), "wait --for ready")
        }
        NotReady::CatchingUp { .. } if is_new => (true, format!("Starting for {uptime}: {reason}."), "kv catch-up"),
        NotReady::Restoring { .. } => (is_new, format!("Starting for {uptime}: {reason}."), "migrate status"),
        NotReady::AwaitingName => (true, format!("Starting for {uptime}: {reason}."), "wait --for ready"),
        NotReady::Joining if is_new => {
            (true, format!("Starting for {uptime}: waiting for a seed to respond."), "members")
        }
        _ => (false, format!("This node is not ready: {reason}."), "status"),
    };
    Finding { health: Health::Degraded, starting, text, command: format!("annulus {command}") }
}

fn notices(system: &System) -> Vec<Notice> {
    let mut found = Vec::new();
    if system.config.node.observer {
        let text = "This node is an observer (node.observer). It writes to no store and mirrors nothing.";
        found.push(notices::OBSERVER.with(text));
    }
    let encryption = unfinished_encryption(&system.config);
    found.extend(
        encryption.map(|warning| notices::ENCRYPTION_UNFINISHED.with(format!("{} {}.", warning.key, warning.reason))),
    );
    let seeds = system.gossip.as_ref().and_then(|gossip| no_seeds::notice(&gossip.shared));
    found.extend(seeds.map(|text| notices::NO_SEEDS.with(text)));
    let merges = system.rings.iter().filter_map(|ring| earlier_merge(&ring.shared));
    found.extend(merges.map(|text| Notice { code: ProblemCode::SuspectedMerge.as_str().to_owned(), text }));
    let windows = system.contents().into_iter().flat_map(|contents| contents.short_windows(system.env.now()));
    found.extend(windows.map(|window| notices::REMOVAL_WINDOW_SHORT.with(short_window_text(&window))));
    found.extend(system.gossip_store().iter().flat_map(|gossip| gossip.disk_notices()));
    found.extend(durability::notice(system));
    #[cfg(feature = "sharding")]
    found.extend(system.sharding.tables().iter().filter_map(|table| table.hot_shard_notice()));
    let memberlist = &system.config.memberlist;
    let requires_key = !memberlist.encryption_keys.is_empty() && memberlist.gossip_verify_incoming;
    if !requires_key && system.gossip.as_ref().is_some_and(|gossip| gossip.transport.wire.options().label.is_empty()) {
        found.push(notices::NO_CLUSTER_LABEL.with(
            "This gossip cluster has neither a key nor a label, so it can merge with another cluster that reuses a \
             seed's address. To add a label without downtime, run `annulus label plan --all --to LABEL`.",
        ));
    }
    found
}
