//! Configuration of an instance's lifecycle in a ring.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ring::name::RingName;
use crate::ring::tokens::TokenGenerator;

/// The settings of one instance in one ring. [`LifecycleConfig::new`] has the defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LifecycleConfig {
    /// The instance's id, which is its key in the ring. It must be stable across restarts.
    pub id: String,
    /// The ring's key in the store, from which tokens are derived. Default empty.
    pub key: String,
    /// The ring's name, if other rings may have its key by accident. Default none.
    pub name: Option<RingName>,
    /// The advertised address, as `host:port`.
    pub addr: String,
    /// The failure domain, or empty for none.
    pub zone: String,
    /// The number of tokens. Default 128.
    pub num_tokens: usize,
    /// How tokens are generated. Default random.
    pub generator: TokenGenerator,
    /// Advertised versions of application features, by feature id. Default none.
    pub versions: BTreeMap<u64, u64>,
    /// The interval between heartbeats, with ±10 % jitter. Zero disables heartbeats. Default 5 s.
    pub heartbeat_period: Duration,
    /// The heartbeat age at which an instance becomes unhealthy. Default one minute.
    pub heartbeat_timeout: Duration,
    /// How long other nodes' writes may take to arrive. Matters only if it exceeds the heartbeat timeout plus the
    /// heartbeat period. With gossip, use a few push/pull intervals, because nodes with the same name see each other's
    /// writes only by push/pull. Default zero.
    pub propagation_delay: Duration,
    /// How long the instance stays JOINING to detect token conflicts. Default zero, which skips the check.
    pub observe_period: Duration,
    /// How long the instance stays PENDING before it takes tokens. Default zero.
    pub join_after: Duration,
    /// An instance that must have tokens before this one takes any. The wait is limited to five minutes. Default none.
    pub join_behind: Option<String>,
    /// The time limit for a hand-over. If set, [`Output::HandOver`](super::Output::HandOver) asks the application to
    /// warm up while JOINING and to flush while LEAVING. Default none.
    pub hand_over: Option<Duration>,
    /// Whether a join proceeds when its hand-over exceeds the limit. Default `false`, which repeats the hand-over.
    pub joins_without_hand_over: bool,
    /// How long the instance must be ACTIVE and visible in its node's view of the ring before it is ready. Default 15
    /// s.
    pub min_ready_duration: Duration,
    /// How long the instance stays LEAVING before shutdown completes. Default zero.
    pub final_sleep: Duration,
    /// Whether the instance removes its entry on shutdown. If not, the entry stays LEAVING and a restart reuses its
    /// tokens. [`Input::SetUnregister`](super::Input::SetUnregister) overrides it. Default `true`.
    pub unregister_on_shutdown: bool,
    /// How long the node waits for the writes of a shutdown. Each write is retried for nearly half of this time, but
    /// for at least one heartbeat period. Default zero.
    pub leave_timeout: Duration,
    /// Tokens from the tokens file. Used only if the ring has no entry for the instance.
    pub tokens: Vec<u32>,
    /// The read-only flag saved by the previous run. Ignored if the flag in the instance's ring entry changed at the
    /// same time or later.
    pub read_only: bool,
    /// When `read_only` last changed, in Unix seconds. Default 0, for never.
    pub read_only_updated_timestamp: i64,
    /// Removes other instances whose heartbeat is older than this many heartbeat timeouts. This requires that a
    /// majority of the ring, counting this instance, has recent heartbeats, or other evidence that they are gone
    /// ([`Forget`](super::Forget)). Default 0, which disables removal.
    pub auto_forget_unhealthy_periods: u32,
}

impl LifecycleConfig {
    /// Returns the default settings for an instance.
    #[must_use]
    pub fn new(id: impl Into<String>, addr: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            key: String::new(),
            name: None,
            addr: addr.into(),
            zone: String::new(),
            num_tokens: 128,
            generator: TokenGenerator::Random,
            versions: BTreeMap::new(),
            heartbeat_period: Duration::from_secs(5),
            heartbeat_timeout: Duration::from_secs(60),
            propagation_delay: Duration::ZERO,
            observe_period: Duration::ZERO,
            join_after: Duration::ZERO,
            join_behind: None,
            hand_over: None,
            joins_without_hand_over: false,
            min_ready_duration: Duration::from_secs(15),
            final_sleep: Duration::ZERO,
            unregister_on_shutdown: true,
            leave_timeout: Duration::ZERO,
            tokens: Vec::new(),
            read_only: false,
            read_only_updated_timestamp: 0,
            auto_forget_unhealthy_periods: 0,
        }
    }

    /// Returns how long another process's write to this instance's entry counts as evidence of a duplicate id. If that
    /// process is running, it writes again within this time.
    #[must_use]
    pub fn rival_window(&self) -> Duration {
        (self.heartbeat_timeout + self.heartbeat_period).max(self.propagation_delay)
    }

    /// Returns the longest expected gap between two heartbeats. If another process with this instance's id is running,
    /// it writes the ring entry within this time.
    pub(super) fn rival_silence(&self) -> Duration {
        self.heartbeat_period.mul_f64(1.1) + Duration::from_secs(2)
    }

    /// Returns how long the process that keeps the instance's entry must be silent before a waiting one takes it over.
    pub(super) fn takeover_silence(&self) -> Duration {
        (2 * self.rival_silence()).max(self.propagation_delay)
    }

    /// Returns the heartbeat age at which other instances are removed, if auto-forget is enabled.
    pub(super) fn forget_after(&self) -> Option<Duration> {
        let periods = self.auto_forget_unhealthy_periods;
        (periods > 0).then(|| self.heartbeat_timeout.saturating_mul(periods))
    }
}
