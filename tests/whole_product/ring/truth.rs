//! What has really happened to the processes, links and clocks.

use std::net::SocketAddr;

use super::Seconds;
use super::plan::Action;
use super::setup::{Setup, Store};

#[derive(Debug)]
pub(super) struct Event {
    pub(super) at: Seconds,
    pub(super) change: Change,
}

#[derive(Debug)]
pub(super) enum Change {
    Applied(Action),
    /// A process has ended its leave, and reported these steps as unfinished.
    Left {
        node: usize,
        unfinished: Vec<String>,
    },
    /// A node has begun to read its other store.
    Flipped(usize),
}

impl Change {
    /// Returns whether a process has stopped or begun to run, or a link between members has changed.
    pub(super) fn affects_members(&self) -> bool {
        use Action::{Crash, Cut, Heal, Leave, Pause, Resume, Start};
        matches!(
            self,
            Self::Left { .. }
                | Self::Applied(Crash(_) | Leave(_) | Start { .. } | Pause(_) | Resume(_) | Cut(_) | Heal(_))
        )
    }
}

/// One lifetime of a node.
pub(super) struct Process {
    pub(super) started: Seconds,
    /// The time of the start, or of the end of the last pause. `None` during a pause.
    pub(super) runs_since: Option<Seconds>,
    pub(super) is_leaving: bool,
    pub(super) has_new_address: bool,
    pub(super) address: String,
    pub(super) gossip_address: Option<SocketAddr>,
    /// The store that the node reads. It chooses the moment of a flip itself, so this is taken from its status.
    pub(super) primary: Store,
    pub(super) last_panic: Option<Seconds>,
}

#[derive(Default)]
pub(super) struct Machine {
    pub(super) process: Option<Process>,
    pub(super) clock_ahead: Seconds,
    /// The last time at which a process ran here.
    pub(super) last_ran: Seconds,
    /// The latest time that the clock showed while a process ran. No heartbeat is dated later.
    pub(super) latest_clock: Seconds,
    /// The time until which a request to the central store can still fail or hang because of an earlier fault.
    pub(super) requests_fail_until: Seconds,
}

pub(super) struct Truth {
    pub(super) setup: Setup,
    pub(super) now: Seconds,
    pub(super) machines: Vec<Machine>,
    /// One side of each current cut.
    pub(super) cuts: Vec<Vec<usize>>,
    /// The nodes that each current outage affects.
    pub(super) outages: Vec<Vec<usize>>,
    pub(super) events: Vec<Event>,
}

impl Truth {
    pub(super) fn new(setup: Setup) -> Self {
        let machines = Vec::from_iter((0..setup.nodes).map(|_| Machine::default()));
        Self { setup, now: 0, machines, cuts: Vec::new(), outages: Vec::new(), events: Vec::new() }
    }

    pub(super) fn record(&mut self, change: Change) {
        self.events.push(Event { at: self.now, change });
    }

    pub(super) fn process(&self, node: usize) -> Option<&Process> {
        self.machines[node].process.as_ref()
    }

    /// Returns whether the node has a process that is not paused.
    pub(super) fn runs(&self, node: usize) -> bool {
        self.has_run_since(node, self.now)
    }

    pub(super) fn has_run_since(&self, node: usize, time: Seconds) -> bool {
        self.process(node).and_then(|process| process.runs_since).is_some_and(|since| since <= time)
    }

    /// Returns whether the node runs and is not leaving.
    pub(super) fn stays(&self, node: usize) -> bool {
        self.runs(node) && self.process(node).is_some_and(|process| !process.is_leaving)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.setup.nodes).filter(|node| self.runs(*node))
    }

    pub(super) fn running_instances(&self) -> impl Iterator<Item = usize> {
        self.running().filter(|node| *node < self.setup.instances)
    }

    pub(super) fn are_linked(&self, one: usize, other: usize) -> bool {
        self.cuts.iter().all(|side| side.contains(&one) == side.contains(&other))
    }

    /// Returns the other running nodes that this one reaches in gossip.
    pub(super) fn peers(&self, node: usize) -> impl Iterator<Item = usize> {
        self.running().filter(move |other| *other != node && self.are_linked(node, *other))
    }

    /// In gossip, a node reaches the store if most running members are on its side of all cuts.
    pub(super) fn reaches(&self, node: usize, store: Store) -> bool {
        match store {
            Store::Gossip => 2 * (self.peers(node).count() + 1) > self.running().count(),
            Store::Central => !self.outages.iter().any(|nodes| nodes.contains(&node)),
        }
    }

    /// Returns whether no cut, pause or leave is in progress.
    pub(super) fn is_connected(&self) -> bool {
        self.cuts.is_empty() && (0..self.setup.nodes).all(|node| self.process(node).is_none() || self.stays(node))
    }

    /// Returns the time since any fault began or ended.
    pub(super) fn unchanged_for(&self) -> Seconds {
        self.now - self.events.last().map_or(0, |event| event.at)
    }

    /// Returns the time since the last fault ended, or 0 during a fault. A node may stay stopped.
    pub(super) fn calm_for(&self) -> Seconds {
        let clocks_are_right = self.machines.iter().all(|machine| machine.clock_ahead == 0);
        if self.is_connected() && self.outages.is_empty() && clocks_are_right { self.unchanged_for() } else { 0 }
    }

    /// Returns the events from this time on, latest first.
    pub(super) fn since(&self, time: Seconds) -> impl Iterator<Item = &Event> {
        self.events.iter().rev().take_while(move |event| event.at >= time)
    }

    /// Returns the number of changes to members and their links from this time on.
    pub(super) fn member_changes_since(&self, time: Seconds) -> usize {
        self.since(time).filter(|event| event.change.affects_members()).count()
    }
}
