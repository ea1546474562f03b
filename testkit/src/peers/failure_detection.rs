//! Failure detection times in clusters of three.

use std::time::Duration;

use annulus_core::swim::SwimConfig;

use super::matrix::Scenario;

/// The times to detect a killed member, measured in three clusters of three members each.
#[derive(Debug)]
pub struct DetectionTimes {
    /// The time for two Annulus nodes to detect a killed peer.
    pub by_us: Duration,
    /// The time for two peers to detect a killed Annulus node.
    pub by_them: Duration,
    /// The time for two peers to detect a killed peer.
    pub among_them: Duration,
}

impl DetectionTimes {
    /// Records all three times, and checks the two that involve Annulus.
    ///
    /// # Panics
    /// If one is both much longer than the time among peers and longer than the protocol allows.
    pub fn assert_within_bound(&self, config: &SwimConfig, passed: impl Fn(Scenario, Duration)) {
        passed(Scenario::TheirDeath, self.by_us);
        passed(Scenario::OurDeath, self.by_them);
        passed(Scenario::DeathAmongThem, self.among_them);
        let bound = longest(config).max(2 * self.among_them);
        assert!(self.by_us <= bound && self.by_them <= bound, "{self:?}");
    }
}

/// Returns the protocol's worst case, tripled for busy machines. It assumes that the prober is in the middle of a probe
/// round, that its health score is degraded, and that the suspicion gets no confirmations.
fn longest(config: &SwimConfig) -> Duration {
    3 * config.probe_interval * (2 * 2 + 1 + config.suspicion_mult)
}
