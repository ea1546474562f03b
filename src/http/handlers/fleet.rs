//! Collects a summary from every node, using the API addresses that members announce.

pub(in crate::http) mod node_list;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_core::cold::ColdSort as _;
use annulus_core::migration::retirement::Retirement;
use annulus_core::ring::fleet::NodeState;
use futures_util::future::join;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use super::health::state;
use super::members::{membership, observers};
use super::rows;
use crate::actors::diagnostics::disclosure::Disclosure;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::state::{FleetCache, FleetQuery, PeerVerdict};
use crate::http::store_fields::{self, json_with_stores};
use crate::http::types::{Durability, Fleet, FleetNode, Health, MemberState, RingSummary, Summary, Verdict};
use crate::node::{Node, RingHandle, RingVerdict};
use crate::task;

/// Overall timeout for querying all nodes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a page waits for the query before it shows the previous result.
const PAGE_WAIT: Duration = Duration::from_millis(500);

/// Maximum concurrent requests.
const MAX_CONCURRENT: usize = 32;

/// How long a result is cached. Many pages may be open, and each one refreshes repeatedly.
const CACHE_TTL: Duration = Duration::from_secs(2);

/// Maximum age of the previous result that a page shows while a query is slow.
const MAX_STALE: Duration = Duration::from_secs(30);

/// The message that a page shows if the query is still running and no recent result is cached.
const PENDING: &str = "still waiting for the other nodes to respond";

/// The path requested from each node.
const PATH: &str = "/api/v1/summary";

/// The response to [`PATH`]: a node's summary, and the fields that a [`Fleet`] does not repeat for each node.
#[derive(Serialize, Deserialize)]
struct SummaryResponse {
    #[serde(flatten)]
    summary: Summary,
    durability: Option<Durability>,
    /// Whether the texts that can name keys are hidden (`http.protect_values`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    values_hidden: bool,
    verdict: Verdict,
}

/// Returns this node's summary.
pub(crate) async fn summary(call: Call) -> Result<Response, ApiError> {
    let node = call.node();
    let disclosure = call.disclosure();
    let response = SummaryResponse {
        summary: disclosed(summary_of(node), disclosure),
        durability: node.durability(),
        values_hidden: disclosure.hides_values(),
        verdict: node.verdict_with(disclosure),
    };
    Ok(json_with_stores(&call, &response))
}

/// Returns the summaries of all nodes.
pub(crate) async fn fleet(call: Call) -> Result<Response, ApiError> {
    let (query, ()) = join(call.shared.fleet.query(call.node()), rows::survey(call.node())).await;
    let fleet = call.shared.fleet.evaluate(call.node(), &query, call.disclosure());
    let stores_of = |one: &FleetNode| one.summary.as_ref().map(Summary::stores).unwrap_or_default();
    let stores: Vec<_> = fleet.nodes.iter().map(stores_of).collect();
    if !store_fields::has_custom(&stores.concat()) {
        return Ok(json(&fleet));
    }
    let mut response = serde_json::json!(fleet);
    for (index, stores) in stores.iter().enumerate() {
        store_fields::complete(&mut response["nodes"][index]["summary"], stores);
    }
    Ok(json(&response))
}

impl FleetCache {
    /// Queries all nodes, unless the cached result is fresh. Concurrent callers share one query.
    ///
    /// The result can name keys, so pass it through [`FleetCache::evaluate`] before it is shown.
    pub(crate) async fn query(&self, node: &Node) -> Arc<FleetQuery> {
        let _turn = self.query_lock.lock().await;
        if let Some(fleet) = self.fresh(node) {
            return fleet;
        }
        let deadline = tokio::time::Instant::now() + QUERY_TIMEOUT;
        let membership = membership(node);
        let members = membership.members;
        let unseen = membership.unseen;
        let live = |state| matches!(state, MemberState::Alive | MemberState::Suspect);
        let others = members.into_iter().filter(|member| member.name != node.gossip_name() && live(member.state));
        let asked = stream::iter(others).map(async |member| {
            let (response, error) = match &member.api {
                None => (None, None),
                Some(url) => {
                    let answer = self.client.get_json::<SummaryResponse>(&node.config().http, url, PATH);
                    match tokio::time::timeout_at(deadline, answer).await {
                        Ok(Ok(response)) => match wrong_responder(node, &member.name, &response.summary) {
                            None => (Some(response), None),
                            error => (None, error),
                        },
                        Ok(Err(error)) => (None, Some(error)),
                        Err(_) => (None, Some("did not respond in time".to_owned())),
                    }
                }
            };
            (FleetNode { name: member.name, api: member.api, summary: None, error }, response)
        });
        let responses: Vec<_> = asked.buffer_unordered(MAX_CONCURRENT).collect().await;

        let mut nodes = Vec::new();
        let mut verdicts = Vec::new();
        let mut durability = BTreeMap::new();
        durability.extend(node.durability().map(|own| (node.id().to_owned(), own)));
        for (mut peer, response) in responses {
            if let Some(response) = response {
                durability.extend(response.durability.map(|theirs| (response.summary.node.clone(), theirs)));
                let SummaryResponse { verdict, values_hidden, .. } = response;
                verdicts.push(PeerVerdict { name: peer.name.clone(), verdict, values_hidden });
                peer.summary = Some(response.summary);
            }
            nodes.push(peer);
        }
        self.peer_rings.store(Arc::new(unhealthy_rings(verdicts.iter().map(|peer| &peer.verdict))));
        let worst = verdicts.into_iter().max_by_key(|peer| (rank(&peer.verdict), Reverse(peer.name.clone())));
        self.worst_peer.store(worst.map(Arc::new));
        let own = summary_of(node);
        nodes.push(FleetNode { name: own.node.clone(), api: None, summary: Some(own), error: None });
        nodes.cold_sort_by(|a, b| a.name.cmp(&b.name));
        let wrong = describe_problems(&nodes);
        let fleet = Arc::new(FleetQuery { nodes, wrong, unseen, durability });
        self.cached.store(Some(Arc::new((node.env().instant(), fleet.clone()))));
        fleet
    }

    /// Like `query`, but returns the previous result if the query is slow, so that a slow node does not delay a page.
    pub(crate) async fn query_or_cached(&self, node: &Node) -> Arc<FleetQuery> {
        if let Some(fleet) = self.fresh(node) {
            return fleet;
        }
        // The query continues after the timeout, so that the next page load can use its result.
        let look = self.clone();
        let asking = node.clone();
        let looked = task::spawn(async move { look.query(&asking).await });
        if let Ok(Ok(fleet)) = tokio::time::timeout(PAGE_WAIT, looked).await {
            return fleet;
        }
        self.younger_than(MAX_STALE, node).unwrap_or_else(|| {
            let own = summary_of(node);
            let own = FleetNode { name: own.node.clone(), api: None, summary: Some(own), error: None };
            Arc::new(FleetQuery { nodes: vec![own], wrong: vec![PENDING.to_owned()], ..FleetQuery::default() })
        })
    }

    /// Completes the result of a query with the fleet's verdict and the list of all its nodes.
    pub(crate) fn evaluate(&self, node: &Node, query: &FleetQuery, disclosure: Disclosure) -> Fleet {
        let FleetQuery { mut nodes, wrong, unseen, durability } = query.clone();
        if disclosure.hides_values() {
            for one in &mut nodes {
                one.summary = one.summary.take().map(|summary| disclosed(summary, disclosure));
            }
        }

        let mut verdict = self.verdict(node, query, disclosure);
        let roster = node_list::list(node, &nodes, &verdict);
        // Unlike a ring's verdict, the list also matches members that are not named after their instance.
        let unreachable = roster.iter().find(|one| one.state == NodeState::Unreachable);
        degrade(&mut verdict, unreachable.map(|one| format!("{} is unreachable, and lookups still return it", one.id)));
        verdict.notices.extend(node_list::unchecked_settings(node, &roster));
        let rows = rows::statuses(node, disclosure);
        Fleet { nodes, wrong, unseen, roster, durability, verdict, observers: observers(node), rows }
    }

    /// Lists the uses of the old store, unless the cached list is fresh. Concurrent callers share one scan.
    pub(crate) async fn retirement(&self, node: &Node) -> Option<Retirement> {
        let mut cached = self.retirement.lock().await;
        if cached.as_ref().is_none_or(|(at, _)| node.env().instant().saturating_duration_since(*at) >= CACHE_TTL) {
            let found = node.retirement().await?;
            *cached = Some((node.env().instant(), found));
        }
        cached.as_ref().map(|(_, found)| found.clone())
    }

    /// Returns the health verdict of the whole fleet. This is this node's own verdict, unless the other nodes' results
    /// in `fleet` show something worse.
    fn verdict(&self, node: &Node, fleet: &FleetQuery, disclosure: Disclosure) -> Verdict {
        let mut verdict = node.verdict_with(disclosure);
        if fleet.wrong == [PENDING] {
            return verdict;
        }
        let peer_rings = self.peer_rings.load();
        verdict
            .rings
            .extend(peer_rings.iter().filter(|one| node.rings().iter().all(|own| own.name() != one.ring)).cloned());
        if let Some(peer) = self.worst_peer.load().as_deref().filter(|peer| rank(&peer.verdict) > rank(&verdict)) {
            let worse = &peer.verdict;
            let disclosure = if peer.values_hidden { Disclosure::Everything } else { disclosure };
            verdict.health = worse.health;
            verdict.starting = worse.starting;
            verdict.summary = format!("On {}: {}", peer.name, disclosure.text(worse.summary.clone()));
            verdict.next_command = Some("annulus status".to_owned());
        }
        degrade(&mut verdict, fleet.wrong.first().cloned());
        verdict
    }

    fn fresh(&self, node: &Node) -> Option<Arc<FleetQuery>> {
        self.younger_than(CACHE_TTL, node)
    }

    fn younger_than(&self, age: Duration, node: &Node) -> Option<Arc<FleetQuery>> {
        let said = self.cached.load();
        let (at, fleet) = &**said.as_ref()?;
        (node.env().instant().saturating_duration_since(*at) < age).then(|| fleet.clone())
    }
}

/// Makes a healthy verdict degraded if another node has a fault.
fn degrade(verdict: &mut Verdict, fault: Option<String>) {
    if let Some(fault) = fault.filter(|_| verdict.health == Health::Healthy) {
        verdict.health = Health::Degraded;
        verdict.summary = format!("This node is healthy, but {fault}.");
        verdict.next_command = Some("annulus status".to_owned());
    }
}

/// Returns, for each ring that some node reports as unhealthy, the worst verdict reported. Sorted by ring name.
fn unhealthy_rings<'a>(verdicts: impl Iterator<Item = &'a Verdict>) -> Vec<RingVerdict> {
    let mut rings: Vec<_> =
        verdicts.flat_map(|verdict| &verdict.rings).filter(|ring| ring.health != Health::Healthy).collect();
    rings.cold_sort_by_key(|&ring| (&ring.ring, Reverse((ring.health, ring.dead_instances))));
    rings.dedup_by(|later, first| later.ring == first.ring);
    rings.into_iter().cloned().collect()
}

/// Returns an error if the query for the member `name` was answered by another live member.
fn wrong_responder(node: &Node, name: &str, summary: &Summary) -> Option<String> {
    let responder = summary.node.as_str();
    let is_member = node.members().find(responder).is_some_and(|member| member.is_live());
    (is_member && responder != name).then(|| {
        format!(
            "advertises an address at which {responder} responds; unless that node has just replaced it, check its \
             memberlist.advertise_addr and http.advertise"
        )
    })
}

/// Orders verdicts from best to worst.
const fn rank(verdict: &Verdict) -> (Health, bool) {
    (verdict.health, !verdict.starting)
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
        store: node.migration().map_or_else(|| node.store().name(), |status| status.primary),
        rings: node.rings().iter().map(ring).collect(),
        problems: node.problems(),
        preflight: node.preflight(),
    }
}

fn disclosed(summary: Summary, disclosure: Disclosure) -> Summary {
    let problems = disclosure.problems(summary.problems);
    let preflight = summary.preflight.map(|preflight| disclosure.preflight(preflight));
    Summary { problems, preflight, ..summary }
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
    let stores: BTreeSet<String> =
        nodes.iter().filter_map(|node| Some(node.summary.as_ref()?.store.to_string())).collect();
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
            store: store.into(),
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
