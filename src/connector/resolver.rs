//! Resolves host names, and lets a client move on to a host's next address.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use annulus_core::cold::ColdSort as _;
use annulus_core::kv::BoxFuture;
use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use parking_lot::Mutex;
use tower_service::Service;

use super::silent_dns::SilentDns;

/// The system's resolver, with a stable order of addresses for pinned hosts. Clones share that order.
#[derive(Clone, Default)]
pub(crate) struct Resolver(Arc<Mutex<BTreeMap<String, PinnedHost>>>);

#[derive(Default)]
struct PinnedHost {
    order: Vec<SocketAddr>,
    dns: SilentDns,
}

impl Resolver {
    /// Keeps the order of the addresses of `host`, even if DNS shuffles them. All connections then reach one server,
    /// so a failure can be attributed to it. Also detects that DNS does not respond for `host`.
    pub(crate) fn pin(&self, host: &str) {
        self.0.lock().entry(host.to_owned()).or_default();
    }

    /// Moves the first address of a pinned host to the end.
    pub(crate) fn rotate(&self, host: &str) {
        if let Some(pinned) = self.0.lock().get_mut(host).filter(|pinned| !pinned.order.is_empty()) {
            pinned.order.rotate_left(1);
        }
    }

    fn sort(&self, host: &str, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        if let Some(PinnedHost { order, .. }) = self.0.lock().get_mut(host) {
            addresses.cold_sort_by_key(|address| order.iter().position(|known| known == address).unwrap_or(usize::MAX));
            order.clone_from(&addresses);
        }
        addresses
    }
}

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let resolver = self.clone();
        let host = name.as_str().to_owned();
        let dns = self.0.lock().get(&host).map(|pinned| pinned.dns.clone());
        Box::pin(async move {
            let lookup = async move { GaiResolver::new().call(name).await.map(Vec::from_iter) };
            let addresses = match dns {
                Some(dns) => dns.run(&host, lookup).await?,
                None => lookup.await?,
            };
            Ok(resolver.sort(&host, addresses).into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pinned_host_changes_its_address_only_after_a_failure_or_a_removal() {
        let [a, b, c] = [1, 2, 3].map(|last| SocketAddr::from(([127, 0, 0, last], 0)));
        let resolver = Resolver::default();
        resolver.pin("consul");
        resolver.rotate("consul");
        assert_eq!(resolver.sort("consul", vec![a, b]), [a, b]);
        assert_eq!(resolver.sort("consul", vec![c, b, a]), [a, b, c]);
        resolver.rotate("consul");
        assert_eq!(resolver.sort("consul", vec![a, b, c]), [b, c, a]);
        assert_eq!(resolver.sort("consul", vec![a, c]), [c, a]);
        assert_eq!(resolver.sort("other", vec![a, c]), [a, c]);
    }
}
