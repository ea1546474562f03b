//! An axum server that embeds a node. Any instance accepts a request and routes it to the owner of its key. The node's
//! status pages are under `/annulus/`.
//!
//! ```text
//! cargo run -p embed_axum -- a 9001 7001 &
//! cargo run -p embed_axum -- b 9002 7002 127.0.0.1:7001 &
//! curl http://127.0.0.1:9001/items/apple     # "apple lives on b", also at port 9002
//! ```

use annulus::config::{Config, RingConfig};
use annulus::routing::RouteLayer;
use annulus::{Exit, Node, key_hash};
use axum::Router;
use axum::extract::{Path, State};
use axum::http::request::Parts;
use axum::routing::get;

/// Runs on the instance that owns the key.
async fn item(State(node): State<Node>, Path(key): Path<String>) -> String {
    format!("{key} lives on {}\n", node.id())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [id, http_port, gossip_port, seeds @ ..] = &arguments[..] else {
        anyhow::bail!("usage: embed_axum ID HTTP_PORT GOSSIP_PORT [SEED…]");
    };
    let address = format!("127.0.0.1:{http_port}");
    let config = Config::builder(id)
        .bind("127.0.0.1".parse()?, gossip_port.parse()?)
        .join_members(seeds)
        .address(&address)
        .ring_with(RingConfig::named("items").with(|ring| ring.replication_factor = 1))
        .build()?;
    let node = Node::builder(config).start().await?;
    node.announce_api(format!("http://{address}/annulus")).await?;

    // Requests without a key are served locally.
    let key = |request: &Parts| request.uri.path().strip_prefix("/items/").map(key_hash);
    let route = RouteLayer::new(node.ring("items").expect("the ring is configured"), key);
    let app = Router::new().route("/items/{key}", get(item)).layer(route).with_state(node.clone());
    let app = app.nest_service("/annulus", annulus::http::axum::router(&node));
    let listener = tokio::net::TcpListener::bind(&address).await?;

    // Leave the ring before the server stops, because peers forward requests here until they see the change.
    let signal = stop_signal()?;
    let running = node.clone();
    let left = async move { drop(running.run_until(signal).await) };
    axum::serve(listener, app).with_graceful_shutdown(left).await?;
    if let exit @ Exit::Failed { .. } = node.closed().await {
        anyhow::bail!("{exit}");
    }
    Ok(())
}

/// Returns a future that completes on SIGTERM or Ctrl-C.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = tokio::signal::windows::ctrl_close()?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    })
}
