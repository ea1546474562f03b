//! Presets for gossip and failure detection.
//!
//! `lan`, `wan` and `local` are memberlist's defaults. `grafana` is `lan` with the overrides that Mimir, Loki and Tempo
//! apply. The values come from [`SwimConfig`]'s presets. A key in the `memberlist` section overrides the profile for
//! that setting, and [`MemberlistConfig::settings`](super::MemberlistConfig::settings) returns the result.

use annulus_core::swim::SwimConfig;
use serde::{Deserialize, Serialize};
use strum::VariantNames;

/// A preset of gossip and failure detection settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, VariantNames)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Profile {
    /// For a single data centre. The default.
    #[default]
    Lan,
    /// For links with latencies of tens to hundreds of milliseconds.
    Wan,
    /// For development, with all nodes on one machine.
    Local,
    /// The settings of Mimir, Loki and Tempo, for a node that joins one of their clusters.
    Grafana,
}

impl Profile {
    /// Returns the profile's settings.
    #[doc(hidden)]
    #[must_use]
    pub fn settings(self) -> SwimConfig {
        match self {
            Self::Lan => SwimConfig::lan(),
            Self::Wan => SwimConfig::wan(),
            Self::Local => SwimConfig::local(),
            Self::Grafana => SwimConfig::grafana(),
        }
    }
}
