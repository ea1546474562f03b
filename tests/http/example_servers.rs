//! Checks that the example servers work as documented, alone and together, and that their nodes' pages work under a
//! path prefix and behind a proxy.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use annulus_testkit::child_process::{ChildGuard, clean_command, example};
use annulus_testkit::{PortLease, wait_until};
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use axum::{Router, body};
use reqwest::Client;
use reqwest::header::{ACCEPT, CONTENT_TYPE, HOST, HeaderMap};

const DEADLINE: Duration = Duration::from_secs(60);

fn start(program: &Path, arguments: &[&str]) -> ChildGuard {
    clean_command(program.to_str().unwrap()).args(arguments).spawn().unwrap().into()
}

/// Forwards requests under `/team` to the server's `/annulus`, like an ingress.
async fn proxy(to: SocketAddr) -> SocketAddr {
    async fn hand_on(State((client, to)): State<(Client, SocketAddr)>, request: Request) -> impl IntoResponse {
        let target = request.uri().path_and_query().unwrap().as_str().strip_prefix("/team").unwrap().to_owned();
        let (head, body) = request.into_parts();
        let mut headers = head.headers;
        headers.remove(HOST);
        headers.insert("x-forwarded-for", "192.0.2.7".parse().unwrap());
        let asked = client.request(head.method, format!("http://{to}/annulus{target}")).headers(headers);
        let answer = asked.body(body::to_bytes(body, 1 << 20).await.unwrap()).send().await.unwrap();
        let kept =
            [CONTENT_TYPE].into_iter().filter_map(|name| Some((name.clone(), answer.headers().get(name)?.clone())));
        (answer.status(), kept.collect::<HeaderMap>(), answer.bytes().await.unwrap())
    }
    let app = Router::new().fallback(hand_on).with_state((annulus_testkit::http_client().build().unwrap(), to));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, app).await });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn embedding_examples_share_a_ring_and_serve_its_page() {
    let programs = ["embed_axum", "embed_actix_web", "embed_hyper"].map(example);
    let [Some(axum), Some(actix), Some(hyper)] = programs else { return };
    let ports = PortLease::new(6).release();
    let [a, b, c, gossip_a, gossip_b, gossip_c] = ports[..] else { unreachable!() };
    let text = |port: u16| port.to_string();
    let _first = start(&axum, &["a", &text(a), &text(gossip_a)]);
    let seed = format!("127.0.0.1:{gossip_a}");
    let _second = start(&actix, &["b", &text(b), &text(gossip_b), &seed]);
    let _third = start(&hyper, &["c", &text(c), &text(gossip_c), &seed]);

    let client = annulus_testkit::http_client().timeout(DEADLINE).build().unwrap();
    let answers = async |port: u16| {
        let mut all = String::new();
        for key in 0..20 {
            let answer = client.get(format!("http://127.0.0.1:{port}/items/{key}")).send().await.ok()?;
            all.push_str(&answer.text().await.ok()?);
        }
        Some(all)
    };
    let agree = async || {
        let of_a = answers(a).await;
        let of_b = answers(b).await;
        let of_c = answers(c).await;
        let is_shared = |all: String| ["a", "b", "c"].iter().all(|id| all.contains(&format!(" lives on {id}")));
        of_a == of_b && of_b == of_c && of_a.is_some_and(is_shared)
    };
    assert!(
        wait_until(DEADLINE, agree).await,
        "{:?} / {:?} / {:?}",
        answers(a).await,
        answers(b).await,
        answers(c).await
    );

    for port in [a, b] {
        let proxy = proxy(SocketAddr::from(([127, 0, 0, 1], port))).await;
        let root = format!("http://{proxy}/team");
        let page = client.get(format!("{root}/ring/items")).header(ACCEPT, "text/html").send().await.unwrap();
        assert_eq!(page.status(), 200);
        let html = page.text().await.unwrap();
        let style = html.split("rel=\"stylesheet\" href=\"").nth(1).or_else(|| html.split("href=\"").nth(1)).unwrap();
        let style = style.split('"').next().unwrap();
        assert!(style.starts_with("../"), "{style}");
        let found = client.get(format!("{root}/ring/{style}")).send().await.unwrap();
        assert_eq!(
            (found.status().as_u16(), &found.headers()[CONTENT_TYPE]),
            (200, &"text/css; charset=utf-8".parse().unwrap())
        );
        // Changes through a proxy require a token.
        let forget = client.post(format!("{root}/ring/items")).body("forget=a").send().await.unwrap();
        assert_eq!(forget.status(), 403);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn embedding_examples_leave_on_sigterm_without_failing_forwarded_requests() {
    let programs = ["embed_axum", "embed_actix_web", "embed_hyper"].map(example);
    let [Some(axum), Some(actix), Some(hyper)] = programs else { return };
    let ports: Vec<String> = PortLease::new(8).release().iter().map(u16::to_string).collect();
    let _entry = start(&axum, &["entry", &ports[0], &ports[1]]);
    let seed = format!("127.0.0.1:{}", ports[1]);
    let client = annulus_testkit::http_client().timeout(DEADLINE).build().unwrap();
    let get = async |key: u32| {
        let response = client.get(format!("http://127.0.0.1:{}/items/{key}", ports[0])).send().await.ok()?;
        response.text().await.ok()
    };
    let owns_a_key = async |id: &str| {
        let responses = futures_util::future::join_all((0..20).map(&get)).await;
        responses.into_iter().flatten().any(|text| text.ends_with(&format!(" lives on {id}\n")))
    };
    assert!(wait_until(DEADLINE, async || owns_a_key("entry").await).await);

    for ((id, program), ports) in
        [("axum", &axum), ("actix", &actix), ("hyper", &hyper)].into_iter().zip(ports[2..].chunks(2))
    {
        let mut server = start(program, &[id, &ports[0], &ports[1], &seed]);
        assert!(wait_until(DEADLINE, async || owns_a_key(id).await).await, "{id}");
        server.signal("TERM");
        let end = std::time::Instant::now() + DEADLINE;
        for key in 0.. {
            let text = get(key).await.unwrap();
            assert!(text.contains(" lives on "), "{id}: {text}");
            if !server.is_running() || std::time::Instant::now() > end {
                break;
            }
        }
        assert_eq!(server.wait_for_exit(DEADLINE), Some(0), "{id}");
        assert!(!owns_a_key(id).await, "{id}");
    }
}

/// Returns the expected output that follows the command in an example's header comment.
fn promised(name: &str) -> String {
    let text = std::fs::read_to_string(annulus_testkit::root().join(format!("examples/{name}.rs"))).unwrap();
    let lines = text.lines().skip_while(|line| !line.contains("--example")).skip(1);
    let lines = lines.take_while(|line| *line != "//! ```").map(|line| line.trim_start_matches("//! "));
    lines.map(|line| format!("{line}\n")).collect()
}

#[test]
fn small_examples_print_their_documented_output() {
    for name in ["own_value", "quorum_write", "plain_thread", "host_metrics", "events", "migrate"] {
        let Some(program) = example(name) else { return };
        let done = clean_command(program.to_str().unwrap()).output().unwrap();
        assert_eq!(String::from_utf8(done.stdout).unwrap(), promised(name), "{name}");
        assert!(done.status.success(), "{name}");
    }
}
