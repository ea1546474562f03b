//! Key hashing, token generation and the resolution of contested tokens.

mod balanced;
mod spread;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::{Rng, RngExt};
use sha2::{Digest, Sha256};

pub use self::balanced::balanced_tokens;
pub use self::spread::{SPREAD_INSTANCES, SPREAD_TOKENS, SPREAD_ZONES, spread_token_sets, spread_tokens};
use super::desc::{Desc, Instance, InstanceState};

/// How an instance generates its tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TokenGenerator {
    /// Uniformly distributed tokens that follow from the instance's id and the ring's key ([`derived_tokens`]). With 128
    /// tokens, an instance owns 75 % to 125 % of its fair share.
    #[default]
    Random,
    /// dskit's spread-minimizing tokens, derived from the instance and zone numbers ([`spread_tokens`]). If fewer than
    /// [`SPREAD_TOKENS`] tokens are configured, the instance uses the lowest ones, as in dskit. Those are not evenly
    /// spread.
    Spread {
        /// The instance's number, starting at 0.
        instance: u32,
        /// The index of the instance's zone among all zone names.
        zone: u32,
    },
    /// Tokens that take ranges from the instances with the largest share per token ([`balanced_tokens`]).
    Balanced {
        /// Whether each zone is balanced separately.
        zone_awareness: bool,
    },
}

impl TokenGenerator {
    /// Generates `count` more tokens for an instance, avoiding those in `taken`.
    pub(super) fn generate(
        self,
        count: usize,
        key: &str,
        (id, own): (&str, &Instance),
        ring: Option<&Desc>,
        taken: &BTreeSet<u32>,
        rng: &mut impl Rng,
    ) -> Vec<u32> {
        match self {
            Self::Random => derived_tokens(key, id).filter(|token| !taken.contains(token)).take(count).collect(),
            Self::Spread { instance, zone } => {
                let all = spread_tokens(instance, zone).into_iter();
                all.filter(|token| !taken.contains(token)).take(count).collect()
            }
            Self::Balanced { zone_awareness } => {
                let shares = |other: &Instance| {
                    other.state != InstanceState::Leaving && (!zone_awareness || other.zone == own.zone)
                };
                let others = ring.into_iter().flat_map(Desc::live);
                let others = others.filter(|(other, one)| ***other != *id && shares(one));
                balanced_tokens(count, &own.tokens, others.map(|(_, one)| &*one.tokens), taken, rng)
            }
        }
    }
}

/// Hashes a key into the token space with 32-bit FNV-1a. The key belongs to the first token after its hash.
///
/// All nodes of a ring must use the same hash function. An application with its own function can pass that hash to
/// lookups instead.
#[must_use]
pub fn key_hash(key: impl AsRef<[u8]>) -> u32 {
    key.as_ref().iter().fold(0x811C_9DC5, |hash: u32, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// Parses a key's hash, in decimal or in hexadecimal after `0x`.
///
/// # Errors
/// Returns a message that states the accepted forms and range.
pub fn parse_hash(text: &str) -> Result<u32, &'static str> {
    let hash = match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(digits) => u32::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+')),
        None => text.parse().ok(),
    };
    hash.ok_or("expected a whole number of 32 bits: 0 to 4294967295, or 0x0 to 0xffffffff")
}

/// Iterates without end over the distinct tokens of instance `id` in the ring with this store key. An instance takes the
/// first ones that are free, so it owns the same keys after a restart.
///
/// Block `n` of the sequence is the SHA-256 of the key's length, the key, the id and `n`, read as eight tokens. All
/// numbers are big-endian, and the length and `n` have 64 bits. Never change this, or an upgrade moves keys.
pub fn derived_tokens(key: &str, id: &str) -> impl Iterator<Item = u32> + use<> {
    let prefix = Sha256::new().chain_update((key.len() as u64).to_be_bytes()).chain_update(key).chain_update(id);
    let tokens = (0_u64..).flat_map(move |block| {
        let bytes: [u8; 32] = prefix.clone().chain_update(block.to_be_bytes()).finalize().into();
        let words = bytes.as_chunks::<4>().0;
        words.iter().map(|word| u32::from_be_bytes(*word)).collect::<Vec<_>>()
    });
    let mut seen = BTreeSet::new();
    tokens.filter(move |token| seen.insert(*token))
}

/// Returns `count` distinct, uniformly random tokens that are not in `taken`, sorted.
///
/// Returns fewer if the token space is exhausted.
pub fn random_tokens(count: usize, taken: &BTreeSet<u32>, rng: &mut impl Rng) -> Vec<u32> {
    let free = (1_u64 << 32).saturating_sub(taken.len() as u64);
    let count = usize::try_from(free).map_or(count, |free| count.min(free));
    let mut drawn = BTreeSet::new();
    while drawn.len() < count {
        let token = rng.random::<u32>();
        if !taken.contains(&token) {
            drawn.insert(token);
        }
    }
    drawn.into_iter().collect()
}

/// Returns all tokens claimed by instances other than `except`.
#[must_use]
pub fn taken_tokens(desc: &Desc, except: &str) -> BTreeSet<u32> {
    desc.live().filter(|(id, _)| ***id != *except).flat_map(|(_, instance)| instance.tokens.iter().copied()).collect()
}

/// Returns the owner of every token. For a contested token, a non-LEAVING instance wins, then the smallest id. The
/// result depends only on the entries, so it is the same on every node, including dskit nodes.
#[must_use]
pub fn owner_map(desc: &Desc) -> BTreeMap<u32, Arc<str>> {
    let claims = |leaving: bool| {
        let claimants = desc.live().filter(move |(_, one)| (one.state == InstanceState::Leaving) == leaving);
        claimants.flat_map(|(id, one)| one.tokens.iter().map(move |token| (*token, id)))
    };
    let mut owners = BTreeMap::new();
    // Visit the claims in order of precedence.
    for (token, id) in claims(false).chain(claims(true)) {
        owners.entry(token).or_insert_with(|| id.clone());
    }
    owners
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::desc::Instance;
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    #[test]
    fn key_hash_is_fnv_1a() {
        // Test vectors from the FNV reference implementation.
        assert_eq!(key_hash(""), 0x811c_9dc5);
        assert_eq!(key_hash("a"), 0xe40c_292c);
        assert_eq!(key_hash(b"foobar"), 0xbf9c_f968);
    }

    #[test]
    fn derived_tokens_are_the_same_in_every_release() {
        let tokens: Vec<u32> = derived_tokens("collectors/ring", "ingester-1").take(10).collect();
        assert_eq!(
            tokens,
            [
                0x1e53_d8fb,
                0xf7f3_9b1a,
                0x8c3d_e876,
                0xe138_5133,
                0x297a_e83e,
                0x08ba_68d8,
                0x27be_ac9e,
                0x8381_95cf,
                0x56f7_a7be,
                0x1936_e665
            ]
        );
        assert_ne!(derived_tokens("a", "bc").next(), derived_tokens("ab", "c").next());
    }

    #[test]
    fn random_tokens_are_sorted_distinct_and_free() {
        let mut rng = SmallRng::seed_from_u64(1);
        let taken = random_tokens(500, &BTreeSet::new(), &mut rng).into_iter().collect::<BTreeSet<_>>();
        assert_eq!(taken.len(), 500);
        // The same seed would generate the same tokens if they were not taken.
        let fresh = random_tokens(500, &taken, &mut SmallRng::seed_from_u64(1));
        assert_eq!(fresh.len(), 500);
        assert!(fresh.is_sorted_by(|a, b| a < b));
        assert!(fresh.iter().all(|token| !taken.contains(token)));
    }

    #[test]
    fn contested_token_goes_to_the_non_leaving_instance_then_the_smaller_id() {
        use InstanceState::{Active, Joining, Leaving};
        let lists: [(&[u32], InstanceState); 4] =
            [(&[1, 2, 3], Leaving), (&[2, 4], Joining), (&[3, 4], Active), (&[3], Leaving)];
        let mut desc = Desc::default();
        for (id, (tokens, state)) in ["a", "b", "c", "d"].into_iter().zip(lists) {
            desc.instances.insert(id.into(), Instance { tokens: tokens.into(), state, ..Instance::default() });
        }
        let owners: Vec<(u32, String)> =
            owner_map(&desc).into_iter().map(|(token, id)| (token, id.to_string())).collect();
        assert_eq!(owners, [(1, "a".into()), (2, "b".into()), (3, "c".into()), (4, "b".into())]);
    }
}
