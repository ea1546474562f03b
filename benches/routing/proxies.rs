//! The CPU time per forwarded request, beside nginx. Each proxy is a process that serves on one thread.

use std::path::Path;
use std::process::Command;

use annulus::stores::memory::Memory;
use annulus_testkit::child_process::ChildGuard;
use annulus_testkit::measure::fleet::{Commands, FleetProcess, WAIT_TIMEOUT};
use annulus_testkit::measure::process_stats::Process;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use annulus_testkit::wait_until;
use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::{REQUESTS, ROUNDS, app, host, listen, node};

/// Makes this program run [`gateway`].
pub(crate) const BE_GATEWAY: &str = "--be-gateway";

const CONNECTIONS: usize = 64;

/// Forwards every request to `owner`, until standard input ends.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn gateway(owner: &str) -> Result<()> {
    let memory = Memory::default();
    let _owner = node("owner", owner, true, &memory).await;
    let (gateway, address) = host("gateway", false, &memory).await;
    gateway.ring("users").context("no ring")?.wait_for_instances(1).await?;
    println!("{}", json!(address));
    Commands::from_stdin().next_or_exit().await;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn compare() -> Result<()> {
    let (listener, owner) = listen().await;
    tokio::spawn(async move { axum::serve(listener, app()).await });
    let mut gateway = FleetProcess::spawn(Command::new(std::env::current_exe()?).args([BE_GATEWAY, &owner]))?;
    let mut proxies: Vec<(u32, String)> = vec![(gateway.id(), serde_json::from_value(gateway.read_reply()?)?)];

    let mut table = Table::new("proxies", ["Proxy", "CPU time per request", "Ratio to nginx"]);
    let directory = tempfile::tempdir()?;
    let nginx = nginx(&owner, directory.path()).await;
    match &nginx {
        Ok((process, address)) => proxies.push((process.id(), address.clone())),
        Err(error) => table.incomplete(&format!("{error:#}")),
    }
    let mut rounds = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for ((id, address), rounds) in proxies.iter().zip(&mut rounds) {
            let process = Process::with_id(*id);
            let before = process.cpu_seconds()?;
            try_join_all((0..CONNECTIONS).map(|_| send_requests(address))).await?;
            rounds.push((process.cpu_seconds()? - before) * 1e9 / (CONNECTIONS * REQUESTS) as f64);
        }
    }
    let [ours, theirs] = rounds.map(Samples::from_iter);
    for (name, samples) in [("axum with `RouteLayer`", &ours), ("nginx with keep-alive", &theirs)] {
        table.row(name, [samples.time(), samples.ratio_to(&theirs)]);
    }
    table.headline_cell("proxy-annulus", "axum with `RouteLayer`", "CPU time per request");
    table.headline_cell("proxy-nginx", "nginx with keep-alive", "CPU time per request");
    table.print(&format!("Median (range) of {ROUNDS} rounds, with one thread and {CONNECTIONS} connections"));
    Ok(())
}

/// Starts nginx as a proxy for `owner`, and returns its address.
async fn nginx(owner: &str, directory: &Path) -> Result<(ChildGuard, String)> {
    let address = listen().await.1;
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path tmp;"));
    // A single process never changes its user, but under root the default user and its group must exist.
    let config = format!(
        "daemon off; master_process off; user root; pid nginx.pid; events {{}}
        http {{
            access_log off; keepalive_requests 1000000; {}
            upstream owner {{ server {owner}; keepalive {CONNECTIONS}; keepalive_requests 1000000; }}
            server {{
                listen {address};
                location / {{ proxy_pass http://owner; proxy_http_version 1.1; proxy_set_header Connection ''; }}
            }}
        }}",
        temporary.concat()
    );
    std::fs::write(directory.join("nginx.conf"), config)?;
    let process = Command::new("nginx").args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory).spawn();
    let process = ChildGuard::from(process.context("cannot start nginx")?);
    ensure!(
        wait_until(WAIT_TIMEOUT, async || TcpStream::connect(&address).await.is_ok()).await,
        "nginx is not listening"
    );
    Ok((process, address))
}

/// Sends requests one after another. It uses no HTTP client, which would be slower than the proxies.
async fn send_requests(address: &str) -> Result<()> {
    let mut connection = TcpStream::connect(address).await?;
    let mut response = Vec::with_capacity(1024);
    for _ in 0..REQUESTS {
        connection
            .write_all(b"GET /users/7 HTTP/1.1\r\nhost: shop\r\nuser-agent: bench\r\naccept: */*\r\n\r\n")
            .await?;
        response.clear();
        while !response.ends_with(b"served") {
            let is_open = connection.read_buf(&mut response).await? > 0;
            ensure!(is_open && response.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&response));
        }
    }
    Ok(())
}
