// docs/values.md
fn snippet_1() {
    let _ = || {
        use std::convert::Infallible;

        use annulus::Node;
        use annulus::kv::LwwMap;

        async fn set_limit(node: &Node, burst: u32) -> Result<(), Box<dyn std::error::Error>> {
            let limits = node.kv::<LwwMap<u32>>("limits/");
            let change = |map: &mut LwwMap<u32>| {
                map.insert(node.now(), "burst", burst);
                Ok::<_, Infallible>(())
            };
            limits.update("tenant-7", change).await?;
            Ok(())
        }
    };
}

// docs/values.md
fn snippet_2() {
    let _ = || {
        use annulus::kv::{Kv, LwwMap};
        use annulus::node::Concern;
        use std::convert::Infallible;
        use std::time::Duration;

        async fn example(
            limits: Kv<LwwMap<u32>>,
            change: fn(&mut LwwMap<u32>) -> Result<(), Infallible>,
        ) -> Result<(), Box<dyn std::error::Error>> {
            let written = limits.update("tenant-7", change).await?;
            limits.confirm("tenant-7", &written, Concern::majority_of(5), Duration::from_secs(2)).await?;
            Ok(())
        }
    };
}

// docs/values.md
fn snippet_3() {
    let _ = || {
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        struct Limit {
            rate: u32,
            // The first deploy passes this field on. The second one sets it.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            burst: Option<u32>,
        }
    };
}
