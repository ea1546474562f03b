//! The differences between Cortex, Mimir, Loki and Tempo: targets, rings, defaults and inheritance rules.

mod cortex;
mod loki;
mod mimir;
pub(super) mod tempo;

use super::rings::Ring;
use super::settings::Settings;
use annulus::internal::config::mapping::DskitSetting;

/// The program whose configuration is converted. For Cortex, see [`Converter::cortex`](super::Converter::cortex).
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum Program {
    /// Grafana Mimir. Input that configures `ingester.lifecycler` is treated as a Cortex configuration instead.
    Mimir,
    /// Grafana Loki.
    Loki,
    /// Grafana Tempo.
    Tempo,
}

impl Program {
    /// All variants.
    pub const ALL: [Self; 3] = [Self::Mimir, Self::Loki, Self::Tempo];

    pub(super) fn dialect(self) -> &'static Dialect {
        match self {
            Self::Mimir => &mimir::MIMIR,
            Self::Loki => &loki::LOKI,
            Self::Tempo => &tempo::TEMPO,
        }
    }
}

pub(super) use self::cortex::CORTEX;

/// One program's variant of the dskit configuration.
pub(super) struct Dialect {
    pub(super) name: &'static str,
    /// The program's rings, starting with the ingester ring.
    pub(super) rings: &'static [Ring],
    /// Values of `-target` that run several components, each with the list of those components.
    pub(super) groups: &'static [(&'static str, &'static [&'static str])],
    /// Targets that use none of the rings.
    pub(super) other_targets: &'static [&'static str],
    /// The flag and key of each setting outside the dskit blocks that affects rings. The flag may be empty.
    pub(super) switches: &'static [(&'static str, &'static str)],
    /// The section that has the older names of the `runtime_config` settings, if the program accepts them.
    pub(super) old_runtime_section: Option<&'static str>,
    /// The default store, for a ring whose configuration names none.
    pub(super) store: &'static str,
    /// The program's gossip defaults that differ from the `grafana` profile, by Annulus key.
    pub(super) gossip: &'static [(&'static str, &'static str)],
    /// Settings that only this program has in its `memberlist`, `kvstore` and ring blocks.
    pub(super) extra: Extra,
    /// Returns the target that the program runs if `-target` is not set.
    pub(super) default_target: fn(&Settings) -> &'static str,
    /// Adds the values that the program derives from other settings. Returns notes for the user to review.
    pub(super) derive: fn(&mut Settings) -> Vec<String>,
}

/// Additional settings, by block.
pub(super) struct Extra {
    pub(super) memberlist: &'static [DskitSetting],
    pub(super) store: &'static [DskitSetting],
    pub(super) ring: &'static [DskitSetting],
}

impl Dialect {
    /// Returns `true` if the program has this target.
    pub(super) fn has_target(&self, target: &str) -> bool {
        self.rings.iter().any(|ring| ring.component == target || ring.readers.contains(&target))
            || self.groups.iter().any(|(group, _)| *group == target)
            || self.other_targets.contains(&target)
    }
}

const NO_EXTRA: Extra = Extra { memberlist: &[], store: &[], ring: &[] };

/// The interfaces from which a program takes its gossip address. No input has this key; [`Dialect::derive`] sets it.
pub(super) const GOSSIP_INTERFACES: &str = "memberlist.advertise_interface_names";

const TOKENS: &str = "num_tokens";
const REPLICAS: &str = "replication_factor";
const FORGET: &str = "auto_forget_unhealthy_periods";
pub(super) const ONE_TOKEN: (&str, &str) = (TOKENS, "1");
const ONE_REPLICA: (&str, &str) = (REPLICAS, "1");
const FAST_HEARTBEAT: (&str, &str) = ("heartbeat_period", "5s");
const LZW: (&str, &str) = ("memberlist.compression", "lzw");

/// The components of Cortex and Mimir that send writes or queries to ingesters.
const INGESTER_CLIENTS: &[&str] = &["distributor", "querier", "ruler"];
