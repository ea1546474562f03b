//! Why an actor died.

use serde::{Deserialize, Serialize};

/// Why an actor died.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "message", rename_all = "lowercase")]
#[non_exhaustive]
pub enum Death {
    /// The actor panicked. Contains the panic message.
    Panic(String),
    /// The actor stopped itself while the node was still running.
    Stop,
    /// The supervisor restarted the actor because a sibling died too often.
    Sibling,
}

impl Death {
    /// Returns the label value used in `annulus_actor_restarts_total`.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Panic(_) => "panic",
            Self::Stop => "stop",
            Self::Sibling => "sibling",
        }
    }
}

impl std::fmt::Display for Death {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Panic(message) => write!(f, "it panicked: {message}"),
            Self::Stop => f.write_str("it stopped itself"),
            Self::Sibling => f.write_str("a sibling actor failed too often"),
        }
    }
}
