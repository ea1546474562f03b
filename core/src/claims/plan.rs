//! A placement by load, as claims carry it. All versions must compute the same hash.

use std::collections::BTreeMap;

use super::load::Load;
use crate::hash::mix;

/// The sizes of a plan's numbers, which must fit into the notes of a claim.
pub(crate) const GENERATION_BITS: u32 = 24;
pub(crate) const FLEET_BITS: u32 = 25;
pub(crate) const TAG_BITS: u32 = 18;

/// The published content of a [`Plan`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) generation: u32,
    /// The digest of the fleet for which the plan was made.
    pub(crate) fleet: u32,
    /// The shards that are not placed by count, each with the tag of its instance.
    pub(crate) exceptions: BTreeMap<u32, u32>,
    /// The shards' loads when the plan was made.
    pub(crate) loads: BTreeMap<u32, Load>,
}

/// A placement by load.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    hash: u64,
    content: Content,
}

impl From<Content> for Plan {
    fn from(content: Content) -> Self {
        let head = [content.generation, content.fleet, content.exceptions.len() as u32];
        let exceptions = content.exceptions.iter().flat_map(|(shard, tag)| [*shard, *tag]);
        let loads = content.loads.iter().flat_map(|(shard, load)| [*shard, load.0.into()]);
        let numbers = head.into_iter().chain(exceptions).chain(loads);
        let hash = numbers.fold(0, |hash, number| mix(hash ^ u64::from(number)));
        Self { hash, content }
    }
}

impl Plan {
    pub(crate) const fn content(&self) -> &Content {
        &self.content
    }

    pub(crate) const fn hash(&self) -> u64 {
        self.hash
    }
}
