//! Querying one node shows the status of the whole fleet, even if some nodes use TLS. Disagreements are reported with
//! the nodes on each side.

use std::process::Output;
use std::time::Duration;

use annulus::http::types::{Fleet as Seen, MembershipStatus, StoreKind};
use annulus::kv::{Codec as _, Value as Stored};
use annulus::{Config, Node};
use annulus_core::guide::Chain;
use annulus_core::kv::CborCodec;
use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::cluster::fleet::{Fleet, RING, id, ring_ids, two_stores, until};
use annulus_testkit::page;
use annulus_testkit::servers::consul::certificates;
use serde_json::{Value, json};

/// Runs the command.
async fn annulus(arguments: &[&str]) -> Output {
    let arguments: Vec<String> = arguments.iter().map(|argument| (*argument).to_owned()).collect();
    let run = move || annulus_command().args(arguments).output().unwrap();
    tokio::task::spawn_blocking(run).await.unwrap()
}

/// Starts a node that serves HTTP and joins the fleet.
async fn serve(fleet: &mut Fleet, number: usize, more: impl Fn(&mut Config)) -> Node {
    let mut config = fleet.config(number);
    config.http.listen = "127.0.0.1:0".to_owned();
    more(&mut config);
    let node = Node::builder(config).memory_store(fleet.memory.clone()).serve().await.unwrap();
    fleet.nodes.push(node.clone());
    node
}

async fn members(node: &Node) -> MembershipStatus {
    serde_json::from_str(&page(node, "/api/v1/members").await.1).unwrap()
}

async fn seen(node: &Node) -> Seen {
    serde_json::from_str(&page(node, "/api/v1/fleet").await.1).unwrap()
}

/// Waits until `witness` knows a node's API address, and returns it.
async fn api(witness: &Node, name: &str) -> String {
    let mut found = None;
    until(&format!("{name} says where its API is"), async || {
        let all = members(witness).await.members;
        found = all.into_iter().find(|member| member.name == name).and_then(|member| member.api);
        found.is_some()
    })
    .await;
    found.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_a_member_that_advertises_the_address_of_another() {
    let mut fleet = Fleet::empty(|_, _| {});
    let first = serve(&mut fleet, 1, |_| {}).await;
    let second = serve(&mut fleet, 2, |_| {}).await;
    let copied = api(&first, &id(2)).await;
    serve(&mut fleet, 3, |config| config.http.advertise.clone_from(&copied)).await;
    fleet.complete().await;
    api(&second, &id(3)).await;

    let output = annulus(&["status", "--node", &copied]).await;
    let text = String::from_utf8_lossy(&output.stdout);
    let expected = format!("{} advertises an address at which {} responds", id(3), id(2));
    assert!(text.contains(&expected) && !output.status.success(), "{text}");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_names_the_members_that_it_cannot_query_and_fails() {
    let mut fleet = Fleet::empty(|_, config| config.rings.clear());
    let first = serve(&mut fleet, 1, |_| {}).await;
    let second = serve(&mut fleet, 2, |config| config.memberlist.randomize_node_name = true).await;
    let url = api(&second, &id(1)).await;
    let copied = api(&first, second.gossip_name()).await;
    // Neither the named node nor a discovered one needs its id as its member name.
    for node in [&url, &copied] {
        let output = annulus(&["keys", "list", "--all", "--output", "json", "--node", node]).await;
        let listed: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(output.status.success() && listed["nodes"].as_array().unwrap().len() == 2, "{output:?}");
    }

    serve(&mut fleet, 3, |config| config.http.advertise.clone_from(&copied)).await;
    fleet.add(4).await;
    api(&first, &id(3)).await;
    until("all four are members", async || members(&first).await.members.len() == 4).await;
    for command in ["wait --for members=4 --timeout 0s", "keys list", "debug bundle --file -", "label plan"] {
        let arguments: Vec<_> = command.split(' ').chain(["--all", "--node", &url]).collect();
        let output = annulus(&arguments).await;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let names = |member: &str| ["was not queried", "blocked by"].iter().any(|part| has_line(&text, member, part));
        assert!(output.status.code() == Some(1) && names("node-3") && names("node-4"), "{command}: {text}");
    }
    fleet.stop().await;
}

fn has_line(text: &str, member: &str, part: &str) -> bool {
    text.lines().any(|line| line.contains(member) && line.contains(part))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_states_what_another_node_waits_for() {
    let mut fleet = Fleet::empty(|_, config| config.rings[0].replication_factor = 1);
    serve(&mut fleet, 1, |_| {}).await;
    let second = serve(&mut fleet, 2, |config| config.rings[0].min_ready_duration = Duration::from_secs(3600)).await;
    let url = api(&second, &id(1)).await;
    until("the status names the wait", async || {
        let status = annulus(&["status", "--node", &url]).await;
        let text = String::from_utf8(status.stdout).unwrap();
        status.status.code() == Some(1)
            && text.starts_with("degraded: On node-2: Starting for ")
            && text.contains("1h (min_ready_duration)")
    })
    .await;
    let http = annulus_testkit::http_client().build().unwrap();
    until("the overview shows the same verdict", async || {
        let overview = http.get(format!("{url}/")).header("accept", "text/html");
        let html = overview.send().await.unwrap().text().await.unwrap();
        html.contains("<title>Starting") && html.contains("On node-2: ") && !html.contains("No action is needed")
    })
    .await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_lists_the_dead_instances_of_a_ring_that_the_queried_node_lacks() {
    let mut fleet = Fleet::empty(|number, config| {
        config.rings[0].replication_factor = 1;
        if number == 1 {
            config.rings.clear();
        }
    });
    serve(&mut fleet, 1, |_| {}).await;
    let second = serve(&mut fleet, 2, |_| {}).await;
    serve(&mut fleet, 3, |_| {}).await;
    until("both instances are in the ring", async || ring_ids(&second).len() == 2).await;
    let url = api(&second, &id(1)).await;
    fleet.take(&id(3)).stop().await;
    until("the status lists the dead instance", async || {
        let status = annulus(&["status", "--node", &url]).await;
        let is_row = |line: &str| line.split_whitespace().take(3).eq(["node-3", "dead", RING]);
        status.status.code() == Some(1) && String::from_utf8_lossy(&status.stdout).lines().any(is_row)
    })
    .await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_explains_that_peers_are_invisible_without_gossip() {
    // Before a migration, nodes do not gossip and share only the store.
    let fleet = Fleet::start(3, |_, config| config.kv.store = StoreKind::InMemory).await;
    let first = &fleet.nodes[0];
    let said = seen(first).await;
    assert_eq!(said.nodes.len(), 1);
    let why = said.unseen.unwrap();
    for part in
        ["only this node is visible", "does not gossip", "is stored in inmemory", &format!("{RING} has 3 instances")]
    {
        assert!(why.contains(part), "{part:?} is not in {why:?}");
    }
    assert_eq!(members(first).await.unseen, Some(why));
    fleet.stop().await;

    // With both stores configured, nodes gossip and see each other.
    let fleet = Fleet::start(3, |_, config| two_stores(config, StoreKind::InMemory, StoreKind::Memberlist)).await;
    let said = seen(&fleet.nodes[0]).await;
    assert_eq!((said.nodes.len(), said.unseen), (3, None));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_from_one_node_summarizes_the_whole_fleet() {
    let Some(certificates) = certificates() else { return };
    let file = |name: &str| certificates.path().join(name).display().to_string();
    let mut fleet = Fleet::empty(|_, _| {});
    let first = serve(&mut fleet, 1, |config| config.http.tls_ca_path = file("consul-agent-ca.pem")).await;
    let second = serve(&mut fleet, 2, |config| {
        config.http.tls_cert_path = file("dc1-server-consul-0.pem");
        config.http.tls_key_path = file("dc1-server-consul-0-key.pem");
    })
    .await;
    first.set_meta("the application's own").await.unwrap();
    // A node without an HTTP API, like one embedded without its pages.
    fleet.add(3).await;
    fleet.complete().await;

    let url = api(&second, &id(1)).await;
    let secure = api(&first, &id(2)).await;
    assert!(url.starts_with("http://127.0.0.1:") && secure.starts_with("https://127.0.0.1:"), "{url} {secure}");
    until("the application's part is seen by itself", async || {
        members(&second).await.members.iter().any(|member| member.meta == "the application's own")
    })
    .await;

    until("all that can be asked agree", async || {
        let seen = seen(&first).await;
        let answers = seen.nodes.iter().filter(|node| node.summary.is_some()).count();
        (seen.nodes.len(), answers) == (3, 2) && seen.wrong.is_empty()
    })
    .await;
    let status = annulus(&["status", "--node", &url]).await;
    let text = String::from_utf8_lossy(&status.stdout);
    let is_alive = |line: &str| line.split_whitespace().take(2).eq(["node-3", "alive"]);
    assert!(text.contains(&id(2)) && text.lines().any(is_alive) && text.contains("3/3"), "{text}");

    // The command also connects over TLS if it is given the CA.
    let refused = annulus(&["status", "--node", &secure]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--ca-cert"), "{refused:?}");
    let ca = file("consul-agent-ca.pem");
    let asked = annulus(&["members", "--node", &secure, "--ca-cert", &ca]).await;
    assert!(asked.status.success(), "{asked:?}");

    // A silent node is reported as such or omitted. It never looks healthy.
    fleet.take(&id(2)).stop().await;
    until("it is noticed", async || {
        let seen = seen(&first).await;
        seen.nodes.iter().all(|node| node.name != id(2) || (node.summary.is_none() && node.error.is_some()))
    })
    .await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_names_unresponsive_nodes_and_a_tampered_log_fails_verification() {
    let mut fleet = Fleet::empty(|number, config| {
        two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
        config.migration.enabled = number != 3;
    });
    let first = serve(&mut fleet, 1, |_| {}).await;
    let second = fleet.add(2).await;
    let url = api(&second, &id(1)).await;
    let migrate = async |more: &[&str]| annulus(&[&["migrate"], more, &["--node", &url]].concat()).await;
    let named = migrate(&["flip", "--dry-run", "--canary", &id(1)]).await;
    assert!(String::from_utf8_lossy(&named.stderr).contains("is both the leader and a canary"), "{named:?}");
    assert!(migrate(&["mirror"]).await.status.success());
    assert!(migrate(&["log", "--verify"]).await.status.success());

    fleet.add(3).await;
    fleet.complete().await;
    let plan = migrate(&["plan"]).await;
    assert!(String::from_utf8_lossy(&plan.stdout).contains(&format!("{} has not answered", id(3))), "{plan:?}");

    let mut epochs = first.guide_log().unwrap().epochs;
    epochs[1].reason = "nobody said that".to_owned();
    let edited = CborCodec::<Chain>::new("annulus.migration.decisions").encode(&Stored::new(Chain::from(epochs)));
    fleet.memory.put_bytes(&format!("{}annulus-migration/decisions", first.config().kv.prefix), edited.unwrap());
    until("the log does not verify", async || migrate(&["log", "--verify"]).await.status.code() == Some(1)).await;
    let log = migrate(&["log"]).await;
    assert!(log.status.success() && String::from_utf8_lossy(&log.stdout).contains("inconsistent decision"), "{log:?}");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forget_warns_if_it_leaves_a_tombstone_in_consul() {
    let Some(consul) = annulus_testkit::servers::consul::Consul::start() else { return };
    let host = consul.host();
    let mut fleet = Fleet::empty(move |number, config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        config.kv.consul.host.clone_from(&host);
        config.kv.multi.keep_tombstones = number == 1;
    });
    let nodes = [serve(&mut fleet, 1, |_| {}).await, serve(&mut fleet, 2, |_| {}).await];
    for (node, other, warns) in [(&nodes[0], &nodes[1], true), (&nodes[1], &nodes[0], false)] {
        fleet.complete().await;
        let url = api(other, node.id()).await;
        let http = annulus_testkit::http_client().build().unwrap();
        let form = http.get(format!("{url}/ring/{RING}?forget={}", other.id())).header("accept", "text/html");
        let form = form.send().await.unwrap().text().await.unwrap();
        assert!(form.contains("Forget 1 instance"), "{form}");
        assert_eq!(form.contains("kv.multi.keep_tombstones: false"), warns, "{form}");

        let done = annulus(&["ring", "forget", RING, other.id(), "--node", &url, "--output", "json"]).await;
        let response: Value = serde_json::from_slice(&done.stdout).unwrap();
        assert_eq!((&response["forgotten"], response["warning"].is_string()), (&json!(true), warns), "{response}");
        assert_eq!(String::from_utf8_lossy(&done.stderr).contains("kv.multi.keep_tombstones: false"), warns);
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_warns_about_application_keys() {
    let mut fleet = Fleet::empty(|_, config| {
        two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
        config.migration.enabled = true;
    });
    serve(&mut fleet, 1, |_| {}).await;
    let second = fleet.add(2).await;
    fleet.complete().await;
    let url = api(&second, &id(1)).await;
    let plan = async || String::from_utf8(annulus(&["migrate", "plan", "--node", &url]).await.stdout).unwrap();
    let rings_only = plan().await;
    assert!(rings_only.contains("stages:") && !rings_only.contains("not a lock"), "{rings_only}");

    assert!(annulus(&["kv", "put", "annulus/kv/lock", "{\"holder\": 1}", "--node", &url]).await.status.success());
    let warned = plan().await;
    assert!(warned.contains("application keys (annulus/kv/lock)") && warned.contains("not a lock"), "{warned}");
    fleet.stop().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn forget_unhealthy_supports_dry_run_and_refuses_when_most_instances_look_dead() {
        let mut fleet = Fleet::empty(|_, config| config.rings[0].auto_forget_unhealthy_periods = 0);
        let first = serve(&mut fleet, 1, |_| {}).await;
        let second = fleet.add(2).await;
        fleet.add(3).await;
        fleet.complete().await;
        let url = api(&second, &id(1)).await;
        let forget = async |more: &[&str]| {
            annulus(&[&["ring", "forget", RING, "--unhealthy", "--node", &url, "--output", "json"], more].concat())
                .await
        };
        fleet.take(&id(3)).stop().await;
        until("it is seen to be dead", async || {
            let would = forget(&["--dry-run"]).await;
            String::from_utf8_lossy(&would.stdout).contains(&id(3))
        })
        .await;
        assert!(ring_ids(&first).contains(&id(3)), "a dry run changes nothing");
        let done = forget(&[]).await;
        assert_eq!(
            serde_json::from_slice::<Value>(&done.stdout).unwrap(),
            json!({ "forgotten": true, "instances": [id(3)] })
        );
        until("it is gone", async || !ring_ids(&first).contains(&id(3))).await;

        // Stop most of the instances. When a majority looks dead, the cause may be that the queried node is cut off.
        fleet.add(4).await;
        fleet.complete().await;
        for number in [2, 4] {
            fleet.take(&id(number)).stop().await;
        }
        until("both are seen to be dead", async || {
            let would = forget(&["--dry-run"]).await;
            let would: Value = serde_json::from_slice(&would.stdout).unwrap();
            would["instances"].as_array().unwrap().len() == 2
        })
        .await;
        let refused = forget(&[]).await;
        assert!(
            !refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("cut off"),
            "{refused:?}"
        );
        assert!(String::from_utf8_lossy(&refused.stderr).contains("--force"), "{refused:?}");
        assert!(forget(&["--force"]).await.status.success());
        until("both are gone", async || ring_ids(&first).len() == 1).await;
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn status_lists_a_dead_instance_first_and_exits_with_1() {
        let mut fleet = Fleet::empty(|_, _| {});
        serve(&mut fleet, 1, |_| {}).await;
        let second = serve(&mut fleet, 2, |_| {}).await;
        fleet.add(3).await;
        fleet.complete().await;
        let url = api(&second, &id(1)).await;
        let run = async |command: &str| {
            let output = annulus(&[command, "--node", &url]).await;
            (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
        };
        until("the fleet is healthy", async || run("status").await.0 == 0).await;
        let (_, text) = run("status").await;
        assert!(text.starts_with("healthy: All 3 instances are alive.") && text.contains("no_cluster_label"), "{text}");
        assert_eq!(run("problems").await, (0, "no known problems\n".to_owned()), "a notice is not a problem");

        fleet.take(&id(3)).stop().await;
        until("the death is a problem", async || run("problems").await.1.contains("ring_degraded")).await;
        // Gossip's declaration raises the problem, and the ring may count the instance as dead only later.
        until("the ring counts the death", async || run("status").await.1.contains("node-3 has been dead")).await;
        let [status, problems] = [run("status").await, run("problems").await];
        for (code, text) in [&status, &problems] {
            assert!(*code == 1 && text.starts_with("degraded: node-3 has been dead for "), "{text}");
        }
        let first_row: Vec<&str> = status.1.lines().nth(3).unwrap().split_whitespace().take(3).collect();
        assert_eq!(status.1.lines().filter(|line| line.starts_with("node-3 ")).count(), 1, "{}", status.1);
        assert_eq!(first_row, ["node-3", "dead", RING], "{}", status.1);
        assert!(
            !status.1.contains("ring_degraded (") && status.1.ends_with("Next: annulus ring ingester\n"),
            "{}",
            status.1
        );
        let verdict: Value = serde_json::from_str(&page(&second, "/api/v1/verdict").await.1).unwrap();
        assert_eq!((&verdict["rings"][0]["ring"], &verdict["rings"][0]["instances"]), (&json!(RING), &json!(3)));
        let status = annulus(&["status", "--node", &url, "--output", "json"]).await;
        let ring = serde_json::from_slice::<Value>(&status.stdout).unwrap()["verdict"]["rings"][0].take();
        assert_eq!((&ring["dead"][0]["id"], &ring["at_risk"]), (&json!(id(3)), &json!(1.0)));
        let (status, body) = page(&fleet.nodes[0], "/ready").await;
        assert!(status == 200 && !body.contains("ring_degraded"), "{body}");

        fleet.take(&id(2)).stop().await;
        until("the quorum is lost", async || run("problems").await.1.contains("too_few_instances")).await;
        let (status, body) = page(&fleet.nodes[0], "/ready").await;
        assert!(status == 200 && !body.contains("too_few_instances"), "{body}");
        fleet.stop().await;
    }
}
