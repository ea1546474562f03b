// src/http.rs
fn snippet_1() {
    let _ = || {
        use annulus::http::{Api, Method, in_process};
        use annulus::{Config, Node, config::StoreKind};

        tokio::runtime::Runtime::new()?.block_on(async {
            let mut config = Config::default();
            config.node.id = "node-1".to_owned();
            config.kv.store = StoreKind::InMemory;
            let node = Node::builder(config).start().await?;
            let response = Api::new(node.clone()).handle(in_process(Method::GET, "/api/v1/rings", "")?).await;
            assert_eq!(response.status(), 200);
            node.stop().await;
            Ok::<(), Box<dyn std::error::Error>>(())
        })?;
        Ok::<(), Box<dyn std::error::Error>>(())
    };
}
