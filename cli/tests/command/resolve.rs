//! `annulus migrate resolve`, `parity`, `preflight` and dry runs against a node whose two stores differ.

use annulus::clock::Now;
use annulus::config::{RingConfig, StoreName};
use annulus::http::Server;
use annulus::kv::LwwMap;
use annulus::sharding::{OwnedShard, Sharding};
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::MemoryBackend;
use annulus::{Config, Node};
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::cluster::fleet::until;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const OLD: usize = 0;
const NEW: usize = 1;

/// A node with the stores `old` and `new`. Mirroring is off, so it repairs nothing by itself.
struct Stores {
    node: Node,
    backends: [MemoryBackend; 2],
    url: String,
    token: NamedTempFile,
}

impl Stores {
    async fn start(configure: impl FnOnce(&mut Config)) -> Self {
        let token = NamedTempFile::new().unwrap();
        std::fs::write(&token, TOKEN).unwrap();
        let [old, new] = ["old", "new"].map(|name| name.parse::<StoreName>().unwrap());
        let config = Config::builder("a").address("127.0.0.1:1").multi(old, new).http_listen("127.0.0.1:0");
        let mut config = config.build().unwrap();
        config.http.admin_token_file = token.path().to_str().unwrap().into();
        // The tests list differences without the token, to see that only changes need it.
        config.http.protect_values = false;
        configure(&mut config);
        let server = Server::from_config(&config.http).await.unwrap().unwrap();
        let backends = [OLD, NEW].map(|_| MemoryBackend::default());
        let builder = Node::builder(config).http_by_host().values::<LwwMap<u32>>("map/");
        let builder = builder.backend("old", backends[OLD].clone()).backend("new", backends[NEW].clone());
        let node = builder.start().await.unwrap();
        let url = format!("http://{}", server.local_addr());
        tokio::spawn(server.run(node.clone(), std::future::pending()));
        Self { node, backends, url, token }
    }

    /// Creates a key in one store, without the node.
    async fn put(&self, store: usize, key: &str, entry: &str) {
        let mut map = LwwMap::<u32>::default();
        map.insert(Now::read(), entry, 1);
        let bytes = self.node.codecs().for_key(key).unwrap().encode(&annulus::kv::Value::new(map)).unwrap();
        self.backends[store].write(key, bytes, None).await.unwrap().unwrap();
    }

    /// Returns the names of a key's live entries in each store.
    async fn entries(&self, key: &str) -> [String; 2] {
        let read = async |store: usize| {
            let stored = self.backends[store].get(key, Consistency::Linearizable).await.unwrap()?;
            let value = self.node.codecs().for_key(key).unwrap().decode(&stored.value).unwrap();
            Some(value.downcast_ref::<LwwMap<u32>>().unwrap().iter().map(|(name, _)| name).collect::<String>())
        };
        [read(OLD).await, read(NEW).await].map(Option::unwrap_or_default)
    }

    /// Runs `annulus migrate`, checks its exit code, and returns its standard output and error.
    #[track_caller]
    fn migrate(&self, arguments: &str, code: i32) -> [String; 2] {
        let output = annulus_command().arg("migrate").args(arguments.split(' ')).args(["--node", &self.url]).output();
        let output = output.unwrap();
        assert_eq!(output.status.code(), Some(code), "{arguments}: {output:?}");
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
    }

    /// Runs `annulus migrate resolve` with the admin token, and checks that it prints each of `parts`.
    #[track_caller]
    fn resolve(&self, arguments: &str, code: i32, parts: &[&str]) -> String {
        let printed = self.migrate(&format!("resolve {arguments} --token-file {}", self.token.path().display()), code);
        for part in parts {
            assert!(printed.concat().contains(part), "{arguments}: {part:?} is not in {printed:?}");
        }
        printed[0].clone()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parity_exits_1_while_a_key_is_not_compared() {
    let stores = Stores::start(|_| {}).await;
    stores.migrate("parity", 0);
    stores.backends[OLD].write("collectors/other", b"x".to_vec(), None).await.unwrap();
    for command in ["parity", "parity --output json", "resolve collectors/other"] {
        assert!(stores.migrate(command, 1)[0].contains("collectors/other"));
    }
    stores.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn named_keys_are_listed_planned_kept_and_discarded() {
    let stores = Stores::start(|_| {}).await;
    for (store, key, entry) in
        [(OLD, "map/a", "x"), (NEW, "map/a", "y"), (OLD, "map/b", "\u{1b}[2J"), (NEW, "map/c", "z")]
    {
        stores.put(store, key, entry).await;
    }
    let [listed, _] = stores.migrate("resolve", 1);
    let expected = "map/a: 1 entry missing or older in old, 1 in new\nmap/b: only in old\nmap/c: only in new\n";
    assert!(listed.starts_with(expected), "{listed}");
    let listed: Value = serde_json::from_str(&stores.resolve("map/c --output json", 1, &[])).unwrap();
    assert_eq!(listed["keys"], json!({ "map/c": { "difference": "only_secondary" } }));

    stores.resolve("map/a --keep new --dry-run", 0, &["old: would write \"y\"", "old: would remove \"x\""]);
    assert_eq!(stores.entries("map/a").await, ["x", "y"]);
    stores.resolve("map/a --keep new", 0, &["old: wrote \"y\"", "old: removed \"x\"", "changed 1 key\n"]);
    assert_eq!(stores.entries("map/a").await, ["y", "y"]);
    stores.resolve("map/a --keep new", 0, &["nothing to change", "changed 0 keys"]);

    assert!(!stores.resolve("map/b --discard", 0, &["old: deleted the key", "[2J"]).contains('\u{1b}'));
    let report: Value = serde_json::from_str(&stores.resolve("map/c --keep old --output json", 0, &[])).unwrap();
    let change = json!({ "store": "new", "written": [], "removed": ["z"], "deletes_key": true });
    let digest = "03620824ba95e06f9eb6aab6cb78181d";
    assert_eq!(report["resolved"], json!([{ "key": "map/c", "changes": [change], "digest": digest }]));
    assert_eq!([stores.entries("map/b").await, stores.entries("map/c").await], [["", ""]; 2]);
    stores.resolve("--all", 0, &["nothing to resolve"]);
    stores.migrate("parity", 0);
    stores.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_covers_more_keys_than_a_parity_report_names_and_skips_membership_and_unreadable_keys() {
    let stores = Stores::start(|config| config.rings = vec![RingConfig::named("ring")]).await;
    let has_ring = async || stores.backends[OLD].get("collectors/ring", Consistency::Leader).await.unwrap().is_some();
    until("the ring is stored", has_ring).await;
    let run = |shard: OwnedShard| async move { drop(shard.stopping().await) };
    let table = Sharding::builder(&stores.node.ring("ring").unwrap(), "jobs", 1).start(run).await.unwrap();
    table.settled().await.unwrap();
    let keys: Vec<_> = (0..45).map(|number| format!("map/{number}")).collect();
    for key in &keys {
        stores.put(NEW, key, "x").await;
    }
    assert_eq!(stores.resolve("--all", 1, &[]).matches("only in new").count(), 45);
    stores.resolve("map/9", 1, &["map/9: only in new"]);
    assert!(!stores.resolve("--all --keep new --dry-run", 0, &["would change 45 keys"]).contains("NOT SHOWN"));
    stores.resolve("--all --keep new", 0, &["changed 45 keys"]);
    for key in &keys {
        assert_eq!(stores.entries(key).await, ["x", "x"], "{key}");
    }

    stores.backends[NEW].write("map/broken", vec![0xff], None).await.unwrap();
    stores.resolve("--all --discard", 1, &["changed 0 keys", "STILL DIFFERENT:\nmap/broken: cannot be read"]);
    stores.put(OLD, "map/last", "x").await;
    stores.resolve("collectors/ring map/last --discard", 1, &["collectors/ring: FAILED", "changed 1 key\n"]);
    assert!(has_ring().await);
    stores.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_and_unauthorised_requests_change_nothing() {
    let stores = Stores::start(|_| {}).await;
    stores.put(OLD, "map/a", "x").await;
    for (arguments, code, reason) in [
        ("map/a --keep new --discard", 2, "cannot be used with"),
        ("map/a --keep New!", 2, "--keep"),
        (" --discard", 2, "KEY"),
        ("--discard", 1, "name the keys"),
        ("map/a --all --discard", 1, "not both"),
        ("map/a --keep etcd", 1, "etcd"),
        ("unknown/a --discard", 1, "unknown/a"),
    ] {
        stores.resolve(arguments, code, &[reason]);
    }
    let [_, error] = stores.migrate("resolve map/a map/b map/c --discard", 1);
    assert!(error.contains("stopped at map/b") && error.contains("--token-file"), "{error}");

    let http = annulus_testkit::http_client().build().unwrap();
    for (query, body) in [
        ("", json!("map/a")),
        ("", json!({ "key": "map/a" })),
        ("", json!({ "key": "", "discard": true })),
        ("", json!({ "key": "map/a", "keep": "new", "discard": true })),
        ("", json!({ "key": "map/a", "discard": true, "dryrun": true })),
        ("?dry_run", json!({ "key": "map/a", "discard": true })),
    ] {
        let request = http.post(format!("{}/api/v1/migration/resolve{query}", stores.url)).bearer_auth(TOKEN);
        assert_eq!(request.json(&body).send().await.unwrap().status(), 400, "{query} {body}");
    }

    stores.backends[NEW].set_available(false);
    stores.resolve("map/a --keep new", 1, &["map/a: FAILED"]);
    stores.resolve("--all --keep new", 1, &["cannot be compared"]);
    stores.backends[NEW].set_available(true);
    assert_eq!(stores.entries("map/a").await, ["x", ""]);
    stores.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_lists_keys_but_does_not_resolve_them() {
    let stores = Stores::start(|config| config.node.observer = true).await;
    stores.put(NEW, "map/a", "x").await;
    stores.resolve("--all", 1, &["map/a: only in new"]);
    stores.resolve("--all --discard", 1, &["observer"]);
    assert_eq!(stores.entries("map/a").await, ["", "x"]);
    stores.node.stop().await;
}

mod slow {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::process::Stdio;

    use annulus_core::escape::shell_word;
    use annulus_testkit::child_process::clean_command;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_key_that_changes_during_the_question_is_left_alone() {
        if clean_command("script").arg("--version").output().is_err() {
            return annulus_testkit::skip_or_fail("the program `script` of util-linux");
        }
        let stores = Stores::start(|_| {}).await;
        stores.put(OLD, "map/a", "x").await;
        stores.put(OLD, "map/b", "x").await;
        let command = annulus_command();
        let line = format!(
            "{} migrate resolve map/a map/b --discard --node {} --token-file {}",
            shell_word(command.get_program().to_str().unwrap()),
            stores.url,
            shell_word(stores.token.path().to_str().unwrap())
        );
        let mut terminal = clean_command("script");
        terminal.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut terminal = terminal.spawn().unwrap();
        let mut screen = BufReader::new(terminal.stdout.take().unwrap());
        assert!(screen.by_ref().lines().any(|line| line.unwrap().contains("Type `yes`")));

        stores.put(NEW, "map/a", "y").await;
        terminal.stdin.as_mut().unwrap().write_all(b"yes\n").unwrap();
        let text = std::io::read_to_string(screen).unwrap();
        assert!(!terminal.wait().unwrap().success() && text.contains("has changed since its plan"), "{text}");
        assert_eq!([stores.entries("map/a").await, stores.entries("map/b").await], [["x", "y"], ["", ""]]);
        stores.node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn preflight_and_dry_runs_compare_the_stores_like_the_step() {
        let stores = Stores::start(|config| {
            config.migration.enabled = true;
            config.memberlist.bind_addr = vec!["127.0.0.1".parse().unwrap()];
            config.memberlist.bind_port = 0;
        })
        .await;
        let run = |command: &str, code| {
            stores.migrate(&format!("{command} --token-file {}", stores.token.path().display()), code).concat()
        };
        assert!(run("plan", 0).contains("data: 0 keys, 0 B\nwhether the data fits new in total is unknown"));
        run("flip", 0);
        until("every gate is open", async || stores.node.preflight().unwrap().safe).await;
        assert!(run("preflight", 0).contains("the way back to old"));
        until("the node has reported its gates", async || !run("seal --dry-run", 0).contains("is blocked")).await;
        run("seal --dry-run --exit-code", 0);
        run("rollback --dry-run --exit-code", 0);
        run("seal --exit-code", 2);
        run("rollback", 0);
        until("every gate is open", async || stores.node.preflight().unwrap().safe).await;
        assert!(!run("abort --dry-run", 0).contains("is blocked"));
        stores.put(NEW, "map/a", "x").await;
        for (command, code, gate) in [
            ("preflight", 1, "[parity: closed]"),
            ("flip --dry-run", 0, "[parity: closed]"),
            ("abort --dry-run", 0, "[leftovers: closed]"),
            ("abort", 1, "not aborted: leftovers"),
        ] {
            let text = run(command, code);
            assert!(text.contains(gate) && text.contains("map/a"), "{command}: {text}");
        }
        let page = annulus_testkit::http_client().build().unwrap().get(format!("{}/migration", stores.url));
        let page = page.header("accept", "text/html").send().await.unwrap().text().await.unwrap();
        assert_eq!(
            page.matches("<strong>parity</strong>").count(),
            2,
            "in the guided panel and among the gates: {page}"
        );
        for command in ["preflight", "flip --dry-run", "flip"] {
            let text = run(&format!("{command} --override parity=test --override agreement=test"), 0);
            assert!(!text.contains("is blocked"), "{command}: {text}");
        }

        stores.put(OLD, "map/b", "x").await;
        stores.migrate("parity", 1);
        until("the rollback is blocked", async || run("rollback --dry-run", 0).contains("is blocked")).await;
        run("rollback --dry-run --exit-code", 1);
        run("rollback --dry-run --exit-code --override rollback=test", 0);
        run("seal --dry-run --exit-code", 1);
        stores.node.stop().await;
    }
}
