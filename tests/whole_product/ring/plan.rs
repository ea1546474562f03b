//! The faults that a seed draws.
//!
//! A plan has several rounds. In each, a few episodes overlap, and a calm stretch usually follows. Then comes a single
//! crash, leave or split, which the fleet must handle as if it were its first fault. Half of all faults strike the same
//! node. The plan ends with a scale-down and one more crash.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::Seconds;
use super::setup::{Setup, Store, ZONES};

const ROUNDS: usize = 4;

/// A change to the fleet. It is skipped if it does not apply, like the crash of a node that has stopped.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// The host closes the process's connections and refuses new ones, unless it dies too.
    Crash {
        node: usize,
        host_dies: bool,
    },
    Leave(usize),
    Start {
        node: usize,
        new_address: bool,
    },
    Pause(usize),
    Resume(usize),
    /// Separates these nodes from all others in gossip.
    Cut(Vec<usize>),
    Heal(Vec<usize>),
    /// Lets a firewall reject all traffic between two nodes. There is at most one such pair.
    Reject([usize; 2]),
    Accept([usize; 2]),
    Lose {
        percent: u8,
    },
    EndLoss,
    /// Puts a proxy in front of the node for the rest of the history. It closes idle connections.
    AddProxy {
        node: usize,
        idle: Seconds,
    },
    Outage {
        nodes: Vec<usize>,
        hangs: bool,
    },
    EndOutage(Vec<usize>),
    /// Fails the node's next request to the central store.
    FailRequest(usize),
    EndWatches,
    SetClock {
        node: usize,
        ahead: Seconds,
    },
    /// `actor` is an index into the node's actors, modulo their number.
    KillActor {
        node: usize,
        actor: usize,
        panics: bool,
    },
    /// Names a primary in the runtime file, which a node reads when it starts or reloads.
    SetPrimary(Store),
    Reload(usize),
}

impl Action {
    /// The names of the faults that a batch of seeds must include.
    pub(super) const NAMES: [&str; 16] = [
        "crash",
        "dead host",
        "leave",
        "return",
        "return at a new address",
        "pause",
        "cut",
        "rejected pair",
        "packet loss",
        "proxy",
        "outage",
        "failed request",
        "ended watches",
        "clock step",
        "killed actor",
        "flip",
    ];

    /// Returns the name of the fault that this action begins.
    pub(super) fn name(&self) -> Option<&'static str> {
        Some(match self {
            Self::Crash { host_dies: false, .. } => "crash",
            Self::Crash { host_dies: true, .. } => "dead host",
            Self::Leave(_) => "leave",
            Self::Start { new_address: false, .. } => "return",
            Self::Start { new_address: true, .. } => "return at a new address",
            Self::Pause(_) => "pause",
            Self::Cut(_) => "cut",
            Self::Reject(_) => "rejected pair",
            Self::Lose { .. } => "packet loss",
            Self::AddProxy { .. } => "proxy",
            Self::Outage { .. } => "outage",
            Self::FailRequest(_) => "failed request",
            Self::EndWatches => "ended watches",
            Self::SetClock { .. } => "clock step",
            Self::KillActor { .. } => "killed actor",
            Self::SetPrimary(_) => "flip",
            Self::Resume(_)
            | Self::Heal(_)
            | Self::Accept(_)
            | Self::EndLoss
            | Self::EndOutage(_)
            | Self::Reload(_) => return None,
        })
    }
}

#[derive(Default)]
pub(super) struct Plan {
    actions: BTreeMap<Seconds, Vec<Action>>,
    pub(super) end: Seconds,
}

impl Plan {
    pub(super) fn draw(setup: Setup) -> Self {
        let mut rng = StdRng::seed_from_u64(!setup.seed);
        let unlucky = rng.random_range(0..setup.instances);
        let mut author = Author { setup, rng, unlucky, primary: setup.primary, plan: Self::default() };
        author.proxies();
        author.plan.end = setup.timeout + 1;
        (0..ROUNDS).for_each(|_| author.round());
        author.scale_down();
        author.plan
    }

    pub(super) fn at(&self, second: Seconds) -> &[Action] {
        self.actions.get(&second).map_or(&[], Vec::as_slice)
    }
}

/// Adds an episode that begins at the given time.
type Episode = fn(&mut Author, Seconds);

struct Author {
    setup: Setup,
    rng: StdRng,
    unlucky: usize,
    primary: Store,
    plan: Plan,
}

impl Author {
    fn proxies(&mut self) {
        if !self.setup.uses(Store::Gossip) || self.rng.random_bool(0.7) {
            return;
        }
        let nodes = if self.rng.random() { Vec::from_iter(0..self.setup.nodes) } else { self.group() };
        let idle = self.pick(&[1, 5, 30]);
        nodes.into_iter().for_each(|node| self.add(0, Action::AddProxy { node, idle }));
    }

    fn round(&mut self) {
        let Setup { period, timeout, .. } = self.setup;
        let begin = self.plan.end;
        let episodes = self.episodes();
        for _ in 0..self.rng.random_range(1..=3) {
            let episode = self.pick(&episodes);
            let delay = self.rng.random_range(0..timeout);
            episode(self, begin + delay);
        }
        self.plan.end += self.pick(&[period, timeout + period, 2 * (timeout + period), 3 * timeout + 2 * period]);

        self.single_fault();

        let returns = self.plan.end;
        for node in 0..self.setup.nodes {
            if self.rng.random_bool(0.85) {
                self.start(returns, node);
            }
        }
        self.plan.end += self.pick(&[period, timeout + period, timeout + 2 * period]);
    }

    fn single_fault(&mut self) {
        let Setup { period, timeout, .. } = self.setup;
        let at = self.plan.end;
        let node = self.instance();
        let may_split = self.setup.uses(Store::Gossip) && self.setup.auto_forget.is_some();
        match self.rng.random_range(0..10) {
            0..3 if may_split => self.add_cut(at, 4 * timeout),
            0..7 => self.add_crash(at, node),
            7 => self.add(at, Action::Leave(node)),
            _ => return,
        }
        self.plan.end += self.pick(&[timeout, timeout + 2 * period, 3 * timeout + 2 * period]);
    }

    /// Some nodes leave within seconds of each other. Of the two or more that stay, one then crashes.
    fn scale_down(&mut self) {
        let Setup { period, timeout, .. } = self.setup;
        let mut nodes = Vec::from_iter(0..self.setup.nodes);
        nodes.shuffle(&mut self.rng);
        let leavers = self.rng.random_range(1..=nodes.len() - 2);
        let mut at = self.plan.end + timeout;
        for node in nodes.drain(..leavers) {
            at += self.rng.random_range(0..3);
            self.add(at, Action::Leave(node));
        }
        at += self.rng.random_range(2..=period);
        self.add_crash(at, nodes[0]);
        self.plan.end += self.setup.auto_forget.map_or(1, |periods| periods + 1) * timeout + 2 * period;
    }

    fn episodes(&self) -> Vec<Episode> {
        let mut episodes: Vec<Episode> = vec![
            Self::crash,
            Self::replace_pod,
            Self::leave,
            Self::pause,
            Self::repeated_pauses,
            Self::clock_step,
            Self::zone_restart,
            Self::killed_actors,
        ];
        if self.setup.uses(Store::Gossip) {
            episodes.extend([Self::partition as Episode, Self::partition, Self::leave_behind_cut]);
            episodes.extend([Self::rejected_pair as Episode, Self::rejected_pair, Self::packet_loss, Self::restart]);
        }
        if self.setup.uses(Store::Central) {
            episodes.extend([Self::outage as Episode, Self::flaky_store, Self::flaky_store]);
        }
        if self.setup.mirrors {
            episodes.extend([Self::flip as Episode; 4]);
        }
        episodes
    }

    fn crash(&mut self, at: Seconds) {
        let node = self.node();
        self.add_crash(at, node);
        self.maybe_return(at, node);
    }

    /// The node returns at its address within a second.
    fn restart(&mut self, at: Seconds) {
        let node = self.node();
        let delay = self.rng.random_range(0..=1);
        self.add(at, Action::Crash { node, host_dies: false });
        self.add(at + delay, Action::Start { node, new_address: false });
    }

    /// The node returns before gossip has given up its old address.
    fn replace_pod(&mut self, at: Seconds) {
        let node = self.node();
        let delay = self.rng.random_range(1..10);
        self.add_crash(at, node);
        self.add(at + delay, Action::Start { node, new_address: true });
    }

    fn leave(&mut self, at: Seconds) {
        let node = self.node();
        self.add(at, Action::Leave(node));
        self.maybe_return(at, node);
    }

    fn pause(&mut self, at: Seconds) {
        let node = self.node();
        let length = self.length();
        self.add(at, Action::Pause(node));
        self.add(at + length, Action::Resume(node));
    }

    /// An instance crashes while another node keeps stalling after a longer pause.
    fn repeated_pauses(&mut self, at: Seconds) {
        let node = self.node();
        let resumed = at + self.length();
        self.add(at, Action::Pause(node));
        self.add(resumed, Action::Resume(node));
        for time in self.recurring_times(resumed) {
            let length = self.rng.random_range(2..8);
            self.add(time, Action::Pause(node));
            self.add(time + length, Action::Resume(node));
        }
        self.crash_around(resumed);
    }

    fn clock_step(&mut self, at: Seconds) {
        let timeout = self.setup.timeout;
        let nodes = if self.rng.random_bool(0.2) { Vec::from_iter(0..self.setup.nodes) } else { vec![self.node()] };
        let ahead = self.pick(&[3, timeout / 2, 2 * timeout, 600, 7200]) * self.pick(&[-1, 1]);
        let length = self.length();
        for node in nodes {
            self.add(at, Action::SetClock { node, ahead });
            self.add(at + length, Action::SetClock { node, ahead: 0 });
        }
        if self.rng.random() {
            self.crash_around(at + length);
        }
    }

    fn zone_restart(&mut self, at: Seconds) {
        let zone = self.node() % ZONES;
        let is_orderly = self.rng.random();
        let length = self.length();
        for node in (zone..self.setup.nodes).step_by(ZONES) {
            if is_orderly {
                self.add(at, Action::Leave(node));
            } else {
                self.add_crash(at, node);
            }
            self.start(at + length, node);
        }
    }

    fn killed_actors(&mut self, at: Seconds) {
        let node = self.node();
        for _ in 0..4 {
            let delay = self.rng.random_range(0..self.setup.timeout);
            let actor = self.rng.random_range(0..1000);
            let panics = self.rng.random_bool(0.2);
            self.add(at + delay, Action::KillActor { node, actor, panics });
        }
    }

    fn partition(&mut self, at: Seconds) {
        let length = self.length();
        self.add_cut(at, length);
    }

    fn rejected_pair(&mut self, at: Seconds) {
        let one = self.node();
        let other = (one + self.rng.random_range(1..self.setup.nodes)) % self.setup.nodes;
        let length = self.length();
        self.add(at, Action::Reject([one, other]));
        self.add(at + length, Action::Accept([one, other]));
    }

    fn packet_loss(&mut self, at: Seconds) {
        let percent = self.pick(&[5, 15, 30]);
        let length = self.length();
        self.add(at, Action::Lose { percent });
        self.add(at + length, Action::EndLoss);
    }

    fn leave_behind_cut(&mut self, at: Seconds) {
        let side = self.group();
        let leaves = at + self.length();
        let leavers = self.rng.random_range(1..=side.len());
        let length = self.length();
        self.add(at, Action::Cut(side.clone()));
        side[..leavers].iter().for_each(|node| self.add(leaves, Action::Leave(*node)));
        self.add(leaves + length, Action::Heal(side));
    }

    fn outage(&mut self, at: Seconds) {
        let length = self.length();
        let nodes = if self.rng.random() { Vec::from_iter(0..self.setup.nodes) } else { self.group() };
        self.add_outage(at, length, nodes);
    }

    /// An instance crashes around an outage, after which the store keeps failing now and then.
    fn flaky_store(&mut self, at: Seconds) {
        let length = self.rng.random_range(self.setup.period..3 * self.setup.timeout);
        self.add_outage(at, length, Vec::from_iter(0..self.setup.nodes));
        for time in self.recurring_times(at + length) {
            if self.rng.random_bool(0.3) {
                self.add(time, Action::EndWatches);
            }
            (0..self.setup.nodes).for_each(|node| self.add(time, Action::FailRequest(node)));
        }
        self.crash_around(at + length);
    }

    fn flip(&mut self, at: Seconds) {
        self.primary = self.primary.other();
        self.add(at, Action::SetPrimary(self.primary));
        for node in 0..self.setup.nodes {
            let delay = self.rng.random_range(0..10);
            self.add(at + delay, Action::Reload(node));
        }
    }

    /// Only gossip can distinguish a dead host from a dead process.
    fn add_crash(&mut self, at: Seconds, node: usize) {
        let host_dies = self.setup.uses(Store::Gossip) && self.rng.random_bool(0.4);
        self.add(at, Action::Crash { node, host_dies });
    }

    fn add_cut(&mut self, at: Seconds, length: Seconds) {
        let side = self.group();
        self.add(at, Action::Cut(side.clone()));
        self.add(at + length, Action::Heal(side));
    }

    fn add_outage(&mut self, at: Seconds, length: Seconds, nodes: Vec<usize>) {
        let hangs = self.rng.random();
        self.add(at, Action::Outage { nodes: nodes.clone(), hangs });
        self.add(at + length, Action::EndOutage(nodes));
    }

    /// Crashes an instance shortly before or after the end of another fault.
    fn crash_around(&mut self, at: Seconds) {
        let node = self.instance();
        let offset = self.rng.random_range(-self.setup.timeout / 2..self.setup.timeout);
        self.add_crash(at + offset, node);
    }

    /// Otherwise the node stays away until the end of the round, or longer.
    fn maybe_return(&mut self, stopped: Seconds, node: usize) {
        if self.rng.random_bool(0.7) {
            let length = self.length();
            self.start(stopped + length, node);
        }
    }

    fn start(&mut self, at: Seconds, node: usize) {
        let new_address = self.rng.random_bool(0.3);
        self.add(at, Action::Start { node, new_address });
    }

    fn add(&mut self, at: Seconds, action: Action) {
        self.plan.actions.entry(at).or_default().push(action);
        self.plan.end = self.plan.end.max(at);
    }

    /// Returns times that are less than a heartbeat timeout apart, and span three.
    fn recurring_times(&mut self, after: Seconds) -> Vec<Seconds> {
        let timeout = self.setup.timeout;
        let interval = self.rng.random_range(timeout * 3 / 5..timeout);
        Vec::from_iter((after + interval..after + 3 * timeout).step_by(interval as usize))
    }

    /// Returns the length of a fault, between a second and three heartbeat timeouts.
    fn length(&mut self) -> Seconds {
        let Setup { period, timeout, .. } = self.setup;
        let longest = self.pick(&[period, timeout, 2 * timeout, 3 * timeout]);
        self.rng.random_range(longest / 3..=longest)
    }

    fn node(&mut self) -> usize {
        if self.rng.random() { self.unlucky } else { self.rng.random_range(0..self.setup.nodes) }
    }

    fn instance(&mut self) -> usize {
        self.node() % self.setup.instances
    }

    /// Returns at most half of the nodes.
    fn group(&mut self) -> Vec<usize> {
        let first = self.node();
        let mut nodes = Vec::from_iter((0..self.setup.nodes).filter(|node| *node != first));
        nodes.shuffle(&mut self.rng);
        nodes.insert(0, first);
        nodes.truncate(self.rng.random_range(1..=self.setup.nodes / 2));
        nodes
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).unwrap()
    }
}
