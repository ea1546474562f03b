//! Kubernetes Lease objects as the lease store of Annulus's sharded actors and singletons.
//!
//! [moving-leases]: annulus::sharding#moving-leases
//!
#![doc = include_str!("../README.md")]

mod backend;
mod connection;
mod object;
mod permissions;
mod proxy;

use annulus::stores::backend::BackendError;

pub use self::backend::KubernetesBackend;

/// The reason why a [`KubernetesBackend`] could not be created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The kubeconfig or the pod's service account is missing or invalid.
    #[error(
        "cannot configure the Kubernetes client: {0}. In a pod, set `automountServiceAccountToken: true`; elsewhere, \
         check the kubeconfig"
    )]
    Config(BackendError),
    /// The account lacks permissions.
    #[error(
        "Kubernetes forbids {} on Leases in namespace {namespace:?}: {reason}. Apply the role.yaml of \
         annulus-kubernetes there, and set the pod's `serviceAccountName`",
        .verbs.join(", ")
    )]
    #[non_exhaustive]
    Forbidden {
        /// The namespace.
        namespace: String,
        /// The forbidden verbs, as a Role names them.
        verbs: Vec<&'static str>,
        /// The API server's reason for the first verb.
        reason: String,
    },
    /// The API server rejected a request for another reason, such as an invalid token or an unknown namespace.
    #[error(
        "Kubernetes rejects requests for Leases in namespace {namespace:?}: {reason}. Check the credentials and the \
         namespace"
    )]
    #[non_exhaustive]
    Rejected {
        /// The namespace.
        namespace: String,
        /// The API server's reason.
        reason: String,
    },
}

impl ConnectError {
    fn config(error: impl Into<BackendError>) -> Self {
        Self::Config(error.into())
    }
}
