//! The commands identify an observer, and those that would write through it fail with the setting's name.

use annulus_testkit::cluster::agent::Agent;
use serde_json::json;

const OBSERVER: &str = "
node: { id: watcher, observer: true }
memberlist: { bind_addr: [127.0.0.1], bind_port: 0 }
kv: { store: multi, multi: { primary: inmemory, secondary: memberlist, mirror_enabled: true } }
migration: { enabled: true }
rings: [{ name: ingester, join: false }]
partition_rings: [{ name: ingest, join: false }]
http: { listen: '127.0.0.1:0' }
";

#[test]
fn commands_identify_an_observer_and_cannot_write_through_it() {
    let agent = Agent::start_with(OBSERVER, &[]);
    for command in [
        "kv put annulus/kv/settings {}",
        "kv delete annulus/kv/settings",
        "ring forget ingester a",
        "partitions state ingest 3 INACTIVE",
        "partitions lock ingest 3",
        "partitions forget ingest a",
        "rows found ingester profiles",
        "rows accept-loss ingester profiles 1",
        "migrate restore",
        "migrate forget gone",
        "migrate flip",
        "migrate abort",
    ] {
        let output = agent.ask(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(1), "{command}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("node.observer"), "{command}: {output:?}");
    }
    assert_eq!(agent.json(&["members"])["observers"], json!(["watcher"]));
    let status = String::from_utf8(agent.ask(&["status"]).stdout).unwrap();
    assert!(status.contains(" (observer) ") && status.contains("notice (observer)"), "{status}");
    let migration = agent.text(&["migrate", "status"]);
    assert!(migration.contains("mirrors nothing") && !migration.contains("backfill"), "{migration}");
}
