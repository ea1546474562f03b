//! One instance's tokens, with a table that finds the next token after a key in constant time.

use std::sync::Arc;

use super::claims::Claims;
use crate::ring::lookup::ring_instance::RingInstance;

/// The number of tokens that a search compares with the key. A part of the token space rarely has more.
const WINDOW: usize = 4;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct TokenList {
    /// Sorted, and normally shared with the instance.
    tokens: Arc<[u32]>,
    /// Divides the token space into as many equal parts as there are tokens. For each part, holds an index in `tokens`
    /// before which all tokens precede the part.
    starts: Box<[u16]>,
    /// The sorted tokens that another instance owns in the whole ring.
    lost: Box<[u32]>,
}

impl TokenList {
    pub(super) fn new(number: u32, instance: &RingInstance, claims: &Claims) -> Self {
        let mut tokens = instance.tokens.clone();
        if !tokens.is_sorted() {
            Arc::make_mut(&mut tokens).sort_unstable();
        }
        let last_start = tokens.len().saturating_sub(WINDOW).min(usize::from(u16::MAX));
        let mut start = 0;
        let starts = (0..tokens.len()).map(|part| {
            while start < last_start && part_of(tokens[start], tokens.len()) < part {
                start += 1;
            }
            start as u16
        });
        let starts = starts.collect();
        let lost = match claims.owned(number) == tokens.len() {
            true => Box::default(),
            false => tokens.iter().copied().filter(|token| claims.owner(*token) != Some(number)).collect(),
        };
        Self { tokens, starts, lost }
    }

    /// Returns the first token after `key`, wrapping around the ring.
    #[inline(always)]
    pub(super) fn next_after(&self, key: u32) -> Option<u32> {
        let start = usize::from(*self.starts.get(part_of(key, self.starts.len()))?);
        // Count without branches, because a key's position is unpredictable.
        let window = self.tokens[start..].first_chunk::<WINDOW>();
        let next = window.and_then(|window| window.get(window.iter().filter(|token| **token <= key).count()));
        next.copied().or_else(|| self.all_after(key).next())
    }

    /// Iterates over the tokens, starting after `key` and wrapping around the ring once.
    pub(super) fn all_after(&self, key: u32) -> impl Iterator<Item = u32> {
        let (before, behind) = self.tokens.split_at(self.tokens.partition_point(|token| *token <= key));
        behind.iter().chain(before).copied()
    }

    pub(super) fn contains(&self, token: u32) -> bool {
        self.tokens.binary_search(&token).is_ok()
    }

    /// Returns `true` if another instance owns this token in the whole ring.
    #[inline(always)]
    pub(super) fn has_lost(&self, token: u32) -> bool {
        self.lost.binary_search(&token).is_ok()
    }
}

/// Returns which of this many equal `parts` of the token space contains `key`.
#[inline(always)]
fn part_of(key: u32, parts: usize) -> usize {
    ((u64::from(key) * parts as u64) >> u32::BITS) as usize
}
