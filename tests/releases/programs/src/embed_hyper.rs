//! A hyper server that embeds a node. Any instance accepts a request and routes it to the owner of its key.
//!
//! ```text
//! cargo run -p embed_hyper -- a 9001 7001 &
//! cargo run -p embed_hyper -- b 9002 7002 127.0.0.1:7001 &
//! curl http://127.0.0.1:9001/items/apple     # "apple lives on b", also at port 9002
//! ```

use std::convert::Infallible;
use std::pin::pin;

use annulus::config::{Config, RingConfig};
use annulus::routing::RouteLayer;
use annulus::{Exit, Node, key_hash};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Request, Response, server::conn::http1};
use hyper_util::rt::TokioIo;
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use tower::{Layer, service_fn};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [id, http_port, gossip_port, seeds @ ..] = &arguments[..] else {
        anyhow::bail!("usage: embed_hyper ID HTTP_PORT GOSSIP_PORT [SEED…]");
    };
    let address = format!("127.0.0.1:{http_port}");
    let config = Config::builder(id)
        .bind("127.0.0.1".parse()?, gossip_port.parse()?)
        .join_members(seeds)
        .address(&address)
        .ring_with(RingConfig::named("items").with(|ring| ring.replication_factor = 1))
        .build()?;
    let node = Node::builder(config).start().await?;

    let key = |request: &Parts| request.uri.path().strip_prefix("/items/").map(key_hash);
    let route = RouteLayer::new(node.ring("items").expect("the ring is configured"), key);
    let id = id.clone();
    let item = service_fn(move |request: Request<Incoming>| {
        let text = format!("{} lives on {id}\n", request.uri().path().trim_start_matches("/items/"));
        async { Ok::<_, Infallible>(Response::new(text)) }
    });
    let service = TowerToHyperService::new(route.layer(item));
    let listener = tokio::net::TcpListener::bind(&address).await?;

    // Leave the ring before the server stops, because peers forward requests here until they see the change.
    let mut left = pin!(node.run_until(stop_signal()?));
    let connections = GracefulShutdown::new();
    loop {
        let (stream, _) = tokio::select! {
            accepted = listener.accept() => accepted?,
            _ = &mut left => break,
        };
        tokio::spawn(connections.watch(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone())));
    }
    drop(listener);
    connections.shutdown().await;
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
