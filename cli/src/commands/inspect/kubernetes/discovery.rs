//! Lists a fleet's pods, and reads the configuration of their processes.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use annulus_core::cold::{ColdSort as _, CollectMap as _};
use annulus_core::ring::fleet::without_random_suffix;
use annulus_core::wording::list;
use annulus_dskit::inspect::Report;
use anyhow::{anyhow, bail};

use super::cluster::Cluster;
use super::pod::{self, Pod};
use super::port::{PodPort, Reach};
use super::route::Route;
use crate::commands::inspect::context::Context;
use crate::commands::inspect::http::concurrently;
use crate::commands::inspect::process::{Found, Process, read_config};

/// Minimum timeout for listing the fleet's pods, because `kubectl` may have to log in first.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of skipped pods in the note. The JSON report has all of them.
const MAX_NAMES: usize = 20;

/// The processes that one listing of the pods selected.
#[derive(Default)]
pub(in crate::commands::inspect) struct Listing {
    pub(in crate::commands::inspect) found: Vec<Found>,
    /// The processes that cannot be contacted, by name, with the reason.
    pub(in crate::commands::inspect) failures: BTreeMap<String, String>,
    /// The names of the pods that do not appear to belong to the fleet.
    pub(in crate::commands::inspect) skipped: Vec<String>,
    /// The UIDs of the selected pods.
    uids: BTreeSet<String>,
}

impl Cluster {
    /// Lists the pods and reads the configuration of their processes. Fails if there is nothing to inspect.
    pub(in crate::commands::inspect) async fn discover(&self, context: &Context<'_>) -> anyhow::Result<Listing> {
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

        let mut listing = Listing { skipped, ..Listing::default() };
        let mut ports = Vec::new();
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
        let target = context.http.pod_target(name, port.clone());
        let mut errors = Vec::new();
        let mut routes = [Route::Proxy, Route::Forward];
        routes.cold_sort_by_key(|route| *route != self.preferred.get());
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
    pub(in crate::commands::inspect) async fn newcomers(&self, earlier: &Listing) -> BTreeMap<String, String> {
        let reason = "the pod was created during the observation; inspect again";
        match self.list().await {
            Ok((pods, _)) => {
                let new = pods.into_iter().filter(|pod| !earlier.uids.contains(&pod.metadata.uid));
                new.map(|pod| (pod.metadata.name, reason.to_owned())).collect_map()
            }
            Err(reason) => self.unlisted(reason).failures,
        }
    }

    /// Returns a listing that keeps the verdict from being safe.
    pub(in crate::commands::inspect) fn unlisted(&self, reason: String) -> Listing {
        Listing { failures: [(format!("namespace {}", self.namespace), reason)].into(), ..Listing::default() }
    }
}

/// Replaces each blamed instance ID or gossip name with the name of its pod.
pub(in crate::commands::inspect) fn blame_pods(report: &mut Report, processes: &[Process]) {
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
