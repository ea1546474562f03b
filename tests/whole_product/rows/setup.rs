//! The choices that hold for a whole seed.

use std::time::Duration;

use annulus::internal::Rule;
use annulus_testkit::rows::MemoryDisk;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::SECOND;

static ZONES: [&str; 4] = ["a", "b", "c", "d"];

/// The stores of the ring.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Stores {
    Gossip,
    Central,
    /// Both, beginning with the central one as the primary.
    Migrating,
}

/// A hardship to which a seed is devoted, in place of most changes of the layout.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Strain {
    FullDisks,
    SlowStores,
    LargeRows,
    Expiry,
    Snapshots,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) seed: u64,
    pub(super) stores: Stores,
    /// The episodes choose instances by zone, even if the ring has no zones.
    pub(super) zones: &'static [&'static str],
    pub(super) is_zone_aware: bool,
    /// The number of instances at the start.
    pub(super) instances: usize,
    pub(super) shard_size: usize,
    /// Whether the disks have rows in arbitrary places before the founding.
    pub(super) has_old_rows: bool,
    /// Whether one tenant has more rows than fit in a page.
    pub(super) has_large_tenant: bool,
    /// Whether nothing crashes, so that no request and no leave may fail.
    pub(super) is_orderly: bool,
    /// Whether some restarts change an instance's address.
    pub(super) relocates: bool,
    pub(super) max_link_delay: Duration,
    pub(super) max_disk_latency: Duration,
    /// The share of the disks that have the included store.
    pub(super) included: f64,
    pub(super) strain: Option<Strain>,
    pub(super) omitted: Option<Rule>,
    pub(super) compares_in_background: bool,
}

impl Setup {
    /// Returns six instances in three zones, on a central store.
    pub(super) fn plain(seed: u64) -> Self {
        Self {
            seed,
            stores: Stores::Central,
            zones: &ZONES[..3],
            is_zone_aware: true,
            instances: 6,
            shard_size: 0,
            has_old_rows: false,
            has_large_tenant: false,
            is_orderly: false,
            relocates: false,
            max_link_delay: SECOND / 200,
            max_disk_latency: SECOND / 200,
            included: 0.5,
            strain: None,
            omitted: None,
            compares_in_background: false,
        }
    }

    pub(super) fn of(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let is_zone_aware = seed % 3 != 2;
        let zones = if is_zone_aware && rng.random_ratio(1, 6) { 4 } else { 3 };
        let strain = match seed % 13 {
            3 => Some(Strain::Snapshots),
            5 => Some(Strain::Expiry),
            7 => Some(Strain::FullDisks),
            8 => Some(Strain::SlowStores),
            11 => Some(Strain::LargeRows),
            _ => None,
        };
        let fills_disks = strain == Some(Strain::FullDisks);
        let restores = strain == Some(Strain::Snapshots);
        Self {
            stores: [Stores::Migrating, Stores::Gossip, Stores::Migrating, Stores::Central][seed as usize % 4],
            zones: &ZONES[..zones],
            is_zone_aware,
            instances: zones + usize::from(rng.random_ratio(1, 3)),
            shard_size: *[0, 3].choose(&mut rng).filter(|_| !fills_disks && !restores).unwrap_or(&0),
            has_old_rows: rng.random(),
            has_large_tenant: seed % 17 == 10 || strain == Some(Strain::SlowStores),
            is_orderly: seed % 5 == 4 && !fills_disks && !restores && strain != Some(Strain::Expiry),
            relocates: rng.random(),
            max_link_delay: *[SECOND / 500, SECOND / 50, SECOND / 20].choose(&mut rng).unwrap(),
            max_disk_latency: *[SECOND / 200, SECOND / 25].choose(&mut rng).unwrap(),
            included: if fills_disks || restores { 1.0 } else { *[0.0, 0.5, 0.5, 1.0, 1.0].choose(&mut rng).unwrap() },
            strain,
            ..Self::plain(seed)
        }
    }

    pub(super) fn new_disk(&self, rng: &mut StdRng) -> MemoryDisk {
        let disk = if rng.random_bool(self.included) { MemoryDisk::included() } else { MemoryDisk::new() };
        if self.strain == Some(Strain::SlowStores) {
            disk.set_time_per_row(Duration::from_millis(15));
        }
        disk
    }

    /// Returns the time within which episodes must end.
    pub(super) fn time_limit(&self) -> Duration {
        if self.strain == Some(Strain::SlowStores) { 1200 * SECOND } else { 600 * SECOND }
    }

    /// Under faults, some leaves outlast this.
    pub(super) fn hand_over_timeout(&self) -> Duration {
        if self.is_orderly { 600 * SECOND } else { 20 * SECOND }
    }
}
