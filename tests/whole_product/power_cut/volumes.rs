//! Loses most volumes, and with them a change that only they have.
//!
//! From the moment that the surviving disk has joined, no node may export, and a problem must say so.

use std::fs;

use annulus::{Node, ProblemCode};
use anyhow::{Result, ensure};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::{PowerCut, Roster};
use crate::SECOND;
use crate::fleet::Persistence;
use crate::history::{Change, RECOVERY};

impl PowerCut<'_> {
    pub(super) fn lose_most_volumes(&mut self) -> Result<()> {
        self.record("most volumes are lost");
        let survivor = self.running.pop().unwrap();
        match self.world.rng.random() {
            true => drop(self.world.fleet.cluster.leave(survivor)),
            false => self.world.fleet.cluster.kill(survivor),
        }
        self.write(Change::Put("lost".to_owned(), 1));
        for (slot, image) in self.images()? {
            self.world.fleet.cluster.kill(slot);
            fs::remove_dir_all(image.path.parent().unwrap())?;
        }

        let others_have_disks = self.world.rng.random_bool(0.7);
        let mut order = self.slots.clone();
        order.shuffle(&mut self.world.rng);
        self.running.clear();
        for slot in order {
            let is_durable = slot == survivor || others_have_disks;
            let persistence = if is_durable { Persistence::Durable } else { Persistence::Memory };
            self.world.fleet.deployment.persistence.set(persistence);
            self.world.fleet.cluster.restart(slot);
            self.running.push(slot);
            self.write_default(slot);
            if self.running.contains(&survivor) {
                self.await_members()?;
                self.nodes().try_for_each(|node| self.expect_no_export(node))?;
            }
        }
        self.roster = Roster::Lost;
        self.cluster().advance(2 * RECOVERY);
        Ok(())
    }

    /// Sometimes writes through a node that has just started, as applications do.
    fn write_default(&mut self, slot: usize) {
        if self.world.rng.random() {
            let client = self.world.client(slot);
            self.cluster().run(client.write("app/map/default", Change::Put(slot.to_string(), 1)));
        }
        self.cluster().advance(self.running.len() as u32 * SECOND);
    }

    fn await_members(&self) -> Result<()> {
        let knows_all =
            |node: &Node| node.members().list.iter().filter(|one| one.is_live()).count() == self.running.len();
        let end = self.world.now() + 2 * RECOVERY;
        while !self.nodes().all(knows_all) {
            ensure!(self.world.now() < end, "the nodes do not find each other");
            self.cluster().advance(SECOND / 10);
        }
        Ok(())
    }

    fn expect_no_export(&self, node: &Node) -> Result<()> {
        ensure!(self.export(node).is_err(), "{} exports, although most disks are lost", node.id());
        Ok(())
    }

    pub(super) fn expect_refusal(&self, node: &Node) -> Result<()> {
        let problems = self.cluster().run(async { node.problems() });
        let is_reported = problems.iter().any(|problem| problem.code == ProblemCode::ExportBlocked.as_str());
        ensure!(is_reported, "{} does not report that most disks are lost: {problems:?}", node.id());
        self.expect_no_export(node)
    }
}
