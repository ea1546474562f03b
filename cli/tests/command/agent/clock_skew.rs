//! Tests that a wrong clock is reported, and that it neither loses writes nor keeps dead instances alive, even after it
//! is corrected.
//!
//! The tests use real agents under libfaketime, and a real Consul. They take about 30 seconds, because an instance is
//! dead only after the heartbeat timeout and clocks are reread once per second.

#![cfg(unix)]

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use annulus_testkit::child_process::libfaketime;
use annulus_testkit::cluster::agent::Agent;
use serde_json::{Value, json};
use tempfile::TempDir;

const DEADLINE: Duration = Duration::from_secs(60);

/// An agent with a clock of its own. Killed when dropped.
struct ClockedAgent {
    process: Agent,
}

impl ClockedAgent {
    fn start(config: &str, library: Option<PathBuf>, offset: &str) -> Self {
        let mut builder = Agent::builder(config);
        let clock = builder.file("clock");
        fs::write(&clock, offset).unwrap();
        if let Some(library) = library {
            builder = builder.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", clock);
            builder = builder.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("FAKETIME_CACHE_DURATION", "1");
        }
        Self { process: builder.start() }
    }

    fn set_clock(&self, offset: &str) {
        fs::write(self.process.file("clock"), offset).unwrap();
    }

    fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        self.process.blocking_request(method, path, body)
    }

    fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.request("GET", path, "").1).unwrap_or_default()
    }

    fn ring(&self) -> Value {
        self.get("/api/v1/rings/r")
    }

    fn instance(&self, id: &str) -> Value {
        let ring = self.ring();
        ring["instances"].as_array().into_iter().flatten().find(|one| one["id"] == id).cloned().unwrap_or_default()
    }

    fn healthy(&self) -> usize {
        self.ring()["instances"].as_array().into_iter().flatten().filter(|one| one["healthy"] == true).count()
    }

    fn has_problem(&self, code: &str) -> bool {
        self.request("GET", "/api/v1/problems", "").1.contains(&format!("\"{code}\""))
    }

    fn owners(&self) -> Vec<Value> {
        let owner = |key: u32| self.get(&format!("/api/v1/rings/r/lookup?key=k{key}"))["instances"].clone();
        (0..20).map(owner).collect()
    }

    #[track_caller]
    fn eventually(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let end = Instant::now() + DEADLINE;
        while !condition(self) {
            let said = || [self.request("GET", "/api/v1/rings/r", "").1, self.request("GET", "/api/v1/problems", "").1];
            assert!(Instant::now() < end, "{what}: {:?}", said());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn gossip_address(&self) -> String {
        let address = || self.get("/api/v1/members")["members"][0]["address"].as_str().map(str::to_owned);
        self.eventually("its own address", |_| address().is_some());
        address().unwrap()
    }
}

fn config(id: &str, store: &str, extra: &str) -> String {
    format!(
        "node: {{ id: {id}, address: '127.0.0.1:9095' }}\n\
         memberlist: {{ bind_addr: [127.0.0.1], bind_port: 0, rejoin_interval: 1s, pull_push_interval: 1s{store} }}\n\
         rings: [{{ name: r, replication_factor: 3, num_tokens: 16, min_ready_duration: 0s, heartbeat_period: 1s{extra} }}]\n\
         http: {{ listen: '127.0.0.1:0' }}\n"
    )
}

fn joining(seed: Option<&ClockedAgent>) -> String {
    seed.map_or_else(String::new, |seed| format!(", join_members: ['{}']", seed.gossip_address()))
}

const KEY: &str = "/api/v1/kv/annulus/kv/z";

#[test]
fn fleet_started_with_wrong_clocks_loses_nothing_when_they_are_corrected() {
    let Some(library) = libfaketime() else { return };
    let mut fleet: Vec<ClockedAgent> = Vec::new();
    for id in ["n0", "n1", "n2", "n3"] {
        let config = config(id, &joining(fleet.first()), ", heartbeat_timeout: 20s");
        fleet.push(ClockedAgent::start(&config, Some(library.clone()), "+3600"));
    }
    for agent in &fleet {
        agent.eventually("four instances", |agent| agent.healthy() == 4);
    }
    assert_eq!(fleet[0].request("PUT", KEY, r#"{"a":1}"#).0, 200);
    fleet[3].eventually("the first write", |agent| agent.request("GET", KEY, "").1.contains("\"a\""));
    for agent in &fleet {
        agent.set_clock("+0");
    }
    let right = |agent: &ClockedAgent| agent.instance("n0")["heartbeat_age_s"].as_i64().is_some_and(|age| age < -1800);
    fleet[0].eventually("the clock is right", right);
    for agent in &mut fleet[2..] {
        agent.process.child.stop();
        agent.process.restart();
    }
    for agent in &fleet {
        agent.eventually("all four again", |agent| {
            agent.healthy() == 4 && agent.ring()["digest"] == fleet[0].ring()["digest"]
        });
        agent.eventually("the same owners", |agent| agent.owners() == fleet[0].owners());
    }
    assert!(fleet[3].has_problem("key_dated_ahead"), "{}", fleet[3].request("GET", "/api/v1/problems", "").1);
    assert!(fleet[3].request("GET", "/metrics", "").1.contains("annulus_pairs_refused_total{reason=\"dated_ahead\"}"));
    for (writer, entry) in [(1, "b"), (3, "c")] {
        assert_eq!(fleet[writer].request("PUT", KEY, &json!({ entry: 1 }).to_string()).0, 200);
        for agent in &fleet {
            let entry = format!("\"{entry}\"");
            agent.eventually("the write", |agent| agent.request("GET", KEY, "").1.contains(&entry));
        }
    }
    assert_eq!(fleet[2].request("DELETE", KEY, "").0, 200);
    for agent in &fleet {
        agent.eventually("the delete", |agent| agent.request("GET", KEY, "").0 == 404);
    }
}

#[test]
fn clock_two_hours_ahead_is_reported_and_its_deletes_and_leave_still_apply() {
    let Some(library) = libfaketime() else { return };
    let mut fleet: Vec<ClockedAgent> = Vec::new();
    for id in ["n0", "n1", "n2", "fast"] {
        let config = config(id, &joining(fleet.first()), ", heartbeat_timeout: 5s");
        fleet.push(ClockedAgent::start(&config, Some(library.clone()), "+0"));
    }
    for agent in &fleet {
        agent.eventually("four instances", |agent| agent.healthy() == 4);
    }
    assert_eq!(fleet[0].request("PUT", KEY, r#"{"a":1}"#).0, 200);
    let mut fast = fleet.pop().unwrap();
    fast.eventually("the write", |agent| agent.request("GET", KEY, "").0 == 200);
    fast.set_clock("+7200");
    // With only one peer, a node could not tell which clock is wrong.
    fast.eventually("its clock is off", |agent| {
        agent.has_problem("clock_off")
            && agent.request("GET", "/api/v1/problems", "").1.contains("ahead of the clocks of most of")
    });
    let problems = fast.request("GET", "/api/v1/problems", "").1;
    assert!(
        problems.contains("this node's clock is 1h 59m") || problems.contains("this node's clock is 2h"),
        "{problems}"
    );
    assert!(fleet.iter().all(|agent| !agent.has_problem("clock_off")));
    assert_eq!(fast.request("DELETE", KEY, "").0, 200);
    for agent in &fleet {
        agent.eventually("the delete", |agent| agent.request("GET", KEY, "").0 == 404);
    }
    fast.process.child.signal("TERM");
    for agent in &fleet {
        agent.eventually("the goodbye", |agent| agent.instance("fast").is_null());
    }
    assert!(fast.process.child.wait().unwrap().success());
}

/// Starts three agents whose clocks are ahead by `offset` seconds, then corrects the clocks.
fn fleet_that_was_ahead(library: &std::path::Path, offset: &str, ring: &str) -> Vec<ClockedAgent> {
    let mut fleet: Vec<ClockedAgent> = Vec::new();
    for id in ["n0", "n1", "n2"] {
        let config = config(id, &joining(fleet.first()), ring);
        fleet.push(ClockedAgent::start(&config, Some(library.to_owned()), offset));
    }
    for agent in &fleet {
        agent.eventually("three instances", |agent| agent.healthy() == 3);
    }
    for agent in &fleet {
        agent.set_clock("+0");
    }
    for agent in &fleet {
        let set = |agent: &ClockedAgent| agent.instance("n0")["heartbeat_age_s"].as_i64().is_some_and(|age| age < -600);
        agent.eventually("its clock is right", set);
    }
    fleet
}

#[test]
fn after_clock_correction_a_dead_instance_is_detected_despite_a_future_heartbeat() {
    let Some(library) = libfaketime() else { return };
    // One offset is within the allowed clock skew, and one is beyond it.
    for offset in ["+1200", "+3600"] {
        let ring = ", heartbeat_timeout: 5s, auto_forget_unhealthy_periods: 2";
        let mut fleet = fleet_that_was_ahead(&library, offset, ring);
        fleet.pop().unwrap().process.child.stop();
        for agent in &fleet {
            agent.eventually("the dead one is not healthy", |agent| agent.healthy() == 2);
            agent.eventually("it is forgotten", |agent| agent.instance("n2").is_null());
        }
    }
}

#[test]
fn after_clock_correction_a_restarted_instance_rejoins_the_ring() {
    let Some(library) = libfaketime() else { return };
    let mut fleet = fleet_that_was_ahead(&library, "+3600", ", heartbeat_timeout: 5s");
    fleet[2].process.child.signal("TERM");
    assert!(fleet[2].process.child.wait().unwrap().success());
    fleet[2].process.restart();
    for agent in &fleet {
        agent.eventually("all three", |agent| agent.healthy() == 3);
        agent.eventually("the same owners", |agent| agent.owners() == fleet[0].owners());
    }
}

mod through_consul {
    use super::*;
    use annulus_testkit::servers::consul::Consul;

    fn consul_config(consul: &Consul, id: &str, extra: &str) -> String {
        format!("kv: {{ store: consul, consul: {{ host: '{}' }} }}\n{}", consul.host(), config(id, "", extra))
    }

    #[test]
    fn future_heartbeat_in_consul_is_unhealthy_and_reported_until_the_clock_is_fixed() {
        let (Some(library), Some(consul)) = (libfaketime(), Consul::start()) else { return };
        let start = |id: &str, offset: &str| {
            let config = consul_config(&consul, id, ", heartbeat_timeout: 4s");
            ClockedAgent::start(&config, (offset != "+0").then(|| library.clone()), offset)
        };
        let fleet = ["n0", "n1", "n2"].map(|id| start(id, "+0"));
        let mut bad = start("bad", "+400d");
        for agent in &fleet {
            agent.eventually("three are healthy, one is dated ahead", |agent| {
                agent.healthy() == 3 && agent.instance("bad")["dated_ahead"] == true
            });
            assert_eq!(agent.instance("bad")["healthy"], false);
            assert!(agent.has_problem("future_heartbeat"));
            assert!(agent.request("GET", "/api/v1/problems", "").1.contains("r/bad"));
            assert!(agent.request("GET", "/metrics", "").1.contains("annulus_ring_dated_ahead{name=\"r\"} 1"));
        }
        bad.eventually("its own clock is off", |agent| agent.has_problem("clock_off"));
        bad.process.child.stop();
        bad.set_clock("+0");
        bad.process.restart();
        for agent in &fleet {
            agent.eventually("it has dated itself back", |agent| {
                agent.healthy() == 4
                    && agent.instance("bad")["heartbeat_age_s"].as_i64().is_some_and(|age| age.abs() < 100)
            });
            agent.eventually("that is over", |agent| !agent.has_problem("future_heartbeat"));
        }
        bad.process.child.stop();
        for agent in &fleet {
            agent.eventually("it is dead", |agent| agent.healthy() == 3);
        }
    }

    #[test]
    fn owners_agree_after_a_flip_despite_a_future_heartbeat_in_consul() {
        let (Some(library), Some(consul)) = (libfaketime(), Consul::start()) else { return };
        let dir = TempDir::new().unwrap();
        let runtime = dir.path().join("runtime.yaml");
        let name_primary = |store: &str| {
            let next = dir.path().join("next");
            fs::write(&next, format!("multi_kv_config: {{ mirror_enabled: true, primary: {store} }}\n")).unwrap();
            fs::rename(next, &runtime).unwrap();
        };
        let start = |id: &str, seed: Option<&ClockedAgent>| {
            let stores = format!(
                "kv: {{ store: multi, consul: {{ host: '{}', watch_rate_limit: 0 }} }}\n\
                 runtime_config: {{ file: '{}', period: 200ms }}\n",
                consul.host(),
                runtime.display()
            );
            let ring = config(id, &joining(seed), ", heartbeat_timeout: 4s");
            ClockedAgent::start(&format!("{stores}{ring}"), None, "+0")
        };
        name_primary("consul");
        let mut fleet = vec![start("n0", None)];
        for id in ["n1", "n2"] {
            fleet.push(start(id, fleet.first()));
        }
        let mut bad = ClockedAgent::start(
            &consul_config(&consul, "bad", ", heartbeat_timeout: 4s"),
            Some(library.clone()),
            "+400d",
        );
        for agent in &fleet {
            agent.eventually("three are healthy, one is dated ahead", |agent| {
                agent.healthy() == 3 && agent.instance("bad")["dated_ahead"] == true
            });
            agent.eventually("the gate names it", |agent| {
                let gates = agent.get("/api/v1/migration")["gates"].clone();
                let mut gates = gates.as_array().into_iter().flatten();
                gates.any(|gate| {
                    let reason = gate["reason"].as_str().unwrap_or_default();
                    gate["name"] == "parity"
                        && gate["open"] == false
                        && reason.contains("future timestamps")
                        && reason.contains("bad")
                })
            });
        }
        bad.process.child.stop();
        name_primary("memberlist");
        // The entry of the stopped instance closes these gates for as long as its date lies ahead.
        let overrides = r#"{"gates": {"parity": "a test", "members": "a test", "heartbeats": "a test"}}"#;
        for agent in &fleet {
            agent.eventually("it takes the overrides", |agent| {
                agent.request("POST", "/api/v1/migration/override", overrides).0 == 200
            });
            agent.eventually("it reads gossip", |agent| agent.get("/api/v1/migration")["primary"] == "memberlist");
        }
        // Start a new node, which has never seen Consul's earlier contents.
        fleet.push(start("late", fleet.first()));
        for agent in &fleet {
            agent.eventually("the same ring", |agent| {
                agent.healthy() == 4
                    && agent.instance("bad").is_null()
                    && agent.ring()["digest"] == fleet[0].ring()["digest"]
            });
            agent.eventually("the same owners", |agent| agent.owners() == fleet[0].owners());
        }
    }

    #[test]
    fn dead_instance_with_a_future_heartbeat_is_auto_forgotten() {
        let (Some(library), Some(consul)) = (libfaketime(), Consul::start()) else { return };
        let extra = ", heartbeat_timeout: 4s, auto_forget_unhealthy_periods: 2";
        let start = |id: &str, library: Option<PathBuf>, offset: &str| {
            ClockedAgent::start(&consul_config(&consul, id, extra), library, offset)
        };
        let fleet = ["n0", "n1", "n2"].map(|id| start(id, None, "+0"));
        let mut bad = start("bad", Some(library), "+400d");
        fleet[0].eventually("it is there", |agent| agent.instance("bad")["dated_ahead"] == true);
        bad.process.child.stop();
        for agent in &fleet {
            agent.eventually("it is forgotten", |agent| agent.instance("bad").is_null() && agent.healthy() == 3);
        }
    }

    #[test]
    fn lookups_succeed_after_a_suspension_longer_than_the_heartbeat_timeout() {
        let Some(consul) = Consul::start() else { return };
        let start = |id: &str| ClockedAgent::start(&consul_config(&consul, id, ", heartbeat_timeout: 4s"), None, "+0");
        let fleet = ["n0", "n1", "n2"].map(start);
        for agent in &fleet {
            agent.eventually("three instances", |agent| agent.healthy() == 3);
        }
        fleet[2].process.child.pause();
        // Suspend the agent for longer than the heartbeat timeout, so that the heartbeats it has seen expire.
        std::thread::sleep(Duration::from_secs(5));
        fleet[2].process.child.resume();
        let end = Instant::now() + Duration::from_millis(1500);
        while Instant::now() < end {
            let (status, body) = fleet[2].request("GET", "/api/v1/rings/r/lookup?key=k&op=read", "");
            assert_eq!(status, 200, "{body}");
        }
    }
}
