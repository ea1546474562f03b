//! An application that embeds a node with its own types, and serves the HTTP API.

use std::convert::Infallible;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use annulus::clock::Now;
use annulus::http::Server;
use annulus::kv::{Counter, LwwMap, MergeMap, Mergeable};
use annulus::node::NodeBuilder;
use annulus::{Config, Node};
use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::cluster::agent::annulus_command;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

/// A type without tombstones or an empty value, which no merge can lower.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Highest(u64);

impl Mergeable for Highest {
    fn join(&mut self, other: &Self, now: Now) -> Option<Self> {
        other.delta(Some(self), now).inspect(|higher| self.0 = higher.0)
    }

    fn delta(&self, base: Option<&Self>, _: Now) -> Option<Self> {
        base.is_none_or(|base| base.0 < self.0).then(|| self.clone())
    }

    fn content(&self) -> Vec<String> {
        vec!["highest".to_owned()]
    }
}

/// The keys that [`Application::fill`] writes.
pub(super) const KEYS: [&str; 4] = ["counter/a", "highest/a", "map/a ?ü", "tenants/a"];

pub(super) fn with_types(builder: NodeBuilder) -> NodeBuilder {
    let builder = builder.values::<Counter>("counter/").values::<Highest>("highest/");
    builder.values::<LwwMap<f64>>("map/").values::<MergeMap<Counter>>("tenants/")
}

/// Runs a command, checks its exit code and that it prints each of `parts`, and returns its standard output.
#[track_caller]
pub(super) fn expect(command: &mut Command, code: i32, parts: &[&str]) -> String {
    let output = command.output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert_eq!(output.status.code(), Some(code), "{command:?}: {stderr} {stdout:.2000}");
    for part in parts {
        assert!(stderr.contains(part) || stdout.contains(part), "{part:?} is not in: {stderr} {stdout:.2000}");
    }
    stdout
}

pub(super) struct Application {
    pub(super) node: Node,
    url: String,
    directory: TempDir,
}

impl Application {
    pub(super) async fn start(
        id: &str,
        configure: impl FnOnce(&mut Config),
        build: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> Self {
        let config = Config::builder(id).address("127.0.0.1:1").bind([127, 0, 0, 1].into(), 0);
        let config = config.http_listen("127.0.0.1:0").with(configure).build().unwrap();
        let server = Server::from_config(&config.http).await.unwrap().unwrap();
        let node = build(Node::builder(config).http_by_host()).start().await.unwrap();
        let url = format!("http://{}", server.local_addr());
        tokio::spawn(server.run(node.clone(), std::future::pending()));
        Self { node, url, directory: TempDir::new().unwrap() }
    }

    pub(super) fn command(&self, arguments: &str) -> Command {
        let mut command = annulus_command();
        command.args(arguments.split_whitespace()).args(["--node", &self.url]).current_dir(&self.directory);
        command
    }

    #[track_caller]
    pub(super) fn run(&self, arguments: &str, code: i32, parts: &[&str]) -> String {
        expect(&mut self.command(arguments), code, parts)
    }

    /// Starts a command, and returns a function that waits for its next line. Dropping the function ends the command.
    pub(super) fn follow(&self, arguments: &str) -> impl FnMut() -> Vec<u8> {
        let child = self.command(arguments).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut child = ChildGuard::from(child.unwrap());
        let mut lines = BufReader::new(child.stdout.take().unwrap()).split(b'\n');
        move || {
            let _running = &child;
            lines.next().unwrap().unwrap()
        }
    }

    #[track_caller]
    pub(super) fn export(&self) -> String {
        self.run("kv export", 0, &[])
    }

    #[track_caller]
    pub(super) fn import(
        &self,
        backup: &(impl AsRef<[u8]> + ?Sized),
        flags: &str,
        code: i32,
        parts: &[&str],
    ) -> String {
        std::fs::write(self.directory.path().join("backup"), backup).unwrap();
        self.run(&format!("kv import backup {flags}"), code, parts)
    }

    /// Runs a command with this standard input and, as in a pod, without a temporary directory.
    #[track_caller]
    pub(super) fn pipe(&self, input: &[u8], arguments: &str, code: i32, parts: &[&str]) -> String {
        let path = self.directory.path().join("input");
        std::fs::write(&path, input).unwrap();
        let mut command = self.command(arguments);
        command.env("TMPDIR", self.directory.path().join("absent")).stdin(std::fs::File::open(path).unwrap());
        expect(&mut command, code, parts)
    }

    pub(super) async fn update<T>(&self, key: &str, change: impl Fn(&mut T) + Sync)
    where
        T: Mergeable + Default + Serialize + DeserializeOwned,
    {
        let (prefix, name) = key.split_at(key.find('/').unwrap() + 1);
        let change = |value: &mut T| {
            change(value);
            Ok::<_, Infallible>(())
        };
        self.node.kv::<T>(prefix).update(name, change).await.unwrap();
    }

    /// Changes each of the [`KEYS`], and adds `entry` to the maps.
    pub(super) async fn fill(&self, entry: &str) {
        let count = |counter: &mut Counter| counter.increment(self.node.writer(), 5);
        self.update(KEYS[0], count).await;
        self.update(KEYS[1], |highest: &mut Highest| highest.0 += 1).await;
        // JSON has no infinity.
        self.update(KEYS[2], |map: &mut LwwMap<f64>| map.insert(self.node.now(), entry, f64::INFINITY)).await;
        self.update(KEYS[3], |map: &mut MergeMap<Counter>| map.update(entry, count)).await;
    }

    pub(super) async fn remove(&self, entry: &str) {
        self.update(KEYS[2], |map: &mut LwwMap<f64>| _ = map.remove(self.node.now(), entry)).await;
        self.update(KEYS[3], |map: &mut MergeMap<Counter>| _ = map.remove(self.node.now(), entry)).await;
    }

    pub(super) async fn delete_all(&self) {
        for key in KEYS {
            self.node.store().delete(key).await.unwrap();
        }
    }

    /// Describes the [`KEYS`] as readers see them, with their timestamps.
    pub(super) async fn values(&self) -> Vec<Option<String>> {
        let mut values = Vec::new();
        for key in KEYS {
            let entry = self.node.store().get(key).await.unwrap();
            values.push(entry.map(|entry| format!("{:?}", entry.value.without_tombstones(None).0)));
        }
        values
    }
}
