//! An agent under a memory limit refuses writes instead of aborting.

use std::process::Command;

use annulus_testkit::cluster::agent::Agent;

const CONFIG: &str = "
node: { id: only }
memberlist: { bind_addr: [127.0.0.1], bind_port: 0 }
http: { listen: '127.0.0.1:0' }
";

/// Limits the agent's data segment, so that it can grow by a half before it counts as nearly full.
fn limit_memory(agent: &Agent) {
    let pid = agent.child.id().to_string();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let used = status.lines().find_map(|line| line.strip_prefix("VmData:")).unwrap();
    let used: u64 = used.trim().trim_end_matches(" kB").parse().unwrap();
    let limit = format!("--data={}", used * 2 * 1024);
    assert!(Command::new("prlimit").args(["--pid", &pid, &limit]).status().unwrap().success());
}

#[tokio::test]
async fn writes_are_refused_before_the_limit_and_deletes_make_room() {
    if Command::new("prlimit").arg("--version").output().is_err() {
        return annulus_testkit::skip_or_fail("prlimit");
    }
    let agent = Agent::builder(CONFIG).start();
    limit_memory(&agent);
    let body = format!(r#"{{"text": "{}"}}"#, "x".repeat(100_000));
    let path = |number: usize| format!("/api/v1/kv/annulus/kv/{number}");

    let mut written = 0;
    let refusal = loop {
        match agent.request("PUT", &path(written), &body).await {
            (200, _) => written += 1,
            (_, refusal) => break refusal,
        }
    };
    assert!(written > 10 && refusal.contains("MiB of memory"), "after {written} writes: {refusal}");
    assert!(agent.problem("gossip_store_full").await.unwrap().contains("MiB of memory"));
    assert_eq!(agent.get(&path(0)).await.0, 200);
    assert_eq!(agent.get("/api/v1/export?prefix=annulus/kv/0").await.0, 200, "a backup is still possible");

    assert_eq!(agent.request("PUT", &path(0), &body).await.0, 200, "a value may keep its size");

    for number in 0..5 {
        assert_eq!(agent.request("DELETE", &path(number), "").await.0, 200);
    }
    assert_eq!(agent.request("PUT", &path(written), &body).await.0, 200, "a delete frees room at once");
}
