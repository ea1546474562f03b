//! The steps from which episodes are made, and the claims that keep two episodes from stopping the same node.

use std::ops::Deref;
use std::time::Duration;

use annulus::rows::RowsHealth;
use annulus_core::rows::model::layout::DiskId;
use rand::seq::IndexedRandom as _;

use super::fleet::{Fleet, GATEWAYS};
use super::world::{Machine, Service, Stop};
use crate::SECOND;

/// The sole right to stop a node. It dereferences to the node's number.
pub(super) struct Held<'a> {
    fleet: &'a Fleet,
    number: usize,
}

impl Deref for Held<'_> {
    type Target = usize;

    fn deref(&self) -> &usize {
        &self.number
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        let mut machine = self.fleet.world.machine_mut(self.number);
        machine.is_held = false;
        machine.is_departing = false;
    }
}

/// The sole right to lose the disks of one domain. An episode takes it before it holds any node.
pub(super) struct Loss<'a>(&'a Fleet);

impl Drop for Loss<'_> {
    fn drop(&mut self) {
        self.0.is_losing_disks.set(false);
    }
}

/// The kind of instance that an episode needs.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    /// It may still be joining.
    Any,
    Ready,
    /// Its zone has another instance that is ready and stays.
    Spare,
}

pub(super) fn is_free(machine: &Machine) -> bool {
    !machine.is_held && !machine.is_removed && machine.service.is_some()
}

impl Fleet {
    /// Returns different zones in a random order.
    pub(super) fn some_zones(&self, count: usize) -> Vec<&'static str> {
        self.setup.zones.sample(&mut *self.rng(), count).copied().collect()
    }

    pub(super) fn some_zone(&self) -> &'static str {
        self.some_zones(1)[0]
    }

    /// Holds a node that is free.
    pub(super) fn take(&self, number: usize) -> Held<'_> {
        assert!(!std::mem::replace(&mut self.world.machine_mut(number).is_held, true));
        Held { fleet: self, number }
    }

    /// Holds the chosen nodes that are free now.
    pub(super) fn take_all(&self, is_chosen: impl Fn(&Machine) -> bool) -> Vec<Held<'_>> {
        let numbers = self.world.numbers(|machine| is_free(machine) && is_chosen(machine));
        numbers.into_iter().map(|number| self.take(number)).collect()
    }

    /// Waits until a node is free, and holds it. Returns `None` if it is removed first.
    pub(super) async fn hold(&self, number: usize) -> Option<Held<'_>> {
        self.until(|| is_free(&self.world.machine(number)) || self.world.machine(number).is_removed).await;
        let is_removed = self.world.machine(number).is_removed;
        (!is_removed).then(|| self.take(number))
    }

    /// Waits until each zone has a free instance of this kind, and holds them. A zone that is too small gets another.
    pub(super) async fn hold_in(&self, zones: &[&'static str], kind: Kind) -> Vec<Held<'_>> {
        let mut chosen = Vec::new();
        let choose_all = || {
            chosen = zones.iter().filter_map(|zone| self.choose_in(zone, kind)).collect();
            chosen.len() == zones.len()
        };
        self.until(choose_all).await;
        let take = |number| {
            self.world.machine_mut(number).is_departing = kind == Kind::Spare;
            self.take(number)
        };
        chosen.into_iter().map(take).collect()
    }

    pub(super) async fn hold_one(&self, zone: &'static str, kind: Kind) -> Held<'_> {
        self.hold_in(&[zone], kind).await.remove(0)
    }

    fn choose_in(&self, zone: &'static str, kind: Kind) -> Option<usize> {
        let numbers = self.world.numbers(|machine| machine.zone == Some(zone));
        if numbers.len() < 1 + usize::from(kind == Kind::Spare) {
            self.add(zone);
            return None;
        }
        let stays =
            |number: usize| self.world.machine(number).has_been_ready && !self.world.machine(number).is_departing;
        let fits = |number: usize| match kind {
            Kind::Any => true,
            Kind::Ready => stays(number),
            Kind::Spare => numbers.iter().any(|other| *other != number && stays(*other)),
        };
        let candidates = numbers.iter().filter(|number| is_free(&self.world.machine(**number)) && fits(**number));
        Vec::from_iter(candidates.copied()).choose(&mut *self.rng()).copied()
    }

    pub(super) async fn permit_loss(&self) -> Loss<'_> {
        self.until(|| !self.is_losing_disks.replace(true)).await;
        Loss(self)
    }

    pub(super) async fn until_ready(&self, number: usize) {
        self.until(|| self.world.machine(number).has_been_ready).await;
    }

    /// Waits for a moment until a layout is pending.
    pub(super) async fn until_changing(&self) {
        let is_changing = || self.monitor.borrow().latest().is_some_and(|record| record.pending.is_some());
        self.until_or(5 * SECOND, is_changing).await;
    }

    /// Returns whether a status shows that a quorum has a layout without this disk.
    pub(super) fn has_replaced(&self, disk: DiskId) -> bool {
        self.world.services().iter().any(|service| {
            let status = service.rows.status();
            matches!(status.health, RowsHealth::Healthy | RowsHealth::Degraded)
                && status.members.iter().all(|member| member.disk != disk.to_string())
                && self.monitor.borrow().latest().is_some_and(|latest| latest.stamp.step.number == status.step)
        })
    }

    pub(super) fn disk_id(&self, number: usize) -> DiskId {
        self.world.service(number).unwrap().rows.disk().unwrap()
    }

    /// Runs a call on a gateway. Returns `None` if that is killed first.
    pub(super) async fn on_gateway<F: Future + 'static>(&self, call: impl FnOnce(Service) -> F) -> Option<F::Output> {
        let gateway = *GATEWAYS.choose(&mut *self.rng()).unwrap();
        self.until(|| self.world.machine(gateway).service.is_some()).await;
        let task = self.cluster().spawn(gateway, call(self.world.service(gateway)?));
        task.await.ok()
    }

    /// Stops a node as `unregister_on_shutdown: false` does.
    pub(super) async fn stop(&self, number: usize) {
        self.shut_down(number, Stop::KeepingPlace).await;
    }

    /// Sends SIGTERM to an instance with the default settings. If its leave is clean, deletes its disk at once, and
    /// returns `true`.
    pub(super) async fn terminate(&self, number: usize) -> bool {
        let disk = self.disk_id(number);
        let began = self.world.now();
        let unfinished = self.shut_down(number, Stop::Leaving).await;
        if unfinished.is_empty() {
            self.world.count("clean leaves", 1);
            self.monitor.borrow_mut().released.insert(disk);
            self.empty_disk(number);
        } else if self.setup.is_orderly {
            self.world.violate(format!("the orderly leave of node-{number} failed: {unfinished:?}"));
        } else if self.world.now() >= began + self.setup.hand_over_timeout() {
            self.world.count("leaves that timed out", 1);
        } else {
            self.world.count("leaves that gave up", 1);
        }
        unfinished.is_empty()
    }

    async fn shut_down(&self, number: usize, stop: Stop) -> Vec<String> {
        self.world.note(format!("node-{number} gets SIGTERM, {stop:?}"));
        let Service { node, ring, .. } = self.world.service(number).unwrap();
        if stop == Stop::KeepingPlace {
            ring.set_unregister_on_shutdown(false);
        }
        self.world.machine_mut(number).stop = Some(stop);
        let leave = self.cluster().spawn(number, async move { node.leave().await });
        let unfinished = leave.await.unwrap().unfinished;
        self.world.note(format!("node-{number} has stopped; unfinished: {unfinished:?}"));
        self.reap(number);
        unfinished
    }

    /// Removes an instance for good if its leave is clean, and otherwise starts it again with its disk.
    pub(super) async fn scale_down(&self, instance: Held<'_>) {
        if self.terminate(*instance).await {
            self.world.machine_mut(*instance).is_removed = true;
        } else {
            self.restart_within(*instance, 5 * SECOND).await;
        }
    }

    pub(super) async fn restart_within(&self, number: usize, longest: Duration) {
        self.pause(Duration::ZERO..longest).await;
        self.restart(number);
    }

    /// Kills a node, and starts it again with its disk.
    pub(super) async fn crash(&self, node: Held<'_>, longest: Duration) {
        self.kill(*node);
        self.restart_within(*node, longest).await;
    }
}
