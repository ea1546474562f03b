// src/config.rs
fn snippet_1() {
    let _ = || {
        use annulus::config::Config;

        let config = Config::builder("ingester-1")
            .address("10.0.0.5:9095")
            .join_members(["dns+gossip.ns.svc:7946"])
            .encryption_key("MDEyMzQ1Njc4OWFiY2RlZg==") // from `annulus keygen`
            .ring("ingester")
            .build()?;
        assert_eq!(config.memberlist.bind_port, 7946);
        Ok::<(), annulus::config::ConfigError>(())
    };
}
