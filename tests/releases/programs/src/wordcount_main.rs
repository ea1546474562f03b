//! Runs one of three servers on this machine.

use std::net::Ipv4Addr;

use crate::wordcount::Count;
use actix_web::error::ErrorServiceUnavailable;
use actix_web::{App, HttpServer, post, web};
use annulus::config::RingConfig;
use annulus::sharding::ShardRouter;
use annulus::{Config, Node, key_hash};
use anyhow::{anyhow, bail, ensure};
use tokio::signal::unix::{SignalKind, signal};

#[post("/count/{word}")]
async fn count(words: web::Data<ShardRouter>, word: web::Path<String>) -> actix_web::Result<String> {
    let word = word.into_inner();
    let total = words.ask(key_hash(&word), Count(word.clone())).await.map_err(ErrorServiceUnavailable)?;
    Ok(format!("{word}: {total}\n"))
}

#[actix_web::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let Ok(number @ 1..=3) = std::env::args().nth(1).unwrap_or_default().parse::<u16>() else {
        bail!("usage: wordcount 1|2|3");
    };

    // Join the cluster, and start the actors.
    let address = format!("127.0.0.1:{}", 9000 + number);
    let config = Config::builder(format!("node-{number}"))
        .address(&address)
        .bind(Ipv4Addr::LOCALHOST.into(), 7000 + number)
        .join_members(["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"])
        .ring_with(RingConfig::named("servers").with(|ring| ring.replication_factor = 1))
        .build()?;
    let node = Node::builder(config).start().await?;
    let ring = node.ring("servers").expect("the ring is configured");
    let words = web::Data::new(crate::wordcount::start(ring).await?);

    // Serve the counts, and the node's status pages.
    let status = node.clone();
    let app = move || {
        let pages = web::scope("/annulus").service(annulus::http::actix::scope(&status));
        App::new().app_data(words.clone()).service(count).service(pages)
    };
    let server = HttpServer::new(app).disable_signals().shutdown_timeout(1).bind(&address)?.run();
    let server_handle = server.handle();
    actix::spawn(server);
    node.announce_api(format!("http://{address}/annulus")).await?;

    // On SIGTERM or Ctrl-C, hand off the shards and leave the ring. Only then stop the server.
    let mut sigterm = signal(SignalKind::terminate())?;
    let stop = async {
        tokio::select! {
            _ = sigterm.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    let report = node.run_until(stop).await.map_err(|exit| anyhow!("{exit}"))?;
    server_handle.stop(true).await;
    ensure!(report.unfinished.is_empty(), "the node did not leave cleanly: {}", report.unfinished.join("; "));
    Ok(())
}
