//! `--namespace`: finds a fleet's pods, and reads them through the Kubernetes API server.
//!
//! | file | job |
//! |---|---|
//! | `kubectl.rs` | runs `kubectl proxy` on a private Unix socket |
//! | `api.rs` | requests to the API server |
//! | `tunnel.rs` | port forwarding |
//! | `pod.rs` | finds the programs and their HTTP ports in a pod's specification |
//! | `port.rs` | requests to a pod |
//! | `store.rs` | requests to Consul or etcd in the cluster |
//! | `config_map.rs` | finds and reads the ConfigMap of a runtime file |

mod api;
mod config_map;
mod kubectl;
mod pod;
mod port;
mod store;
mod tunnel;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use annulus_core::inspect::Report;
use annulus_core::ring::fleet::without_random_suffix;
use annulus_core::wording::list;
use anyhow::{anyhow, bail};

use self::api::Api;
pub(super) use self::config_map::ConfigMaps;
use self::kubectl::Kubectl;
use self::pod::Pod;
pub(super) use self::port::PodPort;
use self::port::Reach;
pub(super) use self::store::ClusterStore;
use super::Context;
use super::http::concurrently;
use super::process::{Found, Process, read_config};

const HEADING: &str = "Kubernetes";

/// Minimum timeout for listing the fleet's pods, because `kubectl` may have to log in first.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of skipped pods in the note. The JSON report has all of them.
const MAX_NAMES: usize = 20;

/// The options that select pods.
#[derive(Debug, clap::Args)]
pub(super) struct KubernetesArgs {
    /// Inspect the pods in this namespace, through kubectl.
    #[arg(long, value_name = "NAMESPACE", value_parser = namespace, help_heading = HEADING)]
    pub(super) namespace: Option<String>,
    /// Inspect exactly the pods that match this label selector. Default: the pods that appear to run Cortex, Mimir,
    /// Loki, Tempo or Annulus.
    #[arg(long, value_name = "SELECTOR", requires = "namespace", help_heading = HEADING)]
    selector: Option<String>,
    /// The kubectl context. Default: the current one.
    #[arg(long, value_name = "NAME", requires = "namespace", help_heading = HEADING)]
    context: Option<String>,
}

fn namespace(text: &str) -> Result<String, String> {
    let rule = "must have 1 to 63 lowercase letters, digits or hyphens";
    if is_dns_label(text) { Ok(text.to_owned()) } else { Err(rule.to_owned()) }
}

fn is_dns_label(text: &str) -> bool {
    (1..=63).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// The way in which the API server connects to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    /// HTTP to the pod's address, which a firewall or network policy can block.
    Proxy,
    /// TCP through the pod's kubelet.
    Forward,
}

impl Route {
    /// Adds the route's name to the reason for a failure.
    fn explain(self, reason: &str) -> String {
        match self {
            Self::Proxy => format!("through the API server's proxy: {reason}"),
            Self::Forward => format!("with port forwarding: {reason}"),
        }
    }
}

/// A connection to the cluster. Dropping it stops `kubectl`.
pub(super) struct Cluster {
    api: Api,
    namespace: String,
    selector: Option<String>,
    /// The route that last reached a pod. It is tried first, so that a blocked proxy does not delay every pod.
    preferred: Cell<Route>,
    _kubectl: Kubectl,
}

/// The processes that one listing of the pods selected.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) found: Vec<Found>,
    /// The processes that cannot be contacted, by name, with the reason.
    pub(super) failures: BTreeMap<String, String>,
    /// The names of the pods that do not appear to belong to the fleet.
    pub(super) skipped: Vec<String>,
    /// The UIDs of the selected pods.
    uids: BTreeSet<String>,
}

impl Cluster {
    /// Starts `kubectl`, without contacting the cluster. Returns `None` without `--namespace`.
    pub(super) async fn start(args: &KubernetesArgs, timeout: Duration) -> anyhow::Result<Option<Self>> {
        let Some(namespace) = args.namespace.clone() else { return Ok(None) };
        let kubectl = Kubectl::start(args.context.as_deref()).await?;
        let (api, preferred) = (Api::new(kubectl.socket(), timeout)?, Cell::new(Route::Proxy));
        Ok(Some(Self { api, namespace, selector: args.selector.clone(), preferred, _kubectl: kubectl }))
    }

    /// Lists the pods and reads the configuration of their processes. Fails if there is nothing to inspect.
    pub(super) async fn discover(&self, context: &Context<'_>) -> anyhow::Result<Listing> {
        context.contacts.announce("namespace", [self.namespace.clone()]);
        let (pods, skipped) = self.list().await.map_err(|reason| anyhow!(reason))?;
        match (&pods[..], &self.selector) {
            ([], Some(selector)) => bail!("no pod in namespace {} matches --selector {selector}", self.namespace),
            ([], None) => bail!(
                "no pod in namespace {} appears to run Cortex, Mimir, Loki, Tempo or Annulus; check the namespace and \
                 kubectl's context, or choose the pods with --selector",
                self.namespace
            ),
            _ => {}
        }
        let skipped: Vec<_> = skipped.into_iter().map(|pod| pod.metadata.name).collect();
        if !skipped.is_empty() {
            let names = list(&skipped, MAX_NAMES);
            context
                .contacts
                .note(&format!("skipping pods of other programs: {names}; if any uses a ring, pass --selector"));
        }

        let (mut listing, mut ports) = (Listing { skipped, ..Listing::default() }, Vec::new());
        for pod in pods.into_iter().map(Rc::new) {
            listing.uids.insert(pod.metadata.uid.clone());
            for (name, listener) in pod.listeners(context.options.http_port) {
                match listener {
                    Ok(listener) => ports.push((name, Rc::new(PodPort::new(self.api.clone(), pod.clone(), listener)))),
                    Err(reason) => drop(listing.failures.insert(name, reason)),
                }
            }
        }
        context.contacts.announce("pod", ports.iter().map(|(name, _)| name.clone()));
        listing.found = concurrently(ports.iter().map(|(name, port)| self.read(context, name, port))).await;
        if ports.iter().all(|(_, port)| port.reach.get() == Reach::Forbidden)
            && let Some((target, Err(reason))) = listing.found.first()
        {
            bail!("no pod may be read; for {} {}", target.url, crate::output::escape(reason));
        }
        Ok(listing)
    }

    /// Reads a process's configuration, and keeps the route that reached it for later requests.
    async fn read(&self, context: &Context<'_>, name: &str, port: &Rc<PodPort>) -> Found {
        let (target, mut errors) = (context.http.pod_target(name, port.clone()), Vec::new());
        let mut routes = [Route::Proxy, Route::Forward];
        routes.sort_by_key(|route| *route != self.preferred.get());
        for route in routes {
            port.route.set(route);
            match read_config(context, &target).await {
                Err(reason) if port.reach.get() != Reach::Reached => errors.push(route.explain(&reason)),
                result => {
                    self.preferred.set(route);
                    return (target, result);
                }
            }
        }
        (target, Err(errors.join("; ")))
    }

    /// Returns the selected pods and the skipped ones.
    async fn list(&self) -> Result<(Vec<Pod>, Vec<Pod>), String> {
        let api = self.api.with_timeout(self.api.timeout.max(LIST_TIMEOUT));
        let pods = api.pods(&self.namespace, self.selector.as_deref().unwrap_or_default()).await?;
        Ok(if self.selector.is_some() { (pods, Vec::new()) } else { pod::partition(pods) })
    }

    /// Lists the pods again. Returns a failure for each new pod, because the observation did not cover it.
    pub(super) async fn newcomers(&self, earlier: &Listing) -> BTreeMap<String, String> {
        let reason = "the pod was created during the observation; inspect again";
        match self.list().await {
            Ok((pods, _)) => {
                let new = pods.into_iter().filter(|pod| !earlier.uids.contains(&pod.metadata.uid));
                new.map(|pod| (pod.metadata.name, reason.to_owned())).collect()
            }
            Err(reason) => self.unlisted(reason).failures,
        }
    }

    /// Returns a listing that keeps the verdict from being safe.
    pub(super) fn unlisted(&self, reason: String) -> Listing {
        Listing { failures: [(format!("namespace {}", self.namespace), reason)].into(), ..Listing::default() }
    }
}

/// Replaces each blamed instance ID or gossip name with the name of its pod.
pub(super) fn blame_pods(report: &mut Report, processes: &[Process]) {
    let mut pods = BTreeMap::<&str, Vec<&str>>::new();
    // By default, a process is named after its pod. This also covers the pods that were not read.
    for process in &report.processes {
        pods.insert(&process.url, vec![process.url.as_str()]);
    }
    for Process { target, config, .. } in processes.iter().filter(|process| process.target.pod().is_some()) {
        let ids = config.process.rings.iter().filter_map(|ring| ring.instance_id.as_deref());
        for name in ids.chain([config.process.gossip.node_name.as_str()]) {
            pods.entry(name).or_default().push(&target.url);
        }
    }
    for blame in report.gates.iter_mut().map(|gate| &mut gate.blame).chain([&mut report.blame]) {
        let names = blame.iter().map(String::as_str).flat_map(|name| {
            pods.get(name).or_else(|| pods.get(without_random_suffix(name)?)).cloned().unwrap_or_else(|| vec![name])
        });
        *blame = BTreeSet::from_iter(names).into_iter().map(str::to_owned).collect();
    }
}
