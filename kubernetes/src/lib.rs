//! Kubernetes Lease objects as a lease store.
