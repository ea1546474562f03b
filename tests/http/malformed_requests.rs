//! Checks that malformed input on the HTTP port causes at most an error, and that the next client is still served.

use std::net::SocketAddr;
use std::time::Duration;

use annulus::config::{ConfigBuilder, RingConfig, StoreKind};
use annulus::{Config, Node, http};
use annulus_testkit::wait_until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

/// A generous limit. The tests make no claim about response times below it.
const DEADLINE: Duration = Duration::from_secs(30);

/// The expected outcome of a request.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    /// A 4xx status (including 405 and 413), or a close without a response.
    Refused,
    /// A status that is not an error.
    Answered,
    /// Any response but a 500, or a close. Used for ambiguous requests.
    Survived,
}
use Outcome::{Answered, Refused, Survived};

fn config() -> ConfigBuilder {
    let ring = RingConfig::named("ingester").with(|ring| {
        ring.replication_factor = 1;
        ring.num_tokens = 4;
        ring.min_ready_duration = Duration::ZERO;
    });
    Config::builder("n1").store(StoreKind::InMemory).address("10.0.0.5:9095").ring_with(ring)
}

const HOST: &str = "host: 127.0.0.1\r\n";
const KEY: &str = "/api/v1/kv/annulus/kv/flags";

fn request(line: &str, headers: &str, body: &str) -> Vec<u8> {
    format!("{line}\r\n{HOST}{headers}\r\n{body}").into_bytes()
}

fn requests() -> Vec<(&'static str, Outcome, Vec<u8>)> {
    let get = |path: &str| request(&format!("GET {path} HTTP/1.1"), "", "");
    let put =
        |body: &str| request(&format!("PUT {KEY} HTTP/1.1"), &format!("content-length: {}\r\n", body.len()), body);
    let with = |headers: &str, body: &str| request(&format!("PUT {KEY} HTTP/1.1"), headers, body);
    vec![
        // Not HTTP.
        ("zeros", Refused, vec![0; 64]),
        ("a TLS greeting", Refused, b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec()),
        ("HTTP/2", Refused, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec()),
        ("HTTP/0.9", Refused, b"GET /ready\r\n\r\n".to_vec()),
        ("HTTP/3.7", Refused, b"GET /ready HTTP/3.7\r\nhost: 127.0.0.1\r\n\r\n".to_vec()),
        ("text", Refused, b"hello, is anybody there?\r\n\r\n".to_vec()),
        ("line ends alone", Survived, b"\r\n\r\n\r\n\r\n".to_vec()),
        ("a method in small letters", Refused, request("get /ready HTTP/1.1", "", "")),
        ("a method without end", Refused, vec![b'A'; 100_000]),
        // Request heads.
        ("no host", Survived, b"GET /ready HTTP/1.1\r\n\r\n".to_vec()),
        ("a header without colon", Refused, request("GET /ready HTTP/1.1", "nonsense\r\n", "")),
        ("a header without name", Refused, request("GET /ready HTTP/1.1", ": x\r\n", "")),
        ("a header over two lines", Refused, request("GET /ready HTTP/1.1", "x: a\r\n b\r\n", "")),
        ("a control character in a header", Refused, request("GET /ready HTTP/1.1", "x: a\u{1}b\r\n", "")),
        ("a thousand headers", Refused, request("GET /ready HTTP/1.1", &"x: y\r\n".repeat(1000), "")),
        ("a header of 1 MB", Refused, request("GET /ready HTTP/1.1", &format!("x: {}\r\n", "a".repeat(1 << 20)), "")),
        // Lengths.
        ("a length that is negative", Refused, with("content-length: -1\r\n", "{}")),
        ("a length that is no number", Refused, with("content-length: two\r\n", "{}")),
        ("a length above 64 bits", Refused, with("content-length: 99999999999999999999\r\n", "{}")),
        ("two lengths", Refused, with("content-length: 2\r\ncontent-length: 3\r\n", "{} ")),
        (
            "a length and chunks",
            Survived,
            with("content-length: 2\r\ntransfer-encoding: chunked\r\n", "2\r\n{}\r\n0\r\n\r\n"),
        ),
        ("an unknown encoding", Refused, with("transfer-encoding: gzip\r\n", "{}")),
        ("a chunk that is no number", Refused, with("transfer-encoding: chunked\r\n", "zz\r\n{}\r\n0\r\n\r\n")),
        ("a chunk above 64 bits", Refused, with("transfer-encoding: chunked\r\n", "fffffffffffffffff\r\n")),
        ("a length far above the limit", Refused, with("content-length: 999999999\r\n", "{}")),
        // Targets.
        ("a path that goes up", Refused, get("/../../etc/passwd")),
        ("a path that goes up in a key", Survived, get("/api/v1/kv/../../etc/passwd")),
        ("encoded dots", Refused, get("/%2e%2e/%2e%2e/etc/passwd")),
        ("a broken escape", Refused, get("/api/v1/kv/%zz")),
        ("an escape cut short", Refused, get("/api/v1/kv/%4")),
        ("bytes that are no UTF-8", Refused, get("/api/v1/kv/%ff%fe")),
        ("an escaped NUL", Refused, get("/api/v1/kv/%00")),
        ("a path of 100 KB", Refused, get(&format!("/{}", "a".repeat(100_000)))),
        ("a blank in the path", Refused, get("/ready or not")),
        ("an absolute target", Survived, get("http://evil.example/ready")),
        ("an asterisk", Refused, request("OPTIONS * HTTP/1.1", "", "")),
        ("CONNECT", Refused, request("CONNECT evil.example:443 HTTP/1.1", "", "")),
        ("a hundred thousand parameters", Survived, get(&format!("/api/v1/kv?{}", "a=b&".repeat(10_000)))),
        ("a hash that is no number", Refused, get("/api/v1/rings/ingester/lookup?hash=x")),
        ("a hash above 32 bits", Refused, get("/api/v1/rings/ingester/lookup?hash=4294967296")),
        // Bodies.
        ("no JSON", Refused, put("{")),
        ("deep JSON", Refused, put(&"[".repeat(100_000))),
        ("JSON that is no map", Refused, put("[1]")),
        ("a number without end", Survived, put(&format!("{{\"a\": {}}}", "9".repeat(10_000)))),
        ("half of a surrogate", Refused, put(r#"{"a": "\ud800"}"#)),
        ("a name twice", Survived, put(r#"{"a": 1, "a": 2}"#)),
        (
            "bytes that are no text",
            Refused,
            [
                &b""[..],
                b"PUT /api/v1/kv/annulus/kv/flags HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: 3\r\n\r\n\xff\xfe\xfd",
            ]
            .concat(),
        ),
        ("a good one", Answered, get("/api/v1/rings")),
    ]
}

/// Returns the response status, or `None` if the connection closes without a response.
async fn status(address: SocketAddr, bytes: &[u8]) -> Option<u16> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The server may respond and close before it has read the whole request.
    let _ = stream.write_all(bytes).await;
    let _ = stream.shutdown().await;
    let mut answer = Vec::new();
    // A connection reset counts as a close.
    let _ = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut answer)).await.expect("neither answered nor closed");
    let head = String::from_utf8_lossy(&answer);
    head.strip_prefix("HTTP/1.").and_then(|rest| rest.get(2..5)).map(|status| status.parse().unwrap())
}

#[tokio::test]
async fn malformed_http_requests_never_crash_the_server() {
    let node = Node::builder(config().build().unwrap()).start().await.unwrap();
    node.ring("ingester").unwrap().wait_until(|snapshot| snapshot.instances().len() == 1).await.unwrap();
    let server = http::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = server.local_addr();
    let (stop, stopped) = oneshot::channel::<()>();
    let server = tokio::spawn(server.run(node.clone(), async move { drop(stopped.await) }));
    let ready = b"GET /ready HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n";
    assert!(wait_until(DEADLINE, async || status(address, ready).await == Some(200)).await);

    for (what, outcome, bytes) in requests() {
        let status = status(address, &bytes).await;
        let as_expected = match outcome {
            Refused => status.is_none_or(|status| (400..500).contains(&status)),
            Answered => status.is_some_and(|status| status < 400),
            Survived => status.is_none_or(|status| status != 500),
        };
        assert!(as_expected, "{what}: {status:?}, {outcome:?} was expected");
    }
    assert_eq!(status(address, ready).await, Some(200), "the next client is served");
    assert!(node.actors().iter().all(|actor| actor.total_restarts() == 0), "{:?}", node.actors());
    node.stop().await;
    drop(stop);
    tokio::time::timeout(DEADLINE, server).await.unwrap().unwrap().unwrap();
}
