//! The settings at each step of a label rollout (docs/labels.md).

/// A step of the rollout of a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Step 0: before the rollout.
    Before,
    /// Step 1, permissive variant: send no label, accept any.
    AcceptAll,
    /// Step 1, strict variant: send no label, also accept the cluster's label.
    AcceptNamed,
    /// Step 2, permissive variant: send the label, accept any.
    SendAll,
    /// Step 2, strict variant: send the label, also accept unlabelled traffic.
    SendNamed,
    /// Step 3: send the label and accept no other.
    Verify,
}

impl Step {
    /// Returns the label sent at this step by a cluster whose final label is `own`.
    pub fn sends(self, own: &str) -> &str {
        if matches!(self, Self::Before | Self::AcceptAll | Self::AcceptNamed) { "" } else { own }
    }

    /// Whether other labels are refused.
    pub fn verifies(self) -> bool {
        !matches!(self, Self::AcceptAll | Self::SendAll)
    }

    /// Returns the label accepted in addition to the one that is sent.
    pub fn also_accepts(self, own: &str) -> Option<&str> {
        match self {
            Self::AcceptNamed => Some(own),
            Self::SendNamed => Some(""),
            _ => None,
        }
    }
}
