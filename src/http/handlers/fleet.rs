//! Collects a summary from every node, using the API addresses that members announce.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::health::state;
use super::members::membership;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::state::FleetCache;
use crate::http::types::{Fleet, FleetNode, MemberState, RingSummary, Summary};
use crate::node::{Node, RingHandle};
use crate::task;

/// Overall timeout for querying all nodes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a page waits for the query before it shows the previous result.
const PAGE_WAIT: Duration = Duration::from_millis(500);

/// Maximum concurrent requests.
const MAX_CONCURRENT: usize = 32;

/// How long a result is cached. Many pages may be open, and each one refreshes repeatedly.
const CACHE_TTL: Duration = Duration::from_secs(2);

/// The path requested from each node.
const PATH: &str = "/api/v1/summary";

/// Returns this node's summary.
pub(crate) async fn summary(call: Call) -> Result<Response, ApiError> {
    Ok(json(&summary_of(call.node())))
}

/// Returns the summaries of all nodes.
pub(crate) async fn fleet(call: Call) -> Result<Response, ApiError> {
    Ok(json(&*call.fleet.query(call.node()).await))
}

impl FleetCache {
    /// Queries all nodes, unless the cached result is fresh. Concurrent callers share one query.
    pub(crate) async fn query(&self, node: &Node) -> Arc<Fleet> {
        let _turn = self.query_lock.lock().await;
        if let Some(fleet) = self.fresh(node) {
            return fleet;
        }
        let deadline = tokio::time::Instant::now() + QUERY_TIMEOUT;
        let membership = membership(node);
        let (members, unseen) = (membership.members, membership.unseen);
        let live = |state| matches!(state, MemberState::Alive | MemberState::Suspect);
        let others = members.into_iter().filter(|member| member.name != node.gossip_name() && live(member.state));
        let asked = stream::iter(others).map(async |member| {
            let (summary, error) = match &member.api {
                None => (None, None),
                Some(url) => {
                    let answer = self.client.get_json::<Summary>(&node.config().http, url, PATH);
                    match tokio::time::timeout_at(deadline, answer).await {
                        Ok(Ok(summary)) => (Some(summary), None),
                        Ok(Err(error)) => (None, Some(error)),
                        Err(_) => (None, Some("did not respond in time".to_owned())),
                    }
                }
            };
            FleetNode { name: member.name, api: member.api, summary, error }
        });
        let mut nodes: Vec<FleetNode> = asked.buffer_unordered(MAX_CONCURRENT).collect().await;
        let own = summary_of(node);
        nodes.push(FleetNode { name: own.node.clone(), api: None, summary: Some(own), error: None });
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let wrong = describe_problems(&nodes);
        let fleet = Arc::new(Fleet { nodes, wrong, unseen });
        self.cached.store(Some(Arc::new((node.env().instant(), fleet.clone()))));
        fleet
    }

    /// Like `look`, but returns the previous result if the query is slow, so that a slow node does not delay a page.
    pub(crate) async fn query_or_cached(&self, node: &Node) -> Arc<Fleet> {
        if let Some(fleet) = self.fresh(node) {
            return fleet;
        }
        // The query continues after the timeout, so that the next page load can use its result.
        let (look, asking) = (self.clone(), node.clone());
        let looked = task::spawn(async move { look.query(&asking).await });
        if let Ok(Ok(fleet)) = tokio::time::timeout(PAGE_WAIT, looked).await {
            return fleet;
        }
        let before = self.cached.load_full().map(|said| said.1.clone());
        before.unwrap_or_else(|| {
            let own = summary_of(node);
            let own = FleetNode { name: own.node.clone(), api: None, summary: Some(own), error: None };
            Arc::new(Fleet {
                nodes: vec![own],
                wrong: vec!["still waiting for the other nodes to respond".to_owned()],
                unseen: None,
            })
        })
    }

    fn fresh(&self, node: &Node) -> Option<Arc<Fleet>> {
        let said = self.cached.load();
        let (at, fleet) = &**said.as_ref()?;
        (node.env().instant().saturating_duration_since(*at) < CACHE_TTL).then(|| fleet.clone())
    }
}

fn summary_of(node: &Node) -> Summary {
    let ring = |ring: &RingHandle| {
        let snapshot = ring.snapshot();
        RingSummary {
            name: ring.name().to_owned(),
            instances: snapshot.instances().len(),
            healthy: snapshot.heartbeats().filter(|(_, heartbeat)| heartbeat.fresh).count(),
            digest: format!("{:032x}", snapshot.digest()),
        }
    };
    Summary {
        node: node.id().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        state: state(node).to_owned(),
        store: node.migration().map_or_else(|| node.store().kind(), |status| status.primary),
        rings: node.rings().iter().map(ring).collect(),
        problems: node.problems(),
        preflight: node.preflight(),
    }
}

/// Describes the nodes that did not respond, and any disagreement about rings or stores.
fn describe_problems(nodes: &[FleetNode]) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    found.extend(nodes.iter().filter_map(|node| Some(format!("{} {}", node.name, node.error.as_ref()?))));
    let said: Vec<&Summary> = nodes.iter().filter_map(|node| node.summary.as_ref()).collect();
    let mut views = BTreeMap::<&str, BTreeMap<&str, Vec<&str>>>::new();
    for node in &said {
        for ring in &node.rings {
            views.entry(&ring.name).or_default().entry(&ring.digest).or_default().push(&node.node);
        }
    }
    for (ring, views) in views.into_iter().filter(|(_, views)| views.len() > 1) {
        let groups: Vec<String> = views.values().map(|names| names.join(", ")).collect();
        found.push(format!("the ring {ring} is not the same everywhere: {}", groups.join(" / ")));
    }
    let stores: BTreeSet<String> = said.iter().map(|node| node.store.to_string()).collect();
    if stores.len() > 1 {
        found.push(format!("the nodes read different stores: {}", stores.into_iter().collect::<Vec<_>>().join(", ")));
    }
    found
}

#[cfg(test)]
mod tests {
    use annulus_core::kv::StoreKind;

    use super::*;

    fn node(name: &str, digest: &str, store: StoreKind) -> FleetNode {
        let ring = RingSummary { name: "r".to_owned(), instances: 2, healthy: 2, digest: digest.to_owned() };
        let summary = Summary {
            node: name.to_owned(),
            version: String::new(),
            state: "ready".to_owned(),
            store,
            rings: vec![ring],
            problems: Vec::new(),
            preflight: None,
        };
        FleetNode { name: name.to_owned(), api: None, summary: Some(summary), error: None }
    }

    #[test]
    fn fleet_differences_are_reported_with_the_nodes_on_each_side() {
        use StoreKind::{Consul, Memberlist};
        assert!(describe_problems(&[node("a", "1", Memberlist), node("b", "1", Memberlist)]).is_empty());
        let silent = FleetNode { summary: None, error: Some("does not answer".to_owned()), ..node("d", "", Consul) };
        let found =
            describe_problems(&[node("a", "1", Consul), node("b", "2", Consul), node("c", "1", Memberlist), silent]);
        let expected = [
            "d does not answer",
            "the ring r is not the same everywhere: a, c / b",
            "the nodes read different stores: consul, memberlist",
        ];
        assert_eq!(found, expected);
    }
}
