//! `annulus migrate override` lets a flip by the runtime file pass its gates.

use annulus_testkit::cluster::agent::Agent;
use annulus_testkit::cluster::runtime_file::{RuntimeFile, WIRED};

#[test]
fn a_blocked_flip_proceeds_once_all_its_gates_are_overridden() {
    let file = RuntimeFile::new(WIRED);
    let agent = Agent::start(&format!(
        "node: {{ id: a, address: '127.0.0.1:9095' }}\n\
         memberlist: {{ bind_addr: [127.0.0.1], bind_port: 0 }}\n\
         kv: {{ store: multi, multi: {{ primary: inmemory, secondary: memberlist }} }}\n\
         runtime_config: {{ file: ['{}'], period: 100ms }}\n\
         rings: [{{ name: ingester, replication_factor: 1, min_ready_duration: 0s }}]\n\
         http: {{ listen: '127.0.0.1:0' }}\n",
        file.path()
    ));
    let refusal = |gate: &str| {
        let output = agent.ask(&["migrate", "override", gate]);
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    agent.eventually_in_ring("ACTIVE");
    assert!(refusal("mirror=a test").contains("no flip by the runtime file waits"));
    assert!(refusal("moon=a test").contains("there is no gate moon"));
    assert!(refusal("mirror=").contains("the reason must not be empty"));

    file.write("multi_kv_config: { primary: memberlist }\n");
    let status = ["migrate", "status", "--output", "json"];
    agent.eventually(&status, |status| {
        let mut gates = status["gates"].as_array().unwrap().iter();
        status["pending_flip"].is_object() && gates.any(|gate| gate["name"] == "members" && gate["open"] == true)
    });
    assert!(refusal("mirror=a test").contains("the flip still waits for backfill, parity\n"));

    agent.text(&["migrate", "override", "backfill=a test", "parity=a test"]);
    agent.eventually(&status, |status| status["primary"] == "memberlist");
    agent.wait_for_log(|log| log.contains("gate parity was overridden").then_some(()));
}
