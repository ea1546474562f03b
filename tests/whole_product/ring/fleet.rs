//! Applies actions to complete nodes, and records their effect in the truth.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus::testing::Cluster;
use annulus::{Fault, LeaveReport, Node, NodeEvent};
use annulus_testkit::cluster::runtime_file::RuntimeFile;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::plan::Action;
use super::setup::{SERVER, Setup, Store, duration, id};
use super::truth::{Change, Process, Truth};
use super::view::{Verdict, View};
use crate::server::{Link, Server};
use crate::{SECOND, replay};

pub(super) struct Fleet {
    pub(super) truth: Truth,
    leaves: BTreeMap<usize, JoinHandle<LeaveReport>>,
    /// The unread events of each node's last process.
    events: BTreeMap<usize, BoxStream<'static, NodeEvent>>,
    cluster: Cluster,
    /// The cluster's time at second 0 of the history.
    begun: Duration,
    server: Arc<Mutex<Server>>,
    runtime_file: RuntimeFile,
    /// The last gossip address of each node. A node that starts gets those of all others as seeds. Of any two
    /// processes, the younger one can therefore find the older one.
    addresses: Rc<RefCell<Vec<SocketAddr>>>,
}

impl Fleet {
    pub(super) fn start(setup: Setup) -> Self {
        let server = Server::shared(setup.seed);
        let runtime_file = RuntimeFile::missing_in(replay::directory());
        write_primary(&runtime_file, setup.primary);
        let addresses = Rc::new(RefCell::new(Vec::from_iter((0..setup.nodes).map(Cluster::gossip_address))));

        let path = runtime_file.path();
        let known = addresses.clone();
        let builder = Cluster::builder(setup.nodes).seed(setup.seed).configure(move |number, config| {
            setup.configure(number, config);
            let others = (0..setup.nodes).filter(|other| *other != number);
            config.memberlist.join_members = others.map(|other| known.borrow()[other].to_string()).collect();
            // The plan decides when each node reads the file.
            config.runtime_config.period = 100_000 * SECOND;
            config.runtime_config.file.extend(setup.mirrors.then(|| path.clone()));
        });
        let linked = server.clone();
        let builder =
            builder.build_with(move |node, builder| builder.backend(SERVER, Link { server: linked.clone(), node }));
        let cluster = builder.without_sockets().start();

        let begun = cluster.elapsed();
        let truth = Truth::new(setup);
        let mut fleet = Self {
            truth,
            leaves: BTreeMap::new(),
            events: BTreeMap::new(),
            cluster,
            begun,
            server,
            runtime_file,
            addresses,
        };
        (0..setup.nodes).for_each(|node| fleet.record_start(node, false));
        fleet
    }

    /// Returns the views of the nodes that run and are not leaving.
    pub(super) fn views(&self) -> Vec<View<'_>> {
        let staying = self.truth.running().filter(|node| self.truth.stays(*node));
        staying.map(|number| View::of(number, self.cluster.node(number))).collect()
    }

    /// Returns the deaths that nodes have declared since the last call, including those that were refuted at once.
    pub(super) fn take_verdicts(&mut self) -> Vec<Verdict> {
        let mut verdicts = Vec::new();
        for (observer, events) in self.events.iter_mut().filter(|(node, _)| self.truth.stays(**node)) {
            while let Some(event) = events.next().now_or_never().flatten() {
                if let NodeEvent::MemberFailed { name, .. } = event {
                    let member = (0..self.truth.setup.nodes).find(|node| id(*node) == name).unwrap();
                    verdicts.push(Verdict { observer: *observer, member });
                }
            }
        }
        verdicts
    }

    pub(super) fn apply(&mut self, action: &Action) {
        if !self.applies(action) {
            return;
        }
        let now = self.truth.now;
        match *action {
            Action::Crash { node, host_dies } => {
                self.leaves.remove(&node);
                self.truth.machines[node].is_down = host_dies;
                if host_dies {
                    self.cluster.kill_host(node);
                } else {
                    self.cluster.kill(node);
                }
                self.truth.machines[node].process = None;
            }
            Action::Leave(node) => {
                let leaver = self.cluster.node(node).clone();
                self.leaves.insert(node, self.cluster.spawn(node, async move { leaver.leave().await }));
                self.process(node).is_leaving = true;
            }
            Action::Start { node, new_address } => {
                if new_address {
                    self.cluster.relocate(node);
                    self.set_links();
                }
                self.cluster.restart(node);
                self.record_start(node, new_address);
            }
            Action::Pause(node) => {
                self.cluster.pause(node);
                self.process(node).runs_since = None;
            }
            Action::Resume(node) => {
                self.cluster.resume(node);
                self.process(node).runs_since = Some(now);
            }
            Action::Cut(ref side) => {
                self.truth.cuts.push(side.clone());
                self.set_links();
            }
            Action::Heal(ref side) => {
                remove_first(&mut self.truth.cuts, side);
                self.set_links();
            }
            Action::Reject(pair) => {
                self.truth.rejected = Some(pair);
                self.set_links();
            }
            Action::Accept(_) => {
                self.truth.rejected = None;
                self.set_links();
            }
            Action::Lose { percent } => {
                self.cluster.lose(f64::from(percent) / 100.0);
                self.truth.loses_packets = true;
            }
            Action::EndLoss => {
                self.cluster.lose(0.0);
                self.truth.loses_packets = false;
            }
            Action::AddProxy { node, idle } => {
                self.truth.machines[node].proxy = Some(idle);
                self.set_links();
            }
            Action::Outage { ref nodes, hangs } => {
                self.truth.outages.push(nodes.clone());
                let trouble = &mut self.server.lock().trouble;
                trouble.unreachable_from = self.truth.outages.concat();
                trouble.hangs = hangs;
            }
            Action::EndOutage(ref nodes) => {
                remove_first(&mut self.truth.outages, nodes);
                self.server.lock().trouble.unreachable_from = self.truth.outages.concat();
                let until = now + self.truth.setup.request_timeout();
                nodes.iter().for_each(|node| self.truth.machines[*node].requests_fail_until = until);
            }
            Action::FailRequest(node) => {
                self.server.lock().trouble.next_request_fails.insert(node);
                let until = &mut self.truth.machines[node].requests_fail_until;
                *until = (now + 1).max(*until);
            }
            Action::EndWatches => self.server.lock().end_subscriptions(),
            Action::SetClock { node, ahead } => {
                self.cluster.skew(node, ahead * 1000);
                self.truth.machines[node].clock_ahead = ahead;
            }
            Action::KillActor { node, actor, panics } => self.kill_actor(node, actor, panics),
            Action::SetPrimary(store) => write_primary(&self.runtime_file, store),
            Action::Reload(node) => self.cluster.node(node).reload(),
        }
        self.truth.record(Change::Applied(action.clone()));
    }

    fn applies(&self, action: &Action) -> bool {
        let truth = &self.truth;
        match *action {
            Action::Crash { node, .. } | Action::Reload(node) => truth.process(node).is_some(),
            Action::Start { node, .. } => truth.process(node).is_none(),
            Action::Leave(node) | Action::KillActor { node, .. } => truth.stays(node),
            Action::Pause(node) | Action::FailRequest(node) => truth.runs(node),
            Action::Resume(node) => truth.is_paused(node),
            Action::Reject(_) => truth.rejected.is_none(),
            Action::Accept(pair) => truth.rejected == Some(pair),
            Action::EndLoss => truth.loses_packets,
            _ => true,
        }
    }

    /// Lets the nodes run for a second, and records the leaves and flips that they have completed.
    pub(super) fn pass_second(&mut self) {
        self.truth.now += 1;
        let now = self.truth.now;
        self.cluster.advance((self.begun + duration(now)).saturating_sub(self.cluster.elapsed()));

        for node in Vec::from_iter(self.truth.running()) {
            let machine = &mut self.truth.machines[node];
            machine.last_ran = now;
            machine.latest_clock = machine.latest_clock.max(now + machine.clock_ahead);

            let primary = primary_of(self.cluster.node(node));
            if std::mem::replace(&mut self.process(node).primary, primary) != primary {
                self.truth.record(Change::Flipped(node));
            }
            if self.leaves.get(&node).is_some_and(JoinHandle::is_finished) {
                self.leaves.remove(&node);
                let unfinished = self.cluster.leave(node);
                self.truth.machines[node].process = None;
                self.truth.record(Change::Left { node, unfinished });
                let has_only_leaves = self.truth.last_member_changes().iter().all(|event| event.change.is_leave());
                self.truth.machines[node].has_left_in_order = has_only_leaves && self.truth.all_respond();
            }
        }
    }

    fn record_start(&mut self, number: usize, has_new_address: bool) {
        let node = self.cluster.node(number);
        let gossip_address = node.gossip_addr();
        if let Some(address) = gossip_address {
            self.addresses.borrow_mut()[number] = address;
        }
        self.events.insert(number, node.events().boxed());
        self.truth.machines[number].is_down = false;
        self.truth.machines[number].has_left_in_order = false;
        self.truth.machines[number].process = Some(Process {
            started: self.truth.now,
            runs_since: Some(self.truth.now),
            is_leaving: false,
            has_new_address,
            address: node.config().node.address.clone(),
            gossip_address,
            primary: primary_of(node),
            last_panic: None,
        });
    }

    fn kill_actor(&mut self, number: usize, index: usize, panics: bool) {
        let node = self.cluster.node(number);
        let actors = node.actors();
        let fault = if panics { Fault::Panic } else { Fault::Stop };
        node.drill(&actors[index % actors.len()].name, fault).unwrap();
        if panics {
            self.process(number).last_panic = Some(self.truth.now);
        }
    }

    /// Applies the current cuts, firewalls and proxies to the nodes' current addresses.
    fn set_links(&self) {
        self.cluster.heal();
        for side in &self.truth.cuts {
            let others = Vec::from_iter((0..self.truth.setup.nodes).filter(|node| !side.contains(node)));
            if self.truth.setup.cuts_reject {
                self.cluster.reject(side, &others);
            } else {
                self.cluster.cut(side, &others);
            }
        }
        if let Some([one, other]) = self.truth.rejected {
            self.cluster.reject(&[one], &[other]);
        }
        for (node, machine) in self.truth.machines.iter().enumerate() {
            if let Some(idle) = machine.proxy {
                self.cluster.add_proxy(node, duration(idle));
            }
        }
    }

    fn process(&mut self, node: usize) -> &mut Process {
        self.truth.machines[node].process.as_mut().unwrap()
    }
}

fn primary_of(node: &Node) -> Store {
    if node.primary_store().as_str() == SERVER { Store::Central } else { Store::Gossip }
}

fn write_primary(file: &RuntimeFile, primary: Store) {
    file.write(&format!("multi_kv_config: {{ mirror_enabled: true, primary: {} }}\n", primary.name()));
}

fn remove_first(groups: &mut Vec<Vec<usize>>, group: &[usize]) {
    let index = groups.iter().position(|one| one == group).unwrap();
    groups.remove(index);
}
