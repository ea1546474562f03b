//! Servers and other programs that tests run on loopback.

pub mod browser;
pub mod consul;
pub mod consul_cluster;
pub mod dns;
pub mod etcd;
pub mod http;
pub mod kubernetes;
pub mod postgres;
pub mod prometheus;
pub mod redis;

use std::path::Path;
use std::time::Duration;

use crate::child_process::ChildGuard;

/// Waits until a server writes `text` to its log. Returns the log if the server exits or takes more than a minute.
async fn wait_for_log(child: &mut ChildGuard, log: &Path, text: &str) -> Result<(), String> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    loop {
        let running = child.is_running();
        let output = std::fs::read_to_string(log).unwrap_or_default();
        if !running || tokio::time::Instant::now() >= deadline {
            return Err(output);
        }
        if output.contains(text) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
