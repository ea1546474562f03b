//! The advice of `annulus migrate` on the way back, and when its node stops.

use std::process::Stdio;
use std::time::Duration;

use annulus::config::{RingConfig, StoreName};
use annulus::http::Server;
use annulus::testing::MemoryBackend;
use annulus::{Config, Node};
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::cluster::fleet::until;
use serde_json::{Value, json};
use tokio::sync::oneshot;

/// The stores `first` and `second`.
#[derive(Default)]
struct Backends {
    first: MemoryBackend,
    second: MemoryBackend,
}

/// A fleet of one node.
struct Running {
    node: Node,
    url: String,
    /// Dropping it stops the HTTP server.
    _serving: oneshot::Sender<()>,
}

impl Running {
    async fn start(backends: &Backends, stores: [&str; 2], steady_for: Duration) -> Self {
        let [from, to] = stores.map(|name| name.parse::<StoreName>().unwrap());
        let config = Config::builder("a").address("127.0.0.1:1").bind([127, 0, 0, 1].into(), 0);
        let mut config = config.multi(from, to).http_listen("127.0.0.1:0").build().unwrap();
        config.rings = vec![RingConfig::named("ring")];
        config.rings[0].heartbeat_period = Duration::from_secs(1);
        config.migration.enabled = true;
        config.migration.steady_for = steady_for;

        let server = Server::from_config(&config.http).await.unwrap().unwrap();
        let builder = Node::builder(config).http_by_host();
        let builder = builder.backend("first", backends.first.clone()).backend("second", backends.second.clone());
        let node = builder.start().await.unwrap();
        let url = format!("http://{}", server.local_addr());
        let (serving, stopped) = oneshot::channel();
        tokio::spawn(server.run(node.clone(), async { _ = stopped.await }));
        let has_answered = async || node.guide_status().await.unwrap().fleet.nodes.values().any(Option::is_some);
        until("the node takes part", has_answered).await;
        Self { node, url, _serving: serving }
    }

    #[track_caller]
    fn migrate(&self, command: &str) -> Value {
        let output = annulus_command().args(["migrate", command, "--output", "json", "--node", &self.url]).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    async fn stop(self) {
        self.node.stop().await;
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_plan_for_the_way_back_does_not_retire_its_target() {
        let backends = Backends::default();
        let forward = Running::start(&backends, ["first", "second"], Duration::ZERO).await;
        assert_eq!(forward.migrate("plan")["retirement"]["store"], "first");
        for command in ["flip", "seal", "finish"] {
            forward.migrate(command);
        }
        forward.stop().await;

        let back = Running::start(&backends, ["second", "first"], Duration::ZERO).await;
        let plan = back.migrate("plan");
        assert_eq!(plan["retirement"], Value::Null);
        assert_eq!(plan["next_steps"], json!(["annulus migrate mirror"]));
        back.migrate("mirror");
        assert_eq!(back.migrate("plan")["retirement"]["store"], "second");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_command_whose_node_stops_advises_another_node() {
        let running = Running::start(&Backends::default(), ["first", "second"], Duration::from_secs(3600)).await;
        let mut flip = annulus_command();
        flip.args(["migrate", "flip", "--node", &running.url]).stdout(Stdio::null()).stderr(Stdio::piped());
        let flip = flip.spawn().unwrap();
        until("mirroring is on", async || running.node.migration().unwrap().mirror_enabled).await;
        running.stop().await;

        let output = flip.wait_with_output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1));
        assert!(error.contains("Repeat this command on another node"), "{error}");
    }
}
