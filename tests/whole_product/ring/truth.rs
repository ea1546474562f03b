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
        use Action::{Accept, Crash, Cut, EndLoss, Heal, Lose, Pause, Reject, Resume, Start};
        self.is_leave()
            || matches!(self, Self::Applied(Crash { .. } | Start { .. } | Pause(_) | Resume(_)))
            || matches!(self, Self::Applied(Cut(_) | Heal(_) | Reject(_) | Accept(_) | Lose { .. } | EndLoss))
    }

    /// Returns whether a leave has begun or ended.
    pub(super) fn is_leave(&self) -> bool {
        matches!(self, Self::Left { .. } | Self::Applied(Action::Leave(_)))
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
    /// Whether the last process has left while nothing but other leaves disturbed the members.
    pub(super) has_left_in_order: bool,
    /// Whether the host has died with the last process.
    pub(super) is_down: bool,
    /// The idle timeout of the proxy in front of the node, if there is one.
    pub(super) proxy: Option<Seconds>,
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
    /// The two nodes between which a firewall rejects all traffic.
    pub(super) rejected: Option<[usize; 2]>,
    pub(super) loses_packets: bool,
    /// The nodes that each current outage affects.
    pub(super) outages: Vec<Vec<usize>>,
    pub(super) events: Vec<Event>,
}

impl Truth {
    pub(super) fn new(setup: Setup) -> Self {
        let machines = Vec::from_iter((0..setup.nodes).map(|_| Machine::default()));
        Self {
            setup,
            now: 0,
            machines,
            cuts: Vec::new(),
            rejected: None,
            loses_packets: false,
            outages: Vec::new(),
            events: Vec::new(),
        }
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

    /// Returns whether gossip passes between two nodes, directly or through a third.
    pub(super) fn are_linked(&self, one: usize, other: usize) -> bool {
        let is_rejected = self.rejected == Some([one, other]) || self.rejected == Some([other, one]);
        let is_relay = |node| node != one && node != other && self.share_side(node, one);
        self.share_side(one, other) && (!is_rejected || self.running().any(is_relay))
    }

    fn share_side(&self, one: usize, other: usize) -> bool {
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

    pub(super) fn is_paused(&self, node: usize) -> bool {
        self.process(node).is_some() && !self.runs(node)
    }

    /// Returns whether the network has no fault, and no process is paused.
    pub(super) fn all_respond(&self) -> bool {
        let has_faults = !self.cuts.is_empty() || self.rejected.is_some() || self.loses_packets;
        !has_faults && !(0..self.setup.nodes).any(|node| self.is_paused(node))
    }

    /// Returns whether no fault of the network, pause or leave is in progress.
    pub(super) fn is_connected(&self) -> bool {
        self.all_respond() && self.running().all(|node| self.stays(node))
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

    /// Returns the changes to members and their links since these were last unchanged for a heartbeat timeout, latest
    /// first. The last change is included however old it is.
    pub(super) fn last_member_changes(&self) -> Vec<&Event> {
        let changes = Vec::from_iter(self.since(0).filter(|event| event.change.affects_members()));
        let mut series = changes.chunk_by(|later, earlier| later.at - earlier.at <= self.setup.timeout);
        series.next().unwrap_or_default().to_vec()
    }

    /// Returns the number of changes to members and their links from this time on.
    pub(super) fn member_changes_since(&self, time: Seconds) -> usize {
        self.since(time).filter(|event| event.change.affects_members()).count()
    }
}
