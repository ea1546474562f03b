// src/rows.rs
fn snippet_1() {
    let _ = || {
        use annulus::rows::{Replicated, Row, RowKey, RowStore};
        use annulus::{Config, Node};
        use serde::{Deserialize, Serialize};

        #[derive(Serialize, Deserialize, PartialEq, PartialOrd)]
        struct Profile {
            name: String,
            version: u64,
            email: String,
        }

        impl Row for Profile {
            fn key(&self) -> RowKey {
                RowKey::new(&self.name)
            }

            fn merge(&mut self, other: Self) {
                if other > *self {
                    *self = other;
                }
            }
        }

        async fn example(config: Config, disk: impl RowStore<Row = Profile>) -> Result<(), Box<dyn std::error::Error>> {
            let node = Node::builder(config).replicated_rows("users", "profiles").start().await?;
            let ring = node.ring("users").expect("the ring is configured");
            let profiles = Replicated::builder(&ring, "profiles").start(disk).await?;

            let shop = profiles.tenant("shop");
            shop.put(&[Profile { name: "alice".into(), version: 1, email: "alice@example.com".into() }]).await?;
            assert!(shop.get(RowKey::new("alice")).await?.is_some());

            // The disk may be deleted if this report is empty.
            let unfinished = node.leave().await.unfinished;
            Ok(())
        }
    };
}
