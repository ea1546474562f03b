//! Runs episodes from the life of a fleet whose old store has been destroyed.
//!
//! An episode starts and ends with a complete fleet, no faults and resting clients. Every key is then read through
//! every node.

mod absences;
pub(crate) mod deploys;
mod no_packets;

use annulus::kv::StoreKind;
use anyhow::{Result, anyhow};
use rand::seq::SliceRandom as _;

use crate::fleet::{NODES, Setup};
use crate::world::World;

struct Episode {
    name: &'static str,
    /// Selects the seeds that run the episode.
    applies: fn(&Setup) -> bool,
    run: fn(&mut World) -> Result<()>,
}

const EPISODES: &[Episode] = &[
    // Half of the fleets that end in gossip, and a quarter of the others.
    Episode { name: "deploys", applies: |setup| setup.seed % 3 == 1, run: deploys::run },
    Episode { name: "no packets", applies: |setup| setup.new == StoreKind::Memberlist, run: no_packets::run },
    Episode { name: "absence", applies: |setup| setup.new == StoreKind::Memberlist, run: absences::run },
];

/// Runs the seed's episodes in a random order.
pub(crate) fn run(world: &mut World) -> Result<()> {
    let mut episodes: Vec<_> = EPISODES.iter().filter(|episode| (episode.applies)(&world.setup)).collect();
    episodes.shuffle(&mut world.rng);

    for Episode { name, run, .. } in episodes {
        world.note(format!("EPISODE {name}"));
        world.oracle.lock().count(format!("episode: {name}"));
        run(world).and_then(|()| audit(world)).map_err(|error| anyhow!("in the episode \"{name}\", {error}"))?;
    }
    Ok(())
}

fn audit(world: &mut World) -> Result<()> {
    (0..NODES).try_for_each(|number| world.audit(number))
}
