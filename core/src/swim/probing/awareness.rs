//! The local health score (Lifeguard's "local health multiplier").
//!
//! A node that misses acks, gets no nacks from helpers that should be alive, or has to refute suspicions is probably
//! slow itself. Its score rises, and it waits longer before suspecting other members.
//!
//! Sources: Lifeguard, "LHA-Probe"; memberlist v0.6.0, awareness.go, `ApplyDelta` and `ScaleTimeout`.

/// A score from 0 (healthy) to `max − 1`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Awareness {
    score: u32,
    max: u32,
}

impl Awareness {
    /// Creates a score of 0. A `max` of 0 is treated as 1, which keeps the score at 0.
    pub(crate) fn new(max: u32) -> Self {
        Self { score: 0, max: max.max(1) }
    }

    pub(crate) fn score(self) -> u32 {
        self.score
    }

    pub(crate) fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    pub(crate) fn worsen(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(self.max - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_score_stays_between_zero_and_max_minus_one() {
        let mut health = Awareness::new(8);
        health.improve();
        assert_eq!(health.score(), 0);
        health.worsen(5);
        health.worsen(u32::MAX);
        assert_eq!(health.score(), 7);
        for _ in 0..7 {
            health.improve();
        }
        assert_eq!(health.score(), 0);
    }
}
