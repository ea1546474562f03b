//! Reads Consul or etcd at a name in the cluster's DNS.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;

use annulus::stores::consul::ConsulOptions;
use annulus::stores::etcd::EtcdOptions;
use annulus_dskit::readers::{StoreOptions, StoreReader};
use serde::Deserialize;

use super::api::{Api, Refusal, url};
use super::cluster::{Cluster, is_dns_label};
use super::pod::PortReference;
use super::route::Route;
use super::tunnel::Tunnel;

/// A store in the cluster.
pub(crate) struct ClusterStore {
    api: Api,
    routes: Vec<StoreRoute>,
    /// The index of the route that worked last.
    preferred: Cell<usize>,
}

/// One way to reach the store.
struct StoreRoute {
    route: Route,
    place: Place,
    options: StoreOptions,
}

/// A port of a Service or a pod.
#[derive(Clone)]
struct Place {
    namespace: String,
    name: String,
    is_pod: bool,
    port: u16,
    /// The path before the store's routes, or empty.
    prefix: String,
}

#[derive(Deserialize)]
struct Service {
    spec: ServiceSpec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ServiceSpec {
    selector: BTreeMap<String, String>,
    ports: Vec<ServicePort>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ServicePort {
    port: u16,
    target_port: PortReference,
}

impl Cluster {
    /// Returns the store that the options name, or `None` if it is not in the cluster.
    ///
    /// An address from the command line (`is_given`) must contain `.svc`. A shorter name may mean another host on this
    /// machine's network, and that host's credentials must not reach the cluster.
    pub(crate) fn store(&self, options: &StoreOptions, is_given: bool) -> Option<ClusterStore> {
        let home = (!is_given).then_some(self.namespace.as_str());
        let mut routes = Vec::new();
        match options {
            StoreOptions::Consul(consul) => {
                let place = Place::parse(&consul.host, home)?;
                // The API server would neither verify Consul's certificate nor present the client's.
                if consul.tls.is_none() && !consul.host.to_ascii_lowercase().starts_with("https://") {
                    let proxied = ConsulOptions { host: url(&place.namespace, &place.proxy()), ..consul.clone() };
                    let options = StoreOptions::Consul(proxied);
                    routes.push(StoreRoute { route: Route::Proxy, place: place.clone(), options });
                }
                routes.push(StoreRoute { route: Route::Forward, place, options: options.clone() });
            }
            // The proxy does not carry gRPC.
            StoreOptions::Etcd(etcd) => {
                for endpoint in &etcd.endpoints {
                    let single = EtcdOptions { endpoints: vec![endpoint.clone()], ..etcd.clone() };
                    let place = Place::parse(endpoint, home)?;
                    routes.push(StoreRoute { route: Route::Forward, place, options: StoreOptions::Etcd(single) });
                }
            }
        }
        Some(ClusterStore { api: self.api.clone(), routes, preferred: Cell::new(0) })
    }
}

impl ClusterStore {
    /// Runs a request on one route after another, until it succeeds.
    pub(crate) async fn read<T>(&self, request: impl AsyncFn(&StoreReader) -> Result<T, String>) -> Result<T, String> {
        let mut errors = Vec::new();
        let routes = self.routes.iter().enumerate().cycle().skip(self.preferred.get()).take(self.routes.len());
        for (index, StoreRoute { route, place, options }) in routes {
            let reader =
                |socket: &Path| StoreReader::new(options.clone(), Some(socket)).map_err(|error| error.to_string());
            let attempt = async {
                if *route == Route::Forward {
                    let tunnel = place.tunnel(&self.api).await?;
                    return request(&reader(&tunnel.socket)?).await.map_err(|reason| tunnel.explain(reason));
                }
                match request(&reader(&self.api.socket)?).await {
                    Err(reason) => Err(place.refusal(&self.api).await.unwrap_or(reason)),
                    value => value,
                }
            };
            match attempt.await {
                Ok(value) => {
                    self.preferred.set(index);
                    return Ok(value);
                }
                Err(reason) => errors.push(route.explain(&reason)),
            }
        }
        errors.dedup();
        Err(errors.join("; "))
    }
}

impl Place {
    /// Parses `HOST:PORT` or a URL. With `home`, it also accepts the short names that a pod in that namespace can use.
    fn parse(address: &str, home: Option<&str>) -> Option<Self> {
        let url = if address.contains("://") { address.to_owned() } else { format!("http://{address}") };
        let url = reqwest::Url::parse(&url).ok()?;
        let labels: Vec<_> = url.domain()?.split('.').collect();
        let has_ordinal = |name: &str| name.rsplit_once('-').is_some_and(|(_, end)| end.parse::<u32>().is_ok());
        let (name, namespace, is_pod) = match labels[..] {
            [service, namespace, "svc", ..] => (service, namespace, false),
            [pod, _, namespace, "svc", ..] => (pod, namespace, true),
            [service] if service != "localhost" => (service, home?, false),
            [pod, _] if has_ordinal(pod) => (pod, home?, true),
            [service, namespace] if home.is_some() => (service, namespace, false),
            _ => return None,
        };
        let port = url.port_or_known_default()?;
        let prefix = url.path().trim_end_matches('/').to_owned();
        let is_valid = is_dns_label(name) && is_dns_label(namespace);
        is_valid.then(|| Self { namespace: namespace.to_owned(), name: name.to_owned(), is_pod, port, prefix })
    }

    /// Returns the resource through which the API server proxies requests.
    fn proxy(&self) -> String {
        let Self { name, port, prefix, .. } = self;
        format!("{}/{name}:{port}/proxy{prefix}", if self.is_pod { "pods" } else { "services" })
    }

    /// Returns the API server's reason for not proxying to Consul. The Consul client would attribute it to Consul.
    async fn refusal(&self, api: &Api) -> Option<String> {
        let request = api.request(&self.namespace, &format!("{}/v1/status/leader", self.proxy()));
        let refusal = Refusal::read(request.timeout(api.timeout).send().await.ok()?).await;
        refusal.is_from_api.then_some(refusal.reason)
    }

    /// Opens a tunnel to the pod, or to a ready pod of the Service.
    async fn tunnel(&self, api: &Api) -> Result<Tunnel, String> {
        let Self { namespace, name, port, .. } = self;
        if self.is_pod {
            return Tunnel::open(api, namespace, name, *port);
        }
        let Service { spec } = api.get(namespace, &format!("services/{name}")).await?;
        if spec.selector.is_empty() {
            return Err(format!("the Service {name} selects no pods"));
        }
        let target = spec.ports.iter().find(|one| one.port == *port).map(|one| &one.target_port);
        let target = target.ok_or_else(|| format!("the Service {name} has no port {port}"))?;
        let selector = Vec::from_iter(spec.selector.iter().map(|(label, value)| format!("{label}={value}")));
        let pods = api.pods(namespace, &selector.join(",")).await?;
        let ready = pods.iter().filter(|pod| pod.is_ready()).find_map(|pod| Some((pod, pod.port(target)?)));
        let (pod, port) = ready.ok_or_else(|| format!("the Service {name} has no ready pod"))?;
        Tunnel::open(api, namespace, &pod.metadata.name, port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_are_in_the_cluster_only_if_a_pod_uses_them() {
        let parse = |address, home| Place::parse(address, home).map(|at| format!("{}/{}", at.namespace, at.proxy()));
        for (address, expected) in [
            ("consul:8500", "home/services/consul:8500/proxy"),
            ("consul-server.consul:8500", "consul/services/consul-server:8500/proxy"),
            ("etcd-0.etcd:2379", "home/pods/etcd-0:2379/proxy"),
            ("http://consul.db.svc.cluster.local./kv/", "db/services/consul:80/proxy/kv"),
            ("etcd-0.etcd.db.svc:2379", "db/pods/etcd-0:2379/proxy"),
        ] {
            assert_eq!(parse(address, Some("home")).as_deref(), Some(expected));
            assert_eq!(parse(address, None).as_deref(), address.contains(".svc").then_some(expected));
        }
        for address in ["localhost:8500", "192.0.2.1:8500", "[::1]:8500", "consul.example.com:8500", "unix:///a", ""] {
            assert_eq!(parse(address, Some("home")), None, "{address}");
        }
    }
}
