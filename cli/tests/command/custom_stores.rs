//! Tests that the command shows the names of a node's custom stores, although it has no custom stores itself.

use annulus::config::StoreName;
use annulus::http::Server;
use annulus::sharding::{LeaseStore, Sharding};
use annulus::testing::MemoryBackend;
use annulus::{Config, Node};
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::cluster::fleet::{self, until};

/// Runs the command, and returns whether it succeeded and all that it printed.
fn annulus(arguments: &[&str]) -> (bool, String) {
    let output = annulus_command().args(arguments).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn the_agent_and_the_check_reject_an_unregistered_store() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("annulus.yaml");
    for command in [&["agent"][..], &["config", "check"]] {
        for (store, expected) in [("redis", "one of memberlist, consul"), ("consol", "did you mean `consul`?")] {
            std::fs::write(&file, format!("node: {{ id: a }}\nkv: {{ store: {store} }}\n")).unwrap();
            let (succeeded, text) = annulus(&[command, &["--config", file.to_str().unwrap()]].concat());
            assert!(!succeeded && text.contains("kv.store") && text.contains(expected), "{command:?}: {text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_name_both_custom_stores() {
    let [redis, postgres] = ["redis", "postgres"].map(|name| name.parse::<StoreName>().unwrap());
    let config = Config::builder("a").multi(redis, postgres).http_listen("127.0.0.1:0").build().unwrap();
    let server = Server::from_config(&config.http).await.unwrap().unwrap();
    let builder = Node::builder(config).http_by_host().backend("redis", MemoryBackend::default());
    let node = builder.backend("postgres", MemoryBackend::default()).start().await.unwrap();
    let url = format!("http://{}", server.local_addr());
    tokio::spawn(server.run(node.clone(), std::future::pending()));
    let run = |arguments: &[&str]| annulus(&[arguments, &["--node", &url]].concat());
    for command in ["status", "preflight", "parity"] {
        let (_, text) = run(&["migrate", command]);
        assert!(text.contains("redis") && text.contains("postgres") && !text.contains("inmemory"), "{text}");
    }
    let (_, text) = run(&["status"]);
    assert!(text.contains("redis (wired)"), "{text}");
    assert!(run(&["wait", "--for", "primary=redis"]).0);
    let (succeeded, text) = run(&["wait", "--for", "primary=postgres", "--timeout", "0s"]);
    assert!(!succeeded && text.contains("it reads redis"), "{text}");
    let (succeeded, text) = run(&["wait", "--for", "primary=mysql"]);
    assert!(!succeeded && text.contains("unknown store") && text.contains("redis, postgres"), "{text}");
    node.stop().await;
}

/// Starts a node that can migrate from `redis`. Also returns a function that runs a command, which must succeed.
async fn migrating_to(store: &'static str) -> (Node, impl Fn(&str) -> String) {
    let mut config = fleet::config(1);
    let [old, new] = ["redis", store].map(|name| name.parse::<StoreName>().unwrap());
    config.kv.set_multi(old, new);
    config.memberlist.durable = false;
    config.migration.enabled = true;
    config.migration.steady_for = std::time::Duration::from_secs(1);
    config.http.listen = "127.0.0.1:0".to_owned();
    config.rings[0].replication_factor = 1;
    let server = Server::from_config(&config.http).await.unwrap().unwrap();
    let builder = Node::builder(config).http_by_host().backend("redis", MemoryBackend::default());
    let node = builder.backend("postgres", MemoryBackend::default()).start().await.unwrap();
    let url = format!("http://{}", server.local_addr());
    tokio::spawn(server.run(node.clone(), std::future::pending()));
    let run = move |command: &str| {
        let (succeeded, text) = annulus(&Vec::from_iter(command.split(' ').chain(["--node", &url])));
        assert!(succeeded, "{command}: {text}");
        text
    };
    (node, run)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_command_retires_a_store_that_holds_leases() {
        let (node, run) = migrating_to("postgres").await;
        let ring = node.rings().remove(0);
        let _job = Sharding::singleton(&ring, "job", LeaseStore::node(), |_| std::future::pending()).await.unwrap();

        run("migrate flip");
        for command in ["plan finished", "status", "seal", "finish", "status", "status --output json"] {
            let text = run(&format!("migrate {command}"));
            assert!(text.contains("leases of job") && !text.contains("retired"), "{command}: {text}");
        }
        run("shards move-leases --to postgres");
        until("redis is unused", async || run("migrate status").contains("redis is unused, and can be retired")).await;
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn commands_warn_of_values_that_are_not_durable() {
        let (node, run) = migrating_to("memberlist").await;
        let assert_warns = |command: &str| {
            let text = run(&format!("migrate {command}"));
            assert!(text.contains("memberlist.durable") && !text.contains("can be retired"), "{command}: {text}");
        };
        run(r#"kv put annulus/kv/limits {"rate":1}"#);
        assert_warns("plan");

        run("migrate flip");
        let commands = ["seal --dry-run", "seal", "seal --no-wait", "finish", "status", "status --output json"];
        commands.into_iter().for_each(assert_warns);
        node.stop().await;
    }
}
