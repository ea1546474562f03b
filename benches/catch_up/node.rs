//! A process that runs one node and its HTTP API, as `annulus agent` does. It saves compiling that command.

use std::path::Path;
use std::process::{Command, Stdio};

use annulus::{Config, Node};
use annulus_testkit::PortLease;
use annulus_testkit::cluster::agent::{Agent, AgentBuilder};
use annulus_testkit::limits::limited;
use anyhow::Result;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::until;

/// Runs the node until SIGTERM, and then leaves the cluster.
pub(crate) async fn serve(config: &Path) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let node = Node::builder(limited(Config::loader().file(config).load()?.config)).serve().await?;
    terminate.recv().await;
    _ = node.leave().await;
    Ok(())
}

/// Starts a process, and waits until its node is ready.
pub(crate) async fn start(id: &str, seed: Option<&Agent>) -> Result<Agent> {
    let ports = PortLease::new(2).release();
    let http = format!("127.0.0.1:{}", ports[0]);
    let seeds: Vec<_> = seed.iter().flat_map(|seed| &seed.gossip).collect();
    let config = json!({
        "node": { "id": id, "address": http },
        "http": { "listen": http },
        "memberlist": { "bind_addr": ["127.0.0.1"], "bind_port": ports[1], "join_members": seeds },
        "rings": [{ "name": "bench", "min_ready_duration": "0s" }],
    });

    let builder = AgentBuilder::new(Command::new(std::env::current_exe()?));
    let mut agent = builder.config(&config.to_string()).id(id).stderr(Stdio::inherit()).spawn();
    agent.url = format!("http://{http}");
    agent.gossip = Some(format!("127.0.0.1:{}", ports[1]));
    until("the node is ready", async || agent.is_ready().await).await?;
    Ok(agent)
}
