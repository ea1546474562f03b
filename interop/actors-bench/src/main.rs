//! The peers of `cargo bench --bench messages`. Each process has one thread.
//!
//! `actors-bench PEER` serves an echo, prints its address as JSON, and exits at the end of standard input.
//! `actors-bench PEER ADDRESS` calls that echo, and prints its figures as JSON.

mod bare_tcp;
mod kameo_echo;
#[path = "../../../benches/messages/load.rs"]
mod load;
mod ractor_echo;

use anyhow::{Result, bail};
use serde_json::Value;
use tokio::task::spawn_blocking;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let reply: Value = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["tcp"] => bare_tcp::serve().await?.into(),
        ["tcp", address] => bare_tcp::call(address).await?,
        ["ractor"] => ractor_echo::serve().await?.into(),
        ["ractor", address] => ractor_echo::call(address).await?,
        ["kameo"] => kameo_echo::serve().await?.into(),
        ["kameo", address] => kameo_echo::call(address).await?,
        _ => bail!("usage: actors-bench tcp|ractor|kameo [ADDRESS]"),
    };
    println!("{reply}");
    spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink())).await??;
    Ok(())
}
