//! Follows a power cut with one more incident, and checks the doubts that each leaves.
//!
//! All nodes must report the same doubts, also after a deploy, and exports must succeed exactly when there are none.

use std::collections::BTreeSet;
use std::fs;

use annulus::{Node, ProblemCode};
use annulus_testkit::{api_request, page};
use anyhow::{Result, ensure};
use rand::RngExt as _;
use reqwest::Method;

use super::{Image, PowerCut, Roster};
use crate::SECOND;
use crate::fleet::Persistence;
use crate::history::{Change, RECOVERY, TRANSIT};

const CODES: [ProblemCode; 3] = [ProblemCode::DiskOutdated, ProblemCode::DiskSetAside, ProblemCode::ValuesLost];

const KEY: &str = "app/map/incident";

impl PowerCut<'_> {
    pub(super) fn incident(&mut self) -> Result<()> {
        self.accept_doubts()?;
        self.write(Change::Put("first".to_owned(), 1));
        match self.world.rng.random_range(0..5) {
            0 => self.rebuild()?,
            1 => self.fill_disks()?,
            2 => self.lose_one_disk()?,
            3 => self.lose_most_volumes()?,
            _ => return Ok(()),
        }
        self.accept_doubts()
    }

    pub(super) fn expect_doubts(&self, expected: &[ProblemCode]) -> Result<()> {
        let found = self.doubts()?;
        let problems = || self.cluster().run(async { self.first().problems() });
        ensure!(found.iter().eq(expected), "the doubts must be {expected:?}, but there is {:?}", problems());
        Ok(())
    }

    /// Restores the fleet from a backup, and then scales it out onto an old volume.
    fn rebuild(&mut self) -> Result<()> {
        self.record("a restore from a backup, and an old volume");
        let absent = self.running.pop().unwrap();
        self.world.fleet.cluster.leave(absent);
        self.write(Change::Delete);
        let values = self.read_all()?;
        let backup = self.export(self.first())?;

        for (slot, image) in self.images()? {
            self.world.fleet.cluster.kill(slot);
            fs::remove_dir_all(image.path.parent().unwrap())?;
        }
        self.running.iter().for_each(|slot| self.world.fleet.cluster.restart(*slot));
        self.cluster().advance(RECOVERY);
        let (status, body) = self.cluster().run(api_request(self.first(), Method::POST, "/api/v1/import", &backup));
        self.cluster().advance(RECOVERY);
        ensure!(status == 200 && self.read_all()? == values, "the import did not restore the values: {body}");
        self.expect_doubts(&[])?;

        self.world.fleet.cluster.restart(absent);
        self.running.push(absent);
        self.cluster().advance(2 * RECOVERY);
        // The old volume knows that the two lost ones counted.
        self.roster = Roster::Lost;
        self.expect_doubts(&[ProblemCode::DiskOutdated])
    }

    /// Fills all disks, and then restarts the nodes in turn or all at once.
    fn fill_disks(&mut self) -> Result<()> {
        self.record("the disks are full");
        let device = self.world.fleet.device.clone();
        device.set_full(true);
        self.write(Change::Put("x".repeat(400_000), 1));
        self.cluster().advance(RECOVERY);
        let values = self.read_all()?;

        if self.world.rng.random() {
            self.roll_out(Persistence::Durable);
            device.set_full(false);
            ensure!(self.read_all()? == values, "a deploy on full disks has changed the values");
        } else {
            self.kill_all();
            device.set_full(false);
            self.start_all()?;
        }
        if self.read_all()? == values {
            return self.expect_doubts(&[]);
        }
        self.record("full disks have lost a change");
        self.expect_doubts(&[ProblemCode::ValuesLost])
    }

    fn lose_one_disk(&mut self) -> Result<()> {
        self.record("peers repair a disk");
        let values = self.read_all()?;
        let slot = self.running[0];
        let image = Image::of(self.world, slot)?;
        self.world.fleet.cluster.kill(slot);
        match self.world.rng.random() {
            true => fs::write(&image.path, &image.bytes[..1000])?,
            false => fs::remove_file(&image.path)?,
        }
        self.world.fleet.cluster.restart(slot);
        self.cluster().advance(RECOVERY);
        ensure!(self.read_all()? == values, "the peers did not supply the values");
        self.expect_doubts(&[])
    }

    /// Checks that the doubts outlast a deploy, and that one command ends them on all nodes.
    pub(super) fn accept_doubts(&mut self) -> Result<()> {
        let doubts = Vec::from_iter(self.doubts()?);
        if doubts.is_empty() && self.roster == Roster::Whole {
            return Ok(());
        }
        if !doubts.is_empty() || self.roster == Roster::Lost {
            self.record("a deploy under doubt");
            self.roll_out(Persistence::Durable);
            self.expect_doubts(&doubts)?;
        }
        self.cluster().run(self.first().skip_catch_up());
        self.roster = Roster::Whole;
        self.cluster().advance(SECOND);
        self.expect_doubts(&[])
    }

    /// Returns the codes that report doubts. Fails unless all nodes and their exports agree.
    fn doubts(&self) -> Result<BTreeSet<ProblemCode>> {
        let codes_of = |node: &Node| {
            let problems = self.cluster().run(async { node.problems() });
            let is_raised = |code: &ProblemCode| problems.iter().any(|problem| problem.code == code.as_str());
            CODES.into_iter().filter(is_raised).collect::<BTreeSet<_>>()
        };
        let codes = codes_of(self.first());
        for node in self.nodes() {
            ensure!(codes_of(node) == codes, "{} reports {:?} instead of {codes:?}", node.id(), codes_of(node));
            match self.export(node) {
                Err(_) if self.roster == Roster::Thinned => {}
                _ if self.roster == Roster::Lost => self.expect_refusal(node)?,
                export if codes.is_empty() => drop(export?),
                export => ensure!(export.is_err(), "{} exports beside {codes:?}", node.id()),
            }
        }
        Ok(codes)
    }

    pub(super) fn export(&self, node: &Node) -> Result<String> {
        let (status, body) = self.cluster().run(page(node, "/api/v1/export"));
        ensure!(status == 200 && body.contains("\"sha256\""), "the export of {} failed: {body}", node.id());
        Ok(body)
    }

    pub(super) fn write(&self, change: Change) {
        self.cluster().run(self.world.client(self.running[0]).write(KEY, change));
        self.cluster().advance(TRANSIT);
    }

    fn first(&self) -> &Node {
        self.world.node(self.running[0])
    }
}
