//! What an instance is told about its life in a ring.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ring::tokens::TokenGenerator;

/// The settings of one instance in one ring. [`LifecycleConfig::new`] has the defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LifecycleConfig {
    /// The instance's id: its key in the ring. It stays the same over restarts.
    pub id: String,
    /// Where others reach it, `host:port`.
    pub addr: String,
    /// Its failure domain; empty for none.
    pub zone: String,
    /// How many tokens it wants. Default 128.
    pub num_tokens: usize,
    /// How it chooses them. Default at random.
    pub generator: TokenGenerator,
    /// Versions of application features, by feature id, that it tells the others. Default none.
    pub versions: BTreeMap<u64, u64>,
    /// How often it writes a heartbeat; each pause is up to a tenth longer or shorter. Default 5 s; zero writes none.
    pub heartbeat_period: Duration,
    /// After how long without a heartbeat an instance counts as unhealthy. Default one minute.
    pub heartbeat_timeout: Duration,
    /// How long what others write may take to reach this node, where that is longer than a heartbeat timeout and
    /// period: with gossip, a few push/pulls, since a node whose name another one bears hears of it by those alone.
    /// Default zero.
    pub news_delay: Duration,
    /// How long it stays JOINING to see whether somebody else chose the same tokens. Default zero: not at all.
    pub observe_period: Duration,
    /// How long it stays PENDING before it takes tokens. Default zero.
    pub join_after: Duration,
    /// The instance that has to have tokens before it takes some, for five minutes at most. Default none.
    pub join_behind: Option<String>,
    /// How long a hand-over may take, if the application wants any: then it is told to fetch what it needs while it is
    /// JOINING, and to give away what it has while it is LEAVING ([`Output::HandOver`](super::Output::HandOver)).
    /// Default none.
    pub hand_over: Option<Duration>,
    /// How long it must have been ACTIVE, and shown by its own node's view of the ring, before it is ready. Default
    /// 15 s.
    pub min_ready_duration: Duration,
    /// How long it stays LEAVING before it is gone. Default zero.
    pub final_sleep: Duration,
    /// Whether it takes itself out of the ring at the end. If not, its entry stays as LEAVING, and a restart goes on
    /// with the same tokens. Default yes.
    pub unregister_on_shutdown: bool,
    /// The tokens of its last life, from the tokens file. They count only when the ring has no entry of it.
    pub tokens: Vec<u32>,
    /// Removes other instances whose heartbeat is older than this many heartbeat timeouts, as long as a majority of
    /// the ring, this instance included, is fresh, or something else shows that they are gone
    /// ([`Forget`](super::Forget)). Default 0: never.
    pub auto_forget_unhealthy_periods: u32,
}

impl LifecycleConfig {
    /// The defaults for an instance.
    #[must_use]
    pub fn new(id: impl Into<String>, addr: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            addr: addr.into(),
            zone: String::new(),
            num_tokens: 128,
            generator: TokenGenerator::Random,
            versions: BTreeMap::new(),
            heartbeat_period: Duration::from_secs(5),
            heartbeat_timeout: Duration::from_secs(60),
            news_delay: Duration::ZERO,
            observe_period: Duration::ZERO,
            join_after: Duration::ZERO,
            join_behind: None,
            hand_over: None,
            min_ready_duration: Duration::from_secs(15),
            final_sleep: Duration::ZERO,
            unregister_on_shutdown: true,
            tokens: Vec::new(),
            auto_forget_unhealthy_periods: 0,
        }
    }

    /// How long a sign of somebody else who writes our entry counts: until the next one must have come.
    #[must_use]
    pub fn rival_window(&self) -> Duration {
        (self.heartbeat_timeout + self.heartbeat_period).max(self.news_delay)
    }

    /// The age of a heartbeat from which an entry is forgotten, if any is.
    pub(super) fn forget_after(&self) -> Option<Duration> {
        let periods = self.auto_forget_unhealthy_periods;
        (periods > 0).then(|| self.heartbeat_timeout.saturating_mul(periods))
    }
}
