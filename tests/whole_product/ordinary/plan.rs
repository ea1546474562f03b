//! Draws the steps of a seed: a migration in the order of the manual, with routine work between its stages.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::SECOND;
use crate::fleet::{NODES, Setup, Stores, TOMBSTONE_LIFETIME, Timers};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Scale {
    /// One client, dozens of keys and no long waits, for a build without optimisation.
    Small,
    /// Several clients and hundreds of keys. Some seeds have thousands, and some have the default timers.
    Large,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Gives new delays to the links between the nodes, and to those from the nodes to the servers.
    ChangeLinks,
    /// Starts to create records in the background.
    CreateRecords {
        count: usize,
    },
    /// Starts `annulus kv import --into --overwrite` in the background.
    Import {
        count: usize,
    },
    AwaitBackgroundWork,
    Export {
        node: usize,
    },
    /// Restarts the nodes one at a time, with these stores.
    Deploy(Stores),
    /// Writes to both stores, and waits for the backfill.
    Mirror,
    /// Flips the canary, and the other nodes after the soak.
    Flip {
        canary: usize,
        soak: Duration,
    },
    RollBack,
    /// Stops writing to the old store.
    Seal,
    Wait(Duration),
    /// Checks the nodes and the stores in use.
    Check,
}

pub(super) struct Plan {
    pub(super) setup: Setup,
    pub(super) steps: Vec<Step>,
    pub(super) clients: usize,
    /// The size of an entry in a record or a raw value. Gossip sends the shortest whole and announces the others.
    /// The longest exceeds a packet.
    pub(super) text_length: usize,
    scale: Scale,
    /// The number of keys in an import or in a batch of records.
    key_counts: Range<usize>,
    /// The stores that the last deploy has configured.
    stores: Stores,
    rng: StdRng,
}

impl Plan {
    pub(super) fn draw(seed: u64, scale: Scale) -> Self {
        // The setup and the world have generators of their own, which start from the seed and from its complement.
        let mut rng = StdRng::seed_from_u64(seed ^ (1 << 63));
        let mut setup = Setup::ordinary(seed);
        if scale == Scale::Large && rng.random_bool(0.15) {
            setup.timers = Timers::Default;
        }
        setup.pauses = scale == Scale::Large;
        let clients = if scale == Scale::Small { 1 } else { rng.random_range(1..=3) };
        let text_length = *[8, 1500, 300, 500].choose(&mut rng).unwrap();
        let key_counts = match scale {
            Scale::Small => 5..15,
            Scale::Large if rng.random_bool(0.15) => 1000..2500,
            Scale::Large => 30..200,
        };

        let steps = Vec::new();
        let mut plan = Self { setup, steps, clients, text_length, scale, key_counts, stores: Stores::Old, rng };
        plan.add_first_values();
        plan.add_migration();
        plan
    }

    fn add_first_values(&mut self) {
        let records = Step::CreateRecords { count: self.key_count() };
        let import = Step::Import { count: self.key_count() };
        self.steps.extend([Step::ChangeLinks, records, import, Step::AwaitBackgroundWork]);
    }

    fn add_migration(&mut self) {
        self.add_deploy(Stores::Both);
        self.add_stage(Step::Mirror);
        if self.scale == Scale::Large && self.rng.random_bool(0.5) {
            self.add_long_wait();
        }
        self.add_flip();
        if self.rng.random_bool(0.7) {
            self.add_stage(Step::RollBack);
            self.add_flip();
        }
        self.add_stage(Step::Seal);
        self.add_deploy(Stores::New);
    }

    fn add_deploy(&mut self, stores: Stores) {
        self.stores = stores;
        self.add_stage(Step::Deploy(stores));
    }

    fn add_flip(&mut self) {
        let canary = self.rng.random_range(0..NODES);
        let longest_soak = if self.scale == Scale::Small { 20 } else { 45 };
        let soak = SECOND * self.rng.random_range(10..longest_soak);
        self.add_stage(Step::Flip { canary, soak });
    }

    /// Adds a stage of the migration, and the routine work that follows it.
    fn add_stage(&mut self, stage: Step) {
        self.steps.push(stage);
        let most_chores = if self.scale == Scale::Small { 1 } else { 3 };
        for _ in 0..self.rng.random_range(0..=most_chores) {
            self.add_chore();
        }
        // A check takes time, so some stages must follow each other without one.
        if self.rng.random_bool(0.7) {
            self.steps.push(Step::Check);
        }
    }

    fn add_chore(&mut self) {
        let chore = match self.rng.random_range(0..12) {
            0..2 => Step::ChangeLinks,
            2 => Step::CreateRecords { count: self.key_count() },
            3..5 => Step::Import { count: self.key_count() },
            5..8 => Step::Export { node: self.rng.random_range(0..NODES) },
            8 if self.scale == Scale::Large => Step::Deploy(self.stores),
            9 if self.scale == Scale::Large => return self.add_long_wait(),
            _ => Step::Wait(SECOND * self.rng.random_range(1..30)),
        };
        self.steps.push(chore);
        if matches!(chore, Step::CreateRecords { .. } | Step::Import { .. }) && self.rng.random_bool(0.5) {
            self.steps.push(Step::AwaitBackgroundWork);
        }
    }

    /// Adds a wait that outlasts the tombstones, unless the removal window keeps them.
    fn add_long_wait(&mut self) {
        let tombstone_lifetime = match self.setup.timers {
            Timers::Cheap => TOMBSTONE_LIFETIME,
            Timers::Default => 300 * SECOND,
        };
        let percent = self.rng.random_range(110..200);
        self.steps.push(Step::Wait(tombstone_lifetime * percent / 100));
    }

    fn key_count(&mut self) -> usize {
        self.rng.random_range(self.key_counts.clone())
    }
}
