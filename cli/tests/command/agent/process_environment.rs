//! Faults in the process's environment never stop a node silently or leave a broken node looking healthy. The tests
//! cover standard error on a full disk or an unread pipe, the loss of the thread that runs the actors, and unexpected
//! signals.

#![cfg(unix)]

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus::config::{ConfigBuilder, StoreKind};
use annulus::internal::transport::MemoryNetwork;
use annulus::kv::LwwMap;
use annulus::{Config, Exit, Node};
use annulus_testkit::cluster::agent::{Agent, AgentBuilder};
use annulus_testkit::cluster::fleet::MIRROR;
use annulus_testkit::faults::lossy::LossyTransport;
use annulus_testkit::{PortLease, wait_until};
use tempfile::TempDir;

const DEADLINE: Duration = Duration::from_secs(60);

/// The default capacity of a pipe.
const PIPE: usize = 65_536;

/// Optional settings for an agent.
#[derive(Default)]
struct Setup<'a> {
    /// Gossip address of a member to join.
    join: Option<&'a str>,
    /// Lines of the configuration.
    config: &'a str,
    /// Further arguments.
    arguments: &'a [&'a str],
}

/// Starts an agent with this standard error. The ports are chosen in advance because the log may be unreadable.
/// Retries if another process takes one of them first.
async fn start_agent(name: &str, setup: Setup<'_>, stderr: impl Fn() -> Stdio) -> Agent {
    for _ in 0..5 {
        let [gossip, http] = PortLease::new(2).release()[..] else { unreachable!() };
        let join = setup.join.map_or_else(String::new, |seed| format!(", join_members: ['{seed}']"));
        let config = format!(
            "node: {{ id: {name}, address: '10.0.0.5:9095' }}\n\
             memberlist: {{ profile: local, bind_addr: [127.0.0.1], bind_port: {gossip}{join} }}\n\
             http: {{ listen: '127.0.0.1:{http}' }}\n{}",
            setup.config
        );
        let mut agent = Agent::builder(&config).args(setup.arguments).stderr(stderr()).spawn();
        agent.url = format!("http://127.0.0.1:{http}");
        agent.gossip = Some(format!("127.0.0.1:{gossip}"));
        let up = wait_until(DEADLINE, async || !agent.child.is_running() || agent.get("/ready").await.0 != 0);
        assert!(up.await, "the agent does not answer");
        if agent.child.is_running() {
            return agent;
        }
    }
    panic!("the agent does not start");
}

/// Checks that an agent with an unwritable log remains a normal member, reports the problem and leaves gracefully.
/// `break_log` receives its standard error if that is a pipe.
async fn a_log_that_cannot_be_written(
    arguments: &[&str],
    stderr: impl Fn() -> Stdio,
    break_log: impl FnOnce(&mut Child),
) {
    let witness = start_agent("witness", Setup::default(), Stdio::null).await;
    let setup = Setup { join: witness.gossip.as_deref(), arguments, ..Setup::default() };
    let mut mute = start_agent("mute", setup, stderr).await;
    break_log(&mut mute.child);
    assert!(wait_until(DEADLINE, async || witness.member_state("mute").await == "alive").await);
    assert!(wait_until(DEADLINE, async || mute.member_state("witness").await == "alive").await);

    // Joins and leaves write log lines. A failed write must not stop an actor.
    let guest = start_agent("guest", Setup { join: witness.gossip.as_deref(), ..Setup::default() }, Stdio::null).await;
    assert!(wait_until(DEADLINE, async || mute.member_state("guest").await == "alive").await);
    drop(guest);
    assert!(wait_until(DEADLINE, async || mute.member_state("guest").await == "dead").await);
    assert!(wait_until(DEADLINE, async || mute.problem("log_unwritable").await.is_some()).await);
    let (status, text) = mute.get("/ready").await;
    assert!(status == 200 && text.contains("warning: log_unwritable (stderr): "), "{text}");
    let actors = mute.get_json("/api/v1/actors").await;
    assert!(actors["actors"].as_array().unwrap().iter().all(|actor| actor["state"] == "running"), "{actors}");

    assert_eq!(mute.request("PUT", "/api/v1/kv/annulus/kv/k", r#"{"a": 1}"#).await.0, 200);
    let seen = async || witness.get_json("/api/v1/kv/annulus/kv/k").await["value"]["a"]["value"] == 1;
    assert!(wait_until(DEADLINE, seen).await, "an acknowledged write must reach peers");
    assert_eq!(witness.member_state("mute").await, "alive");

    mute.child.signal("TERM");
    assert_eq!(mute.ends_with(), Some(0));
    assert!(wait_until(DEADLINE, async || witness.member_state("mute").await == "left").await);
}

#[tokio::test]
async fn a_log_on_a_full_disk_does_no_harm() {
    if File::open("/dev/full").is_err() {
        return annulus_testkit::skip_or_fail("/dev/full");
    }
    let full = || OpenOptions::new().write(true).open("/dev/full").unwrap().into();
    a_log_that_cannot_be_written(&[], full, |_| {}).await;
}

#[tokio::test]
async fn log_file_at_the_size_limit_does_not_affect_the_agent() {
    if Command::new("prlimit").arg("--version").output().is_err() {
        return annulus_testkit::skip_or_fail("prlimit");
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    // Set a file size limit, as `ulimit -f` would, after the agent has started writing its log.
    let limit = |child: &mut Child| {
        let arguments = ["--pid", &child.id().to_string(), "--fsize=1"];
        assert!(Command::new("prlimit").args(arguments).status().unwrap().success());
    };
    a_log_that_cannot_be_written(&[], || log.reopen().unwrap().into(), limit).await;
}

#[test]
fn agent_that_cannot_start_a_thread_exits_with_1() {
    if Command::new("prlimit").arg("--version").output().is_err() {
        return annulus_testkit::skip_or_fail("prlimit");
    }
    // The address space has room for the stacks of some of the runtime's threads, or not even for the log's.
    for stack in [64_u64 << 20, 8 << 30] {
        let mut command = Command::new("prlimit");
        command.arg(format!("--as={}", 4_u64 << 30)).arg(env!("CARGO_BIN_EXE_annulus"));
        let builder = AgentBuilder::new(command).config("node: { id: n1 }\nkv: { store: inmemory }");
        let mut agent = builder.env("RUST_MIN_STACK", stack.to_string()).env("TOKIO_WORKER_THREADS", "100").spawn();
        assert_eq!(agent.ends_with(), Some(1), "{}", agent.log());
        assert!(agent.log().starts_with("annulus: cannot start a thread: "), "{}", agent.log());
    }
}

#[tokio::test]
async fn closed_log_pipe_does_not_affect_the_agent() {
    a_log_that_cannot_be_written(&[], Stdio::piped, |child| {
        // Read one line and close the pipe, as `2>&1 | head -1` does.
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        assert!(lines.next().unwrap().is_ok());
    })
    .await;
}

#[tokio::test]
async fn full_log_pipe_does_not_block_the_agent() {
    let full = || {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(&[b'x'; PIPE]).unwrap();
        // Keep the pipe open, so that writes block instead of failing.
        std::mem::forget(reader);
        writer.into()
    };
    a_log_that_cannot_be_written(&[], full, |_| {}).await;
}

const RING: &str = "rings: [{ name: r, key: ring, replication_factor: 1, num_tokens: 4, min_ready_duration: 0s, \
                    heartbeat_period: 1s, heartbeat_timeout: 10s, EXTRA }]";

#[tokio::test]
async fn node_is_not_ready_from_sigterm_until_exit() {
    let ring = RING.replace("EXTRA", "final_sleep: 10m");
    let agent = start_agent("n1", Setup { config: &ring, ..Setup::default() }, Stdio::null).await;
    assert!(wait_until(DEADLINE, async || agent.get("/ready").await.0 == 200).await);
    agent.child.signal("TERM");
    let leaving = async || {
        let (status, text) = agent.get("/ready").await;
        status == 503 && text.starts_with("leaving")
    };
    assert!(wait_until(DEADLINE, leaving).await);
    let state = async || agent.get_json("/api/v1/rings/r").await["instances"][0]["state"].clone();
    assert!(wait_until(DEADLINE, async || state().await == "LEAVING").await);
    assert!(leaving().await, "the final sleep is not over");
    assert_eq!(agent.get_json("/").await["state"], "leaving");
    assert!(
        agent.get_json("/api/v1/rings/r").await["own"]["not_ready"].as_str().unwrap().contains("is leaving the ring")
    );
    assert_eq!(agent.get("/live").await, (200, "live".to_owned()));
}

#[tokio::test]
async fn failed_ring_update_on_shutdown_is_reported_and_exits_1() {
    let Some(consul) = annulus_testkit::servers::consul::Consul::start() else { return };
    let store = |extra: &str| {
        format!("kv: {{ store: consul, consul: {{ host: '{}' }} }}\n{}", consul.host(), RING.replace("EXTRA", extra))
    };
    let goes = store("unregister_on_shutdown: true");
    let stays = store("unregister_on_shutdown: false");
    let start = async |name: &str, config: &str| {
        let agent = start_agent(name, Setup { config, ..Setup::default() }, Stdio::piped).await;
        assert!(wait_until(DEADLINE, async || agent.get("/ready").await.0 == 200).await);
        agent
    };
    let agents = [(start("goes", &goes).await, "removed"), (start("stays", &stays).await, "LEAVING")];
    let in_good_order = start("in-good-order", &goes).await;
    let mut well = in_good_order;
    well.child.signal("TERM");
    assert_eq!(well.ends_with(), Some(0));
    consul.pause();
    for (agent, _) in &agents {
        agent.child.signal("TERM");
    }
    for (mut agent, what) in agents {
        assert_eq!(agent.ends_with(), Some(1), "{what}");
        let log = std::io::read_to_string(agent.child.stderr.take().unwrap()).unwrap();
        let told = log.lines().find(|line| line.starts_with("annulus: not finished: ring r: "));
        assert!(told.is_some_and(|line| line.contains(what)), "{log}");
    }
    consul.resume();
    let kept = consul.request("GET", "/v1/kv/collectors/ring?keys", b"");
    assert!(kept.contains("\"collectors/ring\""), "the ring should still be in Consul: {kept}");
}

#[tokio::test]
async fn idle_http_connections_do_not_block_probes() {
    let agent = start_agent("n1", Setup::default(), Stdio::null).await;
    let address = agent.http();
    let mut crowd = Vec::new();
    for number in 0..600 {
        let mut stream = TcpStream::connect(address).unwrap();
        if number % 2 == 0 {
            stream.write_all(b"GET / HTTP/1.1\r\nx-").unwrap();
        }
        crowd.push(stream);
    }
    // Time out after half the server's idle timeout, so that requests cannot succeed by waiting for idle connections to
    // close.
    let client = annulus_testkit::http_client().timeout(Duration::from_secs(10)).build().unwrap();
    for path in ["/ready", "/live", "/metrics", "/api/v1/members"] {
        let answer = client.get(format!("{}{path}", agent.url)).send().await;
        assert_eq!(answer.map(|answer| answer.status().as_u16()).ok(), Some(200), "{path}");
    }
    assert!(agent.problem("http_crowded").await.is_some());
    drop(crowd);
}

fn gossiping(name: &str, seeds: &[&str]) -> ConfigBuilder {
    let local = |config: &mut Config| config.memberlist.profile = annulus::config::Profile::Local;
    Config::builder(name).store(StoreKind::Memberlist).join_members(seeds.iter().copied()).with(local)
}

#[tokio::test]
async fn write_that_reaches_no_peer_is_not_acknowledged() {
    let network = MemoryNetwork::new();
    let endpoint = |port: u16| network.endpoint(SocketAddr::from(([10, 0, 0, 1], port)));
    let other = Node::builder(gossiping("other", &[]).build().unwrap());
    let other = other.transport(Arc::new(endpoint(1))).start().await.unwrap();
    let deaf = Arc::new(AtomicBool::new(false));
    // Sending packets fails while `deaf` is set, although all peers are up.
    let is_deaf = deaf.clone();
    let unsent = LossyTransport::new(endpoint(2)).with_send_hook(move |_| match is_deaf.load(Ordering::Relaxed) {
        true => Err(std::io::Error::other("the network is unreachable")),
        false => Ok(()),
    });
    let config = gossiping("writer", &["10.0.0.1:1"]).build().unwrap();
    let writer = Node::builder(config).transport(Arc::new(unsent)).start().await.unwrap();
    assert!(wait_until(DEADLINE, async || writer.members().list.len() == 2).await);

    let values = writer.kv::<LwwMap<u32>>("test/");
    let write = async |entry: &'static str| {
        let change = move |map: Option<LwwMap<u32>>| {
            let mut map = map.unwrap_or_default();
            map.insert(annulus::clock::Now::read(), entry, 1);
            Ok(Some(map))
        };
        values.cas("k", change).await
    };
    write("sent").await.unwrap();
    deaf.store(true, Ordering::Relaxed);
    let error = write("unsent").await.unwrap_err();
    assert!(error.to_string().contains("not sent to any peer"), "{error}");
    assert!(writer.problems().iter().any(|problem| problem.code == "gossip_not_sent"));
    deaf.store(false, Ordering::Relaxed);
    // The write is kept and eventually arrives.
    let arrived = other.kv::<LwwMap<u32>>("test/");
    let all = async || arrived.get("k").await.ok().flatten().is_some_and(|map| map.get("unsent").is_some());
    assert!(wait_until(DEADLINE, all).await);

    // A node without peers has nothing to deliver.
    other.leave().await;
    assert!(wait_until(DEADLINE, async || writer.members().list.iter().filter(|m| m.is_live()).count() == 1).await);
    deaf.store(true, Ordering::Relaxed);
    write("alone").await.unwrap();
    writer.stop().await;
}

#[tokio::test]
async fn node_reports_failure_when_its_executor_is_dropped() {
    let local = tokio::task::LocalSet::new();
    let config = Config::builder("n1").store(StoreKind::InMemory).build().unwrap();
    let node = local.run_until(async { Node::builder(config).start_local().unwrap() }).await;
    let closed = tokio::spawn({
        let node = node.clone();
        async move { node.closed().await }
    });
    drop(local);
    let exit = tokio::time::timeout(DEADLINE, closed).await.unwrap().unwrap();
    assert!(matches!(&exit, Exit::Failed { actor, .. } if actor == "node"), "{exit:?}");
    assert!(node.actors().iter().all(|actor| serde_json::json!(actor.state) == "failed"), "{:?}", node.actors());
    let report = node.leave().await;
    assert!(
        report.unfinished[0].contains("had failed"),
        "leave on a failed node must be reported as unfinished: {report:?}"
    );
}

#[tokio::test]
async fn leave_message_that_reaches_no_peer_is_reported() {
    let network = MemoryNetwork::new();
    let endpoint = |port: u16| network.endpoint(SocketAddr::from(([10, 0, 0, 1], port)));
    let with_ring = |config: &mut Config| {
        config.node.address = "10.0.0.1:80".into();
        config.memberlist.leave_timeout = Duration::from_secs(3);
        let ring = annulus::config::RingConfig::named("ingester");
        config.rings = vec![ring.with(|ring| ring.heartbeat_period = Duration::from_secs(1))];
    };
    let other = gossiping("other", &[]).with(with_ring).build().unwrap();
    let other = Node::builder(other).transport(Arc::new(endpoint(1))).start().await.unwrap();
    let deaf = Arc::new(AtomicBool::new(false));
    // Sending packets fails while `deaf` is set, although all peers are up.
    let is_deaf = deaf.clone();
    let unsent = LossyTransport::new(endpoint(2)).with_send_hook(move |_| match is_deaf.load(Ordering::Relaxed) {
        true => Err(std::io::Error::other("the network is unreachable")),
        false => Ok(()),
    });
    let config = gossiping("leaver", &["10.0.0.1:1"]).with(with_ring).build().unwrap();
    let leaver = Node::builder(config).transport(Arc::new(unsent)).start().await.unwrap();
    // Wait until both nodes see both instances.
    let both =
        async || [&leaver, &other].iter().all(|node| node.ring("ingester").unwrap().snapshot().instances().len() == 2);
    assert!(wait_until(DEADLINE, both).await);

    deaf.store(true, Ordering::Relaxed);
    let report = leaver.leave().await;
    assert!(report.unfinished.iter().any(|text| text.contains("ring ingester: ")), "{report:?}");
    assert!(report.unfinished.iter().any(|text| text.contains("the network is unreachable")), "{report:?}");
    other.stop().await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn sigusr_and_sighup_do_not_stop_the_agent_and_files_are_reloaded() {
        let dir = TempDir::new().unwrap();
        let runtime = dir.path().join("runtime.yaml");
        let token = dir.path().join("token");
        fs::write(&runtime, MIRROR).unwrap();
        fs::write(&token, "one\n").unwrap();
        fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
        let set = [
            "--set".to_owned(),
            format!("http.admin_token_file={}", token.display()),
            "--set".to_owned(),
            format!("runtime_config.file={}", runtime.display()),
            "--set".to_owned(),
            "runtime_config.period=1h".to_owned(),
        ];
        let arguments: Vec<&str> = set.iter().map(String::as_str).collect();
        let mut agent = start_agent("n1", Setup { arguments: &arguments, ..Setup::default() }, Stdio::null).await;
        let write = async |token: &str| {
            let request = agent.client.put(format!("{}/api/v1/kv/annulus/kv/k", agent.url)).bearer_auth(token);
            request.body("{}").send().await.unwrap().status().as_u16()
        };
        let hash = async || agent.get_json("/runtime_config").await["hash"].as_str().unwrap_or_default().to_owned();
        assert!(wait_until(DEADLINE, async || !hash().await.is_empty()).await);
        assert_eq!((write("one").await, write("two").await), (200, 401));

        for signal in ["USR1", "USR2", "HUP"] {
            agent.child.signal(signal);
        }
        let before = hash().await;
        fs::write(&runtime, "multi_kv_config: { mirror_enabled: false }\n").unwrap();
        // A byte order mark and CRLF, as Windows editors write.
        fs::write(&token, "\u{feff}two\r\n").unwrap();
        agent.child.signal("HUP");
        assert!(wait_until(DEADLINE, async || hash().await != before).await);
        assert!(wait_until(DEADLINE, async || (write("one").await, write("two").await) == (401, 200)).await);

        // The agent also rereads the file periodically and checks its mode.
        assert_eq!(agent.problem("token_file_open_to_others").await, None);
        fs::write(&token, "three").unwrap();
        fs::set_permissions(&token, fs::Permissions::from_mode(0o666)).unwrap();
        assert!(wait_until(DEADLINE, async || (write("two").await, write("three").await) == (401, 200)).await);
        let told = async || agent.problem("token_file_open_to_others").await.is_some_and(|text| text.contains("0666"));
        assert!(wait_until(DEADLINE, told).await);
        fs::remove_file(&token).unwrap();
        assert!(wait_until(DEADLINE, async || agent.problem("admin_token_unreadable").await.is_some()).await);
        assert_eq!(write("three").await, 200, "the last good token stays valid");

        agent.child.signal("TERM");
        assert_eq!(agent.ends_with(), Some(0));
    }
}
