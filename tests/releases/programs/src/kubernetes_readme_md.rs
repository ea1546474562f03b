// kubernetes/README.md
fn snippet_1() {
    let _ = || {
        use std::time::Duration;

        use annulus::sharding::Sharding;
        use annulus_kubernetes::KubernetesBackend;

        async fn start(ring: &annulus::RingHandle) -> Result<(), Box<dyn std::error::Error>> {
            let leases = KubernetesBackend::connect().await?;
            Sharding::singleton_with_lease(ring, "invoices", leases, Duration::from_secs(60), |shard| async move {
                println!("running with the fencing token {}", shard.epoch());
                std::future::pending().await
            })
            .await?;
            Ok(())
        }
    };
}
