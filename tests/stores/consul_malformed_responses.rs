//! Sends malformed Consul responses to nodes. No lookup may fail, no instance may be removed and no actor may die. An
//! unusable response must produce an error.

use annulus::clock::Now;
use annulus::config::StoreKind;
use annulus::kv::{LwwMap, StoreError, Value};
use annulus::{JSON_PREFIX, Node};
use annulus_core::kv::CasAction;
use annulus_testkit::checks::workload::Workload;
use annulus_testkit::cluster::fleet::{Fleet, RING, RING_KEY, all_identities, assert_same_identities, until};
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::servers::consul::Consul;

type Flags = LwwMap<serde_json::Value>;

/// Builds an HTTP response whose head matches its body.
fn answered(status: &str, headers: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}").into_bytes()
}

fn ok(body: &str) -> Vec<u8> {
    answered("200 OK", "X-Consul-Index: 7\r\n", body)
}

/// Returns the JSON for one key-value pair.
fn pair(key: &str, value: &str, index: &str) -> String {
    format!(r#"{{"LockIndex":0,"Key":"{key}","Flags":0,"Value":{value},"CreateIndex":1,"ModifyIndex":{index}}}"#)
}

fn one(value: &str, index: &str) -> Vec<u8> {
    ok(&format!("[{}]", pair("collectors/ring", value, index)))
}

/// The responses to reads.
fn reads() -> Vec<(&'static str, Vec<u8>)> {
    let ring = r#""AAAA""#;
    vec![
        ("nothing", Vec::new()),
        ("not HTTP", b"\x15\x03\x01\x00\x02\x02\x46".to_vec()),
        ("a banner", b"SSH-2.0-OpenSSH_9.2\r\n".to_vec()),
        ("half a head", b"HTTP/1.1 200 OK\r\nX-Consul-In".to_vec()),
        ("no such status", b"HTTP/1.1 999 What\r\nContent-Length: 0\r\n\r\n".to_vec()),
        ("a body that is too short", b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n[{\"Key\":".to_vec()),
        ("a bad chunk", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n[]\r\n0\r\n\r\n".to_vec()),
        ("a head without end", [&b"HTTP/1.1 200 OK\r\n"[..], &b"X-A: b\r\n".repeat(20_000)].concat()),
        ("no body", ok("")),
        ("null", ok("null")),
        ("an object", ok("{}")),
        ("an empty list", ok("[]")),
        ("a list of null", ok("[null]")),
        ("a list of numbers", ok("[1, 2]")),
        ("half of the JSON", ok("[{\"Key\":\"collectors/ri")),
        ("deep JSON", ok(&"[".repeat(100_000))),
        ("a page of HTML", ok("<html><body>It works!</body></html>")),
        ("another key", ok(&format!("[{}]", pair("collectors/gnir", ring, "5")))),
        ("two pairs", ok(&format!("[{0},{0}]", pair("collectors/ring", ring, "5")))),
        ("an index of 0", one(ring, "0")),
        ("a negative index", one(ring, "-1")),
        ("an index above 64 bits", one(ring, "18446744073709551616")),
        ("no base64", one(r#""%%%""#, "5")),
        ("a value that is no text", one("17", "5")),
        ("a value that is no ring", one(r#""dGhpcyBpcyBub3QgYSByaW5n""#, "5")),
        ("3 MB of blanks", ok(&" ".repeat(3 << 20))),
        ("a redirect", answered("301 Moved Permanently", "Location: http://127.0.0.1:1/\r\n", "")),
        ("no content", b"HTTP/1.1 204 No Content\r\n\r\n".to_vec()),
        ("404 of somebody else", answered("404 Not Found", "Content-Type: text/plain\r\n", "404 page not found\n")),
    ]
}

/// The responses to writes.
fn writes() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("nothing", Vec::new()),
        ("maybe", ok("maybe")),
        ("neither true nor false", ok("")),
        ("a megabyte of true", ok(&"true".repeat(250_000))),
        ("a redirect", answered("307 Temporary Redirect", "Location: http://127.0.0.1:1/\r\n", "")),
        ("no such status", b"HTTP/1.1 999 What\r\nContent-Length: 0\r\n\r\n".to_vec()),
    ]
}

/// Reads from or writes to the store directly, and returns the result.
async fn ask(node: &Node, method: &str) -> Result<String, StoreError> {
    if method == "GET" {
        return node.store().get_latest(RING_KEY).await.map(|entry| format!("{entry:?}"));
    }
    let write = Box::new(|old: Option<&Value>| {
        let mut flags = old.and_then(|old| old.downcast_ref::<Flags>()).cloned().unwrap_or_default();
        flags.insert(Now::read(), "flag", true.into());
        CasAction::Write(Value::new(flags))
    });
    node.store().cas(&format!("{JSON_PREFIX}flags"), write).await.map(|outcome| format!("{outcome:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_consul_responses_return_errors_and_leave_the_ring_intact() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let host = proxy.host();
    let fleet = Fleet::start(2, move |_, config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host.clone_from(&host);
        config.rings[0].replication_factor = 2;
        config.rings[0].auto_forget_unhealthy_periods = 1;
    })
    .await;
    let before = all_identities(&fleet);
    let workload = Workload::lookups(&fleet.nodes);
    for (method, answers) in [("GET", reads()), ("PUT", writes())] {
        for (what, bytes) in answers {
            proxy.set(Fault::Raw { method, bytes });
            let answer = ask(&fleet.nodes[0], method).await;
            assert!(answer.is_err(), "{what} in response to {method} was accepted as {answer:?}");
        }
        // The nodes' own watches and heartbeats may have missed the earlier responses. Only the last one stays in
        // place, so wait until each node reports it.
        for node in &fleet.nodes {
            until(&format!("{} tells of it", node.id()), async || {
                node.ring(RING).unwrap().own().unwrap().last_error.is_some()
            })
            .await;
        }
        workload.wait_for_lookups().await;
        proxy.set(Fault::None);
        for node in &fleet.nodes {
            until(&format!("{} goes on", node.id()), async || {
                node.ring(RING).unwrap().own().unwrap().last_error.is_none()
            })
            .await;
        }
    }
    workload.stop().await.assert_lookups();
    fleet.complete().await;
    assert_same_identities(&fleet, &before);
    for node in &fleet.nodes {
        assert!(node.actors().iter().all(|actor| actor.total_restarts() == 0), "{:?}", node.actors());
    }
    fleet.stop().await;
}
