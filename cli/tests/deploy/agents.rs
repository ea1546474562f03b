//! Runs the manifests' pods as `annulus agent` processes on loopback ports, with the command line, environment and
//! files that a kubelet would provide.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_testkit::cluster::agent::{Agent, AgentBuilder, annulus_command};
use annulus_testkit::cluster::manifests::{Pod, Rendered};
use annulus_testkit::wait_until;
use serde_json::Value;
use tempfile::TempDir;

use crate::manifests::{SECRETS, restarts};

/// Timeout for waiting on any automatic action of the nodes.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Overrides with short timings for the test. Addresses are set at each start.
const HERE: [&str; 6] = [
    "memberlist.profile=local",
    "memberlist.bind_addr=127.0.0.1",
    "memberlist.bind_port=0",
    "http.listen=127.0.0.1:0",
    "rings.0.min_ready_duration=0s",
    "rings.0.heartbeat_period=1s",
];

/// The pods of the most recently applied manifests.
pub(crate) struct Cluster<'a> {
    applied: Option<&'a Rendered>,
    agents: Vec<Agent>,
    /// The parent of each pod's directories, which survive restarts.
    root: TempDir,
    /// Settings for all pods, with the old store's address.
    settings: Vec<String>,
}

impl<'a> Cluster<'a> {
    pub(crate) fn new(settings: &[String]) -> Self {
        let settings = settings.to_vec();
        Self { applied: None, agents: Vec::new(), root: tempfile::tempdir().unwrap(), settings }
    }

    /// Simulates `kubectl apply -k` and `deploy/kubernetes/roll`. Files change under running pods. Pods whose template
    /// changed restart one at a time, each after all pods are ready again.
    pub(crate) async fn apply(&mut self, wanted: &'a Rendered) {
        let restart = self.applied.is_none_or(|applied| restarts(applied, wanted));
        for pod in wanted.pods("127.0.0.1", &BTreeMap::from(SECRETS)) {
            let pod = self.placed(pod);
            if !restart {
                pod.write();
                continue;
            }
            let again = self.stop(&pod.name);
            self.start(&pod).await;
            if again {
                self.complete(&wanted.folder).await;
            }
        }
        self.applied = Some(wanted);
        self.complete(&wanted.folder).await;
    }

    /// Returns the pod with its file paths rewritten to lie under its own directory in `root`.
    pub(crate) fn placed(&self, pod: Pod) -> Pod {
        let folder = self.root.path().join(&pod.name);
        pod.below(&folder)
    }

    /// Stops a pod's process gracefully. Returns whether it had one.
    pub(crate) fn stop(&mut self, pod: &str) -> bool {
        let Some(at) = self.agents.iter().position(|agent| agent.id == pod) else { return false };
        let mut agent = self.agents.remove(at);
        agent.child.signal("TERM");
        let status = agent.child.wait_for_exit(WAIT_TIMEOUT);
        assert_eq!(status, Some(0), "{pod} did not exit cleanly: {}", agent.log());
        true
    }

    /// Returns whether a pod is ready, or `None` if it has no process.
    pub(crate) async fn is_ready(&self, pod: &str) -> Option<bool> {
        Some(self.agents.iter().find(|agent| agent.id == pod)?.is_ready().await)
    }

    /// Starts a pod returned by [`placed`](Self::placed), and waits until it listens.
    pub(crate) async fn start(&mut self, pod: &Pod) {
        pod.write();
        let folder = self.root.path().join(&pod.name);
        std::fs::create_dir_all(folder.join("var/lib/annulus")).unwrap();
        let seeds: Vec<_> = self.agents.iter().filter_map(|agent| agent.gossip.clone()).collect();
        // Override any configured seeds, because there is no cluster DNS here.
        let seeds = (pod.files.values().any(|text| text.contains("join_members:")))
            .then(|| format!("memberlist.join_members={}", seeds.join(",")));
        let settings = HERE.iter().map(|one| (*one).to_owned()).chain(self.settings.clone()).chain(seeds);
        let mut command = annulus_command();
        command.args(&pod.arguments).args(settings.flat_map(|setting| ["--set".to_owned(), setting]));
        command.envs(&pod.environment);
        let mut agent = AgentBuilder::new(command).id(&pod.name).spawn();
        agent.authorize(BTreeMap::from(SECRETS)["admin-token"]);
        agent.listening().await;
        self.agents.push(agent);
    }

    /// Returns each node's response for `path`.
    pub(crate) async fn ask(&self, path: &str) -> Vec<Value> {
        let mut answers = Vec::new();
        for agent in &self.agents {
            let (_, text) = agent.get(path).await;
            answers.push(serde_json::from_str(&text).unwrap_or(Value::String(text)));
        }
        answers
    }

    /// Waits until every node's response satisfies `holds`.
    pub(crate) async fn until(&self, what: &str, path: &str, holds: impl Fn(&Value) -> bool) -> Vec<Value> {
        let mut seen = Vec::new();
        let done = wait_until(WAIT_TIMEOUT, async || {
            seen = self.ask(path).await;
            seen.iter().all(&holds)
        });
        if !done.await {
            let logs: String = self.agents.iter().map(|agent| format!("\n\n{}\n{}", agent.id, agent.log())).collect();
            panic!("{what}: not true on every node: {seen:#?}{logs}");
        }
        seen
    }

    /// Waits until every node is ready and sees all instances as healthy and ACTIVE.
    async fn complete(&self, step: &str) {
        let count = self.agents.len();
        self.until(step, "/api/v1/rings/ingester", |ring| {
            let instances = ring["instances"].as_array().into_iter().flatten();
            instances.filter(|one| one["healthy"] == true && one["state"] == "ACTIVE").count() == count
        })
        .await;
        self.until(step, "/ready", |answer| answer.as_str().is_some_and(|text| text.starts_with("ready"))).await;
    }

    /// Returns the files on the first pod's volume.
    pub(crate) fn kept(&self) -> Vec<String> {
        let volume = self.root.path().join(&self.agents[0].id).join("var/lib/annulus");
        let files = std::fs::read_dir(volume).unwrap().map(|file| file.unwrap().file_name());
        files.map(|file| file.into_string().unwrap()).collect()
    }

    /// Returns the tokens of each instance, on which all nodes must agree.
    pub(crate) async fn tokens(&self, step: &str) -> BTreeMap<String, Value> {
        let path = "/api/v1/rings/ingester?tokens";
        let of = |ring: &Value| {
            let instances = ring["instances"].as_array().into_iter().flatten();
            let tokens = |one: &Value| (one["id"].as_str().unwrap().to_owned(), one["token_list"].clone());
            instances.map(tokens).collect::<BTreeMap<_, _>>()
        };
        let first = of(&self.ask(path).await[0]);
        self.until(&format!("{step}: all have the ring of the first"), path, |ring| of(ring) == first).await;
        first
    }
}
