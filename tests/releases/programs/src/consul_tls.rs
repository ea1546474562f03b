//! Stores a ring in Consul, over TLS.
//!
//! ```text
//! cargo run --features consul-tls --example consul_tls -- localhost:8501 consul-agent-ca.pem
//! shop-1 is in the ring
//! ```
//!
//! If Consul requires client certificates, also set `tls_cert_path` and `tls_key_path`. The certificate files are
//! reloaded when they change.

use std::time::Duration;

use annulus::config::StoreKind;
use annulus::{Config, Node};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [host, authority] = &arguments[..] else { anyhow::bail!("usage: consul_tls HOST:PORT CA_FILE") };
    let config = Config::builder("shop-1")
        .address("shop-1:80")
        .store(StoreKind::Consul)
        .consul_host(format!("https://{host}"))
        .with(|config| config.kv.consul.tls_ca_path.clone_from(authority))
        .ring("shop")
        .build()?;
    let node = Node::builder(config).start().await?;
    let ring = node.ring("shop").expect("the ring is configured");
    if tokio::time::timeout(Duration::from_secs(20), ring.wait_for_instances(1)).await.is_err() {
        // The problem text names the faulty certificate and the setting to change.
        node.problems().iter().for_each(|problem| eprintln!("{}", problem.text));
        anyhow::bail!("could not register in Consul within 20 s");
    }
    println!("{} is in the ring", node.id());
    node.leave().await;
    Ok(())
}
