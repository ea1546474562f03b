//! Runs guided migrations while nodes die, links break, clocks jump, actors fail and competing orders arrive. Runs in
//! virtual time, and a failure can be reproduced from its seed (`ANNULUS_SEED`).

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use annulus::config::StoreName;
use annulus::http::types::GuideOrder;
use annulus::migration::{Stage, Step};
use annulus::testing::{Cluster, RING};
use annulus::{Fault, Node};
use annulus_core::test_support::seeds::seeds;
use annulus_testkit::cluster::fleet::RuntimeFile;
use annulus_testkit::cluster::guided;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::kills::{Written, missing, write_through};
use crate::sized;

const NODES: usize = 4;
const SECOND: Duration = Duration::from_secs(1);

/// The interval between invariant checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a fleet without faults may take to reach its goal.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1800);

struct Scenario {
    seed: u64,
    rng: SmallRng,
    cluster: Cluster,
    /// The events so far, for debugging a failure.
    log: Vec<String>,
}

/// Returns a node's phase: 0 uses only the old store, 1 writes both, 2 reads the new store, 3 has dropped the old one.
/// Returns `None` if the node does not know yet.
fn phase(node: &Node) -> Option<usize> {
    let status = node.migration().expect("the node has two stores");
    (!status.waiting_for_runtime).then_some(match (status.primary, status.mirror_enabled) {
        (StoreName::IN_MEMORY, false) => 0,
        (StoreName::IN_MEMORY, true) => 1,
        (_, true) => 2,
        (_, false) => 3,
    })
}

impl Scenario {
    fn tell(&mut self, what: impl Into<String>) {
        let at = self.cluster.elapsed().as_secs();
        self.log.push(format!("{at} s: {}", what.into()));
    }

    fn fail(&self, what: &str) -> ! {
        let asked = self.cluster.nodes().next().expect("a running node");
        let status = self.cluster.run(asked.guide_status());
        panic!("seed {}: {what}\n{}\n{status:#?}", self.seed, self.log.join("\n"));
    }

    /// Advances time while checking the invariants.
    fn pass(&mut self, time: Duration) {
        let end = self.cluster.elapsed() + time;
        while self.cluster.elapsed() < end {
            self.cluster.advance(POLL_INTERVAL);
            let phases: BTreeSet<usize> = self.cluster.nodes().filter_map(phase).collect();
            if phases.last().zip(phases.first()).is_some_and(|(last, first)| last - first > 1) {
                self.fail(&format!("nodes are more than a phase apart: {phases:?}"));
            }
            for node in self.cluster.nodes().filter(|node| phase(node).is_some()) {
                let ring = node.ring(RING).expect("the node has the ring").snapshot();
                let seen = ring.instances().len();
                // A node that has just started has not read the ring yet, and must not report ready.
                if seen == 0 && node.ready().is_ok() {
                    self.fail(&format!("{} is ready, and sees an empty ring", node.id()));
                }
                if seen != 0 && seen != NODES {
                    self.fail(&format!("{} sees {seen} of {NODES} instances", node.id()));
                }
            }
        }
    }

    fn anybody(&mut self) -> usize {
        self.rng.random_range(0..NODES)
    }

    /// Orders a migration or rollback to `goal` through a node.
    fn order(&mut self, node: usize, goal: Stage, canary: BTreeSet<String>) -> Result<(), String> {
        let status = self.cluster.run(self.cluster.node(node).guide_status()).expect("guided migration is enabled");
        let stage = status.epoch.map_or(Stage::Wired, |epoch| epoch.stage);
        let order = GuideOrder { back: goal < stage, reason: "a soak".to_owned(), canary, ..GuideOrder::to(goal) };
        let answer = self.cluster.run(self.cluster.node(node).guide_strict(order)).map_err(|error| error.to_string());
        self.tell(format!("node-{node} is to lead to {goal}: {answer:?}"));
        answer
    }

    /// Injects one fault and then repairs it.
    fn trouble(&mut self, next: &Rc<std::cell::RefCell<usize>>, written: &Written) {
        let node = self.anybody();
        let for_a_while = SECOND * self.rng.random_range(0..40);
        match self.rng.random_range(0..7) {
            0 | 1 => {
                // Target the leader.
                let leads = (0..NODES).find(|node| {
                    self.cluster.run(self.cluster.node(*node).guide_status()).is_some_and(|status| status.leads)
                });
                let node = leads.unwrap_or(node);
                self.tell(format!("node-{node} is killed for {for_a_while:?}"));
                self.cluster.kill(node);
                self.pass(for_a_while);
                self.cluster.restart(node);
                write_through(&self.cluster, node, next, written);
            }
            2 => {
                self.tell(format!("node-{node} is cut off for {for_a_while:?}"));
                let others: Vec<usize> = (0..NODES).filter(|other| *other != node).collect();
                self.cluster.cut(&[node], &others);
                self.pass(for_a_while);
                self.cluster.heal();
            }
            3 => {
                self.tell(format!("a third of all packets is lost for {for_a_while:?}"));
                self.cluster.lose(0.3);
                self.pass(for_a_while);
                self.cluster.lose(0.0);
            }
            4 => {
                let skew = self.rng.random_range(-600_000..600_000);
                self.tell(format!("the clock of node-{node} is off by {skew} ms for {for_a_while:?}"));
                self.cluster.skew(node, skew);
                self.pass(for_a_while);
                self.cluster.skew(node, 0);
            }
            5 => {
                let actors = self.cluster.node(node).actors();
                let actor = &actors.choose(&mut self.rng).expect("a node has actors").name;
                self.cluster.node(node).drill(actor, Fault::Panic).unwrap();
                let what = format!("{actor} of node-{node} panics");
                self.tell(what);
            }
            // A competing order with a different goal.
            _ => {
                let goal = *[Stage::Wired, Stage::Dual, Stage::Shadow, Stage::Flipped].choose(&mut self.rng).unwrap();
                let _ = self.order(node, goal, BTreeSet::new());
            }
        }
        let pause = SECOND * self.rng.random_range(0..20);
        self.pass(pause);
    }

    /// Returns whether `node` sees all nodes at `stage`, with no transition in progress.
    fn rests_at(&self, node: usize, stage: Stage) -> bool {
        let status = self.cluster.run(self.cluster.node(node).guide_status()).expect("guided migration is enabled");
        let is_there = |epoch: &annulus::migration::Epoch| epoch.step == Step::Rest && epoch.stage == stage;
        let nodes = &status.fleet.nodes;
        status.epoch.as_ref().is_some_and(is_there)
            && nodes.len() == NODES
            && nodes.values().all(|ack| ack.as_ref().is_some_and(|ack| ack.stage == stage))
    }

    /// Makes the stores equal if they differ. The workload removes nothing, so the operator keeps the entries of both.
    fn reconcile(&mut self, number: usize) {
        let node = self.cluster.node(number).clone();
        let Some(Ok(report)) = self.cluster.run(node.parity()) else { return };
        if report.equal || !node.migration().is_some_and(|status| status.mirror_enabled) {
            return;
        }
        println!("seed {}: reconciled", self.seed);
        self.tell(format!("node-{number} reconciles the stores"));
        assert!(self.cluster.run(node.restore()));
        self.pass(5 * SECOND);
        for key in report.values.keys().chain(&report.only_primary.ids).filter(|key| !report.rings.contains_key(*key)) {
            self.cluster.run(node.resolve(key, annulus::migration::Keep::Store(node.primary_store()))).unwrap();
        }
    }

    /// Migrates to a stage without faults, and repeats the order if the migration was abandoned.
    fn end_at(&mut self, goal: Stage) {
        let end = self.cluster.elapsed() + WAIT_TIMEOUT;
        let node = self.anybody();
        while !self.rests_at(node, goal) {
            if self.cluster.elapsed() > end {
                self.fail(&format!("{goal} is not reached"));
            }
            if self
                .cluster
                .node(node)
                .problems()
                .iter()
                .any(|one| ["values_differ", "only_in_other_store"].contains(&&*one.code))
            {
                self.reconcile(node);
            }
            let leads = |node: &Node| self.cluster.run(node.guide_status()).is_some_and(|status| status.leads);
            if !self.cluster.nodes().any(leads) {
                let _ = self.order(node, goal, BTreeSet::new());
            }
            self.pass(5 * SECOND);
        }
    }
}

/// Runs one fleet, and returns the number of acknowledged writes.
fn story(seed: u64) -> usize {
    let rng = SmallRng::seed_from_u64(seed);
    let cluster = guided::fleet(NODES, seed);
    let mut story = Scenario { seed, rng, cluster, log: Vec::new() };
    let next = Rc::default();
    let written = Written::default();
    (0..NODES).for_each(|node| write_through(&story.cluster, node, &next, &written));
    let leader = story.anybody();
    let canary = story.anybody();
    let canary = if story.rng.random_bool(0.5) { BTreeSet::from([format!("node-{canary}")]) } else { BTreeSet::new() };
    story.order(leader, Stage::Flipped, canary).unwrap();
    for _ in 0..story.rng.random_range(1..6) {
        story.trouble(&next, &written);
    }
    story.cluster.complete();
    let goal = *[Stage::Wired, Stage::Flipped, Stage::Clean].choose(&mut story.rng).unwrap();
    if goal == Stage::Clean {
        story.end_at(Stage::Flipped);
        story.end_at(Stage::Sealed);
    }
    story.end_at(goal);
    if goal == Stage::Flipped {
        story.reconcile(0);
    }
    story.cluster.complete();
    let written = written.borrow().clone();
    for node in 0..NODES {
        let what = format!("seed {seed}: node-{node} has all {} writes\n{}", written.len(), story.log.join("\n"));
        story.cluster.until(&what, || missing(story.cluster.node(node), &written, &story.cluster) == 0);
    }
    written.len()
}

#[test]
fn guided_migration_completes_under_random_faults() {
    let begun = Instant::now();
    let first = rand::random_range(0..u64::MAX / 2);
    let writes: Vec<usize> = seeds(first..first + sized(2, 1_000)).map(story).collect();
    let seeds = writes.len();
    let writes = writes.iter().sum::<usize>();
    println!(
        "SOAK guided: {seeds} migrations of {NODES} nodes in trouble, in {} s; {writes} writes acknowledged, 0 lost; never more \
         than a phase apart",
        begun.elapsed().as_secs()
    );
}

/// Runs a guided migration while the runtime file is empty, truncated, invalid or contradictory.
fn beside_a_runtime_file(seed: u64) {
    let plain = "multi_kv_config: { mirror_enabled: true, primary: inmemory }\n";
    let file = RuntimeFile::new(plain);
    let path = file.path();
    let cluster = guided::fleet_with(NODES, seed, move |config| config.runtime_config.file = vec![path.clone()]);
    let mirrors = |node: &Node| node.migration().unwrap().mirror_enabled;
    let next_steps = || cluster.run(cluster.node(0).guide_status()).unwrap().next_steps;
    cluster.until("the file counts", || cluster.nodes().all(mirrors));
    assert_eq!(next_steps(), ["annulus migrate backfill"], "no decision exists, but the fleet is already mirroring");
    cluster.run(cluster.node(0).guide_strict(GuideOrder::to(Stage::Flipped))).unwrap();
    guided::wait_for(&cluster, 0, Stage::Flipped);
    let is_named = |node: &Node| node.problems().iter().any(|problem| problem.code == "runtime_file_overruled");
    cluster.until("all say that the file is overruled", || cluster.nodes().all(is_named));
    for text in ["", "multi_kv_config: { mirr", "multi_kv_config: { primary: redis }\n", "other: true\n", plain] {
        file.write(text);
        cluster.advance(30 * SECOND);
        let stores = cluster.nodes().map(|node| node.migration().unwrap().primary).collect::<Vec<_>>();
        assert_eq!(stores, [StoreName::MEMBERLIST; NODES], "with the file {text:?}");
    }
    cluster.run(cluster.node(0).guide_strict(GuideOrder::to(Stage::Wired))).unwrap();
    guided::wait_for(&cluster, 0, Stage::Wired);
    cluster.until("the file counts again", || cluster.nodes().all(|node| mirrors(node) && !is_named(node)));
    assert_eq!(next_steps(), ["annulus migrate backfill"], "the guided migration was aborted");
}

#[test]
fn conflicting_runtime_file_is_reported_and_ignored_until_the_migration_is_aborted() {
    let mut fleets = 0;
    for seed in seeds(0..sized(1, 200)) {
        beside_a_runtime_file(seed);
        fleets += 1;
    }
    println!("SOAK guided: {fleets} fleets did not obey their runtime file");
}
