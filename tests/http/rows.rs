//! The verdict, problems, routes, page and metrics of replicated rows.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use annulus::http::types::{Fleet, Health, RowSets, RowsHealth, RowsProgress, RowsStatus};
use annulus::http::{Api, Caller, Method, in_process};
use annulus::rows::{Replicated, Row as _};
use annulus::testing::{Cluster, RING};
use annulus_testkit::rows::{DiskState, MemoryDisk, TestRow};
use annulus_testkit::{api_request, page};
use http_body_util::BodyExt as _;
use serde::de::DeserializeOwned;
use serde_json::json;

const NAME: &str = "profiles";

/// Longer than the heartbeat timeout, after which a fault becomes a problem.
const LONG: Duration = Duration::from_secs(90);

type ByNode<T> = Rc<RefCell<BTreeMap<usize, T>>>;

struct Service {
    cluster: Cluster,
    disks: ByNode<MemoryDisk>,
    handles: ByNode<Replicated<TestRow>>,
}

impl Service {
    /// Starts nodes, of which those selected by `has_rows` run the rows.
    fn start(nodes: usize, has_rows: fn(usize) -> bool) -> Self {
        let disks = ByNode::<MemoryDisk>::default();
        let handles = ByNode::default();
        let builder = Cluster::builder(nodes)
            .build_with(move |number, node| if has_rows(number) { node.replicated_rows(RING, NAME) } else { node });
        let builder = builder.service({
            let disks = disks.clone();
            let handles = handles.clone();
            move |node, host| {
                let disk = disks.borrow_mut().entry(host.number()).or_default().clone();
                let handles = handles.clone();
                async move {
                    if has_rows(host.number()) {
                        let rows = Replicated::builder(&node.ring(RING).unwrap(), NAME).start(disk).await.unwrap();
                        handles.borrow_mut().insert(host.number(), rows);
                    }
                    node.closed().await;
                }
            }
        });
        Self { cluster: builder.start(), disks, handles }
    }

    fn healthy(nodes: usize) -> Self {
        let service = Self::start(nodes, |_| true);
        service.until_healthy();
        service
    }

    fn until_healthy(&self) {
        let is_healthy = || self.cluster.nodes().all(|node| node.verdict().health == Health::Healthy);
        self.cluster.until("all nodes are healthy", is_healthy);
    }

    fn disk(&self, number: usize) -> MemoryDisk {
        self.disks.borrow_mut().entry(number).or_default().clone()
    }

    fn rows(&self) -> Replicated<TestRow> {
        self.handles.borrow()[&0].clone()
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> T {
        let (code, body) = self.cluster.run(page(self.cluster.node(0), path));
        assert_eq!(code, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    fn status(&self) -> RowsStatus {
        self.get(&path(""))
    }

    fn post(&self, step: &str, body: &str) -> (u16, String) {
        self.cluster.run(api_request(self.cluster.node(0), Method::POST, &path(step), body))
    }

    /// Sends a request with one header. A remote client has no token.
    fn send(&self, method: Method, path: &str, header: [&'static str; 2], is_remote: bool) -> (u16, String) {
        let mut request = in_process(method, path, "").unwrap();
        request.headers_mut().insert(header[0], header[1].parse().unwrap());
        if is_remote {
            request.extensions_mut().insert(Caller { peer: [10, 0, 0, 9].into(), listener: [0, 0, 0, 0].into() });
        }
        self.cluster.run(async {
            let response = Api::new(self.cluster.node(0).clone()).handle(request).await;
            let code = response.status().as_u16();
            let body = response.into_body().collect().await.unwrap().to_bytes();
            (code, String::from_utf8(body.to_vec()).unwrap())
        })
    }

    fn ring_page(&self) -> String {
        self.send(Method::GET, &format!("/ring/{RING}"), ["accept", "text/html"], false).1
    }

    /// Returns the value of `annulus_rows_NAME` for the series that has `label`.
    fn metric(&self, name: &str, label: &str) -> Option<f64> {
        let metrics = self.cluster.run(page(self.cluster.node(0), "/metrics")).1;
        let start = format!("annulus_rows_{name}{{");
        let line = metrics.lines().find(|line| line.starts_with(&start) && line.contains(label))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    /// Returns the problems of the rows on all nodes.
    fn problems(&self) -> Vec<String> {
        let all = self.cluster.nodes().flat_map(|node| node.problems()).map(|problem| problem.to_string());
        all.filter(|problem| problem.starts_with("rows_")).collect()
    }

    #[track_caller]
    fn assert_verdict(&self, health: Health, sentence: &str) {
        let verdict = self.cluster.node(0).verdict();
        let of_ring = self.cluster.node(0).ring(RING).unwrap().verdict();
        assert_eq!([verdict.health, of_ring.health], [health; 2], "{verdict:?}");
        assert!(of_ring.summary.contains(sentence) && !verdict.starting, "{verdict:?}");
        assert_eq!(verdict.summary.contains("Writes work"), health == Health::Healthy, "{verdict:?}");
    }

    #[track_caller]
    fn assert_problem(&self, code: &str, cause: &str) {
        let problems = self.problems();
        let start = format!("{code} ({RING}/{NAME}): ");
        assert!(problems.first().is_some_and(|one| one.starts_with(&start) && one.contains(cause)), "{problems:?}");
    }
}

fn path(step: &str) -> String {
    format!("/api/v1/rings/{RING}/rows/{NAME}{step}")
}

#[test]
fn unfounded_rows_fail_and_a_refused_founding_names_its_obstacle() {
    let mut service = Service::start(2, |_| true);
    service.cluster.advance(LONG);
    service.assert_verdict(Health::Failing, "The rows profiles are not founded");
    service.assert_problem("rows_failing", "annulus rows found");
    let (code, text) = service.post("/found", "");
    assert!(code == 503 && text.contains('3'), "{code} {text}");

    service.cluster.add();
    service.until_healthy();
    assert_eq!(service.post("/found", "").0, 200);
}

#[test]
fn a_long_founding_returns_before_it_has_finished() {
    let mut service = Service::start(2, |_| true);
    (0..60).for_each(|tenant| service.disk(0).insert(&format!("tenant-{tenant}"), TestRow::many(1)));
    service.disk(2).set_latency(1, Duration::from_secs(1));
    service.cluster.add();
    service.cluster.until("the founding has begun", || service.status().health == RowsHealth::Founding);

    let finishes = || serde_json::from_str::<RowsProgress>(&service.post("/found", "").1).unwrap().finished;
    assert!(!finishes());
    service.disk(2).set_latency(1, Duration::ZERO);
    service.cluster.until("a repeated request reports the end", finishes);
}

#[test]
fn rows_in_an_unknown_state_do_not_look_healthy() {
    let service = Service::start(3, |number| number == 0);
    service.cluster.advance(LONG);
    assert_eq!(service.get::<RowSets>("/api/v1/rows").rows[0].health, RowsHealth::Unknown);
    service.assert_verdict(Health::Degraded, "The state of the rows profiles is unknown.");
    service.assert_problem("rows_failing", "not every instance has said");
}

#[test]
fn the_names_in_a_status_are_text_and_need_the_token() {
    const TENANT: &str = "<b>zebra";
    let service = Service::healthy(3);
    let rows = service.rows();
    let row = TestRow::new("alice", 1);
    service.cluster.run(rows.resize_shards(|sizes| _ = sizes.tenants.insert(TENANT.to_owned(), 3))).unwrap();
    for disk in (0..3).map(|number| service.disk(number)) {
        disk.insert(TENANT, [row.clone()]);
        assert!(disk.corrupt(TENANT, &row.key()));
    }
    service.cluster.run(rows.tenant(TENANT).get(row.key())).unwrap_err();
    service.cluster.advance(LONG);

    let page = service.ring_page();
    assert!(page.contains("&lt;b&gt;zebra") && !page.contains(TENANT), "{page}");
    for path in [&path(""), "/api/v1/rows", "/api/v1/fleet", "/api/v1/problems", "/", &format!("/ring/{RING}")] {
        for is_remote in [false, true] {
            let (code, body) = service.send(Method::GET, path, ["accept", "text/html"], is_remote);
            assert!(code == 200 && body.contains("zebra") != is_remote, "{path}: {code} {body}");
        }
    }
}

#[test]
fn steps_need_permission_and_rows_that_the_node_runs() {
    let service = Service::healthy(3);
    for step in ["/found", "/accept-loss"].map(path) {
        assert_eq!(service.send(Method::POST, &step, ["accept", "*/*"], true).0, 403);
        assert_eq!(service.send(Method::POST, &step, ["sec-fetch-site", "cross-site"], false).0, 403);
        assert_eq!(service.send(Method::GET, &step, ["accept", "*/*"], false).0, 405);
    }
    assert_eq!(service.post("/found", "").0, 200);
    let (code, text) = service.post("s/found", "");
    assert!(code == 404 && text.contains(&format!("it runs: profiles on ring {RING}")), "{text}");

    let without = Service::start(1, |_| false);
    assert!(without.get::<RowSets>("/api/v1/rows").rows.is_empty());
    assert_eq!(without.metric("health", ""), None);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_slow_join_shows_its_progress_and_raises_no_problem() {
        let mut service = Service::healthy(3);
        service.assert_verdict(Health::Healthy, "Writes work");
        assert_eq!(service.metric("changing", ""), Some(0.0));
        for disk in (0..3).map(|number| service.disk(number)) {
            (0..40).for_each(|tenant| disk.insert(&format!("tenant-{tenant}"), TestRow::many(4)));
        }
        service.disk(3).set_latency(1, Duration::from_millis(1500));
        service.cluster.add();

        let is_copying = || service.status().change.is_some_and(|change| change.rows_copied > 0);
        service.cluster.until("the joiner copies rows", is_copying);
        let fleet: Fleet = service.get("/api/v1/fleet");
        let change = fleet.rows[0].change.as_ref().unwrap();
        assert!(change.description == "node-3 joins" && change.waits_for.contains(&"node-3".to_owned()), "{change:?}");
        assert!(service.ring_page().contains("node-3 joins; "));
        assert_eq!(service.metric("changing", ""), Some(1.0));
        assert_eq!(service.metric("change_waits_for", "node-3"), Some(1.0));
        assert_eq!(service.metric("change_blocked", ""), Some(0.0));
        assert!(service.metric("change_copied", "").unwrap() > 0.0);

        service.cluster.until("the joiner has caught up", || {
            assert_eq!(service.problems(), [""; 0]);
            service.cluster.node(3).verdict().health == Health::Healthy
        });
        service.disk(3).set_latency(1, Duration::ZERO);
        assert_eq!(service.cluster.leave(3), [""; 0]);
        service.until_healthy();
        let metrics = service.cluster.run(page(service.cluster.node(0), "/metrics")).1;
        assert!(!metrics.lines().any(|line| line.contains("code=\"rows_") && !line.ends_with(" 0")), "{metrics}");
    }

    #[test]
    fn a_failing_disk_degrades_a_ring_whose_instances_are_all_alive() {
        let service = Service::healthy(3);
        assert_eq!([service.metric("may_stop", ""), service.metric("disk_needed", "")], [Some(1.0); 2]);
        service.disk(2).set_state(DiskState::Full);
        service.cluster.run(service.rows().tenant("shop").put(&TestRow::many(3))).unwrap();
        service.cluster.advance(Duration::from_secs(10));
        assert_eq!(service.metric("requests_total", r#"operation="put",outcome="success""#), Some(1.0));
        assert_eq!(service.metric("request_duration_seconds_count", "get"), Some(0.0));

        service.assert_verdict(Health::Degraded, "The rows profiles lack a copy on node-2");
        assert_eq!(service.cluster.node(0).verdict().next_command.as_deref(), Some("annulus rows status"));
        assert_eq!(service.problems(), [""; 0]);
        assert_eq!(service.metric("health", "degraded"), Some(1.0));
        assert_eq!(service.metric("members_lacking", ""), Some(1.0));
        assert_eq!(service.metric("may_stop", ""), Some(0.0));
        let page = service.ring_page();
        assert!(page.contains("must not stop now; its disk is needed") && page.contains("no space left"), "{page}");
        assert!(service.status().members.iter().all(|member| page.contains(&member.disk)), "{page}");

        service.cluster.advance(LONG);
        service.assert_problem("rows_degraded", "node-2: its store fails: no space left");
        assert_eq!(service.cluster.run(annulus_testkit::page(service.cluster.node(0), "/ready")).1, "ready");

        service.disk(2).set_state(DiskState::Working);
        service.until_healthy();
        service.cluster.until("the problems have ended", || service.problems().is_empty());
    }

    #[test]
    fn rows_on_lost_disks_fail_until_the_loss_is_accepted() {
        let mut service = Service::healthy(3);
        let disks: Vec<String> = service.status().members.into_iter().map(|member| member.disk).collect();
        let lost = json!({ "disks": disks[1..] }).to_string();
        let refusals = [
            (lost.as_str(), 409, "responds"),
            (r#"{"disks": []}"#, 409, "name the disks"),
            (r#"{"disks": ["node-1"]}"#, 409, "is not a disk id"),
            (r#"{"disk": "1"}"#, 400, "the body must be"),
        ];
        for (body, expected, reason) in refusals {
            let (code, text) = service.post("/accept-loss", body);
            assert!(code == expected && text.contains(reason), "{body}: {code} {text}");
        }

        for number in [1, 2] {
            service.cluster.kill(number);
            service.disks.borrow_mut().remove(&number);
        }
        service.cluster.restart(1);
        service.cluster.restart(2);
        service.cluster.advance(LONG);
        service.assert_verdict(Health::Failing, "Requests for the rows profiles can fail.");
        service.assert_problem("rows_failing", "annulus rows accept-loss");

        let (code, text) = service.post("/accept-loss", &lost);
        assert_eq!(code, 200, "{text}");
        assert!(serde_json::from_str::<RowsProgress>(&text).unwrap().finished, "{text}");
        service.until_healthy();
        assert_eq!(service.post("/accept-loss", &lost).0, 200, "the request can be repeated");
    }
}
