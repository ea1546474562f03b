//! Nodes, their processes and the lifecycles of their instances.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::wired::Wired;
use super::writes::Write;
use super::{Fleet, HEARTBEAT_PERIOD, HEARTBEAT_TIMEOUT, Replica, Side, millis, secs};
use crate::kv::StoreName;
use crate::migration::{Input, OpId, RuntimeMulti};
use crate::ring::{self, Desc, Lifecycle, LifecycleConfig};

/// The software that a node runs, and the stores that it is configured with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Annulus with the central store only. It leaves by deleting its entry, and drops all tombstones when it writes.
    Plain,
    /// Annulus with both stores.
    Wired,
    /// Annulus with gossip only.
    Gossip,
    /// dskit with the central store only. Its entry always has the current second, so timestamps may repeat.
    GoPlain,
    /// dskit with both stores. It mirrors by overwriting the secondary with the whole ring.
    GoWired,
}

impl Kind {
    pub(super) const fn is_go(self) -> bool {
        matches!(self, Self::GoPlain | Self::GoWired)
    }

    pub(super) const fn gossips(self) -> bool {
        !matches!(self, Self::Plain | Self::GoPlain)
    }

    /// Returns the kind that runs the same software (Annulus or dskit) with both stores.
    pub(super) const fn wired(self) -> Self {
        if self.is_go() { Self::GoWired } else { Self::Wired }
    }
}

/// A node's static configuration.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spec {
    pub(super) kind: Kind,
    /// Whether the node has an instance. If not, it only reads the ring.
    pub(super) joins: bool,
    /// Whether the node gets the fleet's runtime file. If not, it neither mirrors nor flips.
    pub(super) follows: bool,
}

impl Spec {
    pub(super) const fn instance(kind: Kind) -> Self {
        Self { kind, joins: true, follows: true }
    }

    pub(super) const fn reader(kind: Kind) -> Self {
        Self { kind, joins: false, follows: true }
    }
}

pub(super) struct Node {
    pub(super) id: Arc<str>,
    /// The configuration of the current or last process.
    pub(super) spec: Spec,
    /// Whether random restarts and scale-downs skip this node.
    pub(super) pinned: bool,
    pub(super) clock_ahead: Duration,
    pub(super) replica: Replica<Desc>,
    /// The number of processes started so far.
    pub(super) starts: u64,
    pub(super) process: Option<Process>,
}

pub(super) struct Process {
    pub(super) lifecycle: Option<Lifecycle>,
    tick_at: Option<Duration>,
    pub(super) writes: BTreeMap<OpId, Write>,
    /// Whether the first attempt to join the gossip cluster is over.
    pub(super) joined: bool,
    pub(super) primary: Side,
    pub(super) mirror: bool,
    pub(super) wired: Option<Wired>,
    pub(super) stopping: bool,
    /// The configuration to restart with after the shutdown, and the delay.
    next: Option<(Spec, Duration)>,
}

impl Fleet {
    /// Adds a node and starts it.
    pub(super) fn add(&mut self, spec: Spec) -> usize {
        let n = self.nodes.len();
        let id = format!("node-{n}").into();
        let clock_ahead = self.delay(0..1500);
        self.nodes.push(Node {
            id,
            spec,
            pinned: false,
            clock_ahead,
            replica: Replica::default(),
            starts: 0,
            process: None,
        });
        self.boot(n, spec);
        n
    }

    pub(super) fn boot(&mut self, n: usize, spec: Spec) {
        self.nodes[n].spec = spec;
        self.nodes[n].starts += 1;
        self.nodes[n].replica.forget();
        self.nodes[n].replica.down = false;
        self.note("start", Some(n));
        let lifecycle = spec.joins.then(|| self.lifecycle(n));
        let wired = (spec.kind == Kind::Wired).then(|| self.wire(n));
        self.nodes[n].process = Some(Process {
            lifecycle,
            tick_at: None,
            writes: BTreeMap::new(),
            joined: false,
            primary: if spec.kind == Kind::Gossip { Side::B } else { Side::A },
            mirror: false,
            wired,
            stopping: false,
            next: None,
        });
        if spec.kind.gossips() {
            self.in_process(n, millis(50), move |fleet| fleet.push_pull(n));
        }
        if spec.kind == Kind::Wired {
            self.every_second(n);
        }
        self.reload(n);
        self.lifecycle_input(n, ring::Input::Tick);
    }

    /// Creates the lifecycle of node `n`'s instance. Its initial tokens are used only if the ring has no entry for the
    /// instance. They differ for each restart of the node, but do not depend on timing.
    fn lifecycle(&mut self, n: usize) -> Lifecycle {
        let node = &self.nodes[n];
        let mut rng = SmallRng::seed_from_u64(self.seed << 24 ^ (n as u64) << 12 ^ node.starts);
        let config = LifecycleConfig {
            num_tokens: 2,
            tokens: vec![rng.random(), rng.random()],
            heartbeat_period: HEARTBEAT_PERIOD,
            heartbeat_timeout: HEARTBEAT_TIMEOUT,
            unregister_on_shutdown: rng.random_bool(0.8),
            ..LifecycleConfig::new(&*node.id, format!("10.0.0.{n}:9095"))
        };
        Lifecycle::new(config, rng, self.now(n))
    }

    /// Makes node `n` read the runtime file.
    pub(super) fn reload(&mut self, n: usize) {
        let spec = self.nodes[n].spec;
        let file = if spec.follows { self.file } else { RuntimeMulti::default() };
        match spec.kind {
            Kind::Wired => self.input(n, Input::RuntimeLoaded(file)),
            Kind::GoWired => {
                let process = self.process(n);
                process.mirror = file.mirror_enabled == Some(true);
                process.primary = if file.primary == Some(StoreName::MEMBERLIST) { Side::B } else { Side::A };
            }
            Kind::Plain | Kind::Gossip | Kind::GoPlain => {}
        }
    }

    pub(super) fn lifecycle_input(&mut self, n: usize, input: ring::Input) {
        let now = self.now(n);
        let Some(lifecycle) = &mut self.process(n).lifecycle else { return };
        lifecycle.handle(now, input);
        let outputs: Vec<_> = std::iter::from_fn(|| lifecycle.poll_output()).collect();
        let deadline = lifecycle.next_deadline();
        for output in outputs {
            match output {
                ring::Output::Cas { id, edit } => self.in_process(n, millis(1), move |fleet| fleet.write(n, id, *edit)),
                ring::Output::Finished => self.in_process(n, millis(1), move |fleet| fleet.drain(n)),
                _ => {}
            }
        }
        if let Some(at) = self.earlier(deadline, self.nodes[n].process.as_ref().and_then(|process| process.tick_at)) {
            self.process(n).tick_at = Some(at);
            self.in_process(n, at - self.at, move |fleet| {
                if fleet.process(n).tick_at.take_if(|planned| *planned == at).is_some() {
                    fleet.lifecycle_input(n, ring::Input::Tick);
                }
            });
        }
    }

    /// Converts `deadline` to virtual time. Returns `None` if there is no deadline, or if the `planned` tick comes no
    /// later.
    pub(super) fn earlier(&self, deadline: Option<Instant>, planned: Option<Duration>) -> Option<Duration> {
        let at = deadline?.saturating_duration_since(self.start.mono).max(self.at + millis(1));
        planned.is_none_or(|planned| at < planned).then_some(at)
    }

    /// Shuts node `n` down gracefully, and restarts it afterwards if `next` is set.
    pub(super) fn stop(&mut self, n: usize, next: Option<(Spec, Duration)>) {
        let Some(process) = self.nodes[n].process.as_mut().filter(|process| !process.stopping) else { return };
        process.stopping = true;
        process.next = next;
        if self.nodes[n].spec.joins { self.lifecycle_input(n, ring::Input::Shutdown) } else { self.drain(n) }
    }

    fn drain(&mut self, n: usize) {
        if self.process(n).wired.is_some() { self.input(n, Input::Shutdown { drain: secs(2) }) } else { self.exit(n) }
    }

    /// Ends a process after its pending gossip has been sent.
    pub(super) fn exit(&mut self, n: usize) {
        self.in_process(n, millis(50), move |fleet| {
            fleet.exchange_with_peer(n);
            let next = fleet.process(n).next;
            fleet.kill(n, next);
        });
    }

    /// Ends node `n`'s process at once, and restarts it if `next` is set.
    pub(super) fn kill(&mut self, n: usize, next: Option<(Spec, Duration)>) {
        self.note("exit", Some(n));
        self.nodes[n].process = None;
        if let Some((spec, delay)) = next {
            self.plan(delay, move |fleet| fleet.boot(n, spec));
        }
    }
}
