//! Follows a node's events: members that join and leave, and problems.
//!
//! ```text
//! cargo run --example events
//! b joined
//! b left
//! the node has left or was stopped
//! ```

use annulus::{Config, Node, NodeEvent};
use futures_util::StreamExt;

async fn start(id: &str, seeds: &[String]) -> anyhow::Result<Node> {
    let config = Config::builder(id).bind("127.0.0.1".parse()?, 0).join_members(seeds).build()?;
    Ok(Node::builder(config).start().await?)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let a = start("a", &[]).await?;
    let mut events = a.events();
    let b = start("b", &[a.gossip_addr().expect("gossip is the default store").to_string()]).await?;
    while let Some(event) = events.next().await {
        match event {
            // A node also reports its own join.
            NodeEvent::MemberJoined { name } if name != a.id() => {
                println!("{name} joined");
                b.leave().await;
            }
            NodeEvent::MemberLeft { name } if name != a.id() => {
                println!("{name} left");
                a.leave().await;
            }
            // The text includes advice. `Node::problems` returns all active problems.
            NodeEvent::ProblemBegan { code, text, .. } => eprintln!("{code}: {text}"),
            // Always the last event.
            NodeEvent::Ended { exit } => println!("{exit}"),
            _ => {}
        }
    }
    Ok(())
}
