// docs/sharding.md
fn snippet_1() {
    let _ = || {
        use actix::{Actor, AtomicResponse, Context, Handler, Message, fut};
        use annulus::sharding::{OwnedShard, Sharding, StopShard};
        use annulus::{RingHandle, key_hash};
        async fn load(_: u32) -> std::io::Result<u64> {
            Ok(0)
        }
        async fn save(_: u32, _: u64) {}

        struct Counter {
            shard: OwnedShard,
            count: u64,
        }

        impl Counter {
            async fn load(shard: OwnedShard) -> std::io::Result<Self> {
                Ok(Self { count: load(shard.id()).await?, shard })
            }
        }

        impl Actor for Counter {
            type Context = Context<Self>;
        }

        struct Add(u64);

        impl Message for Add {
            type Result = u64;
        }

        impl Handler<Add> for Counter {
            type Result = u64;

            fn handle(&mut self, Add(amount): Add, _: &mut Context<Self>) -> u64 {
                self.count += amount;
                self.count
            }
        }

        // The next owner starts when this response completes.
        impl Handler<StopShard> for Counter {
            type Result = AtomicResponse<Self, ()>;

            fn handle(&mut self, _: StopShard, _: &mut Context<Self>) -> Self::Result {
                AtomicResponse::new(Box::pin(fut::wrap_future(save(self.shard.id(), self.count))))
            }
        }

        async fn example(ring: RingHandle) -> Result<(), Box<dyn std::error::Error>> {
            let counters = Sharding::builder(&ring, "counters", 256).start_actors(Counter::load).await?;

            // In a request handler, behind `counters.route(..)`:
            let count = counters.local(key_hash("tenant-7"))?.send(Add(1)).await?;
            println!("{count}");
            Ok(())
        }
    };
}

// docs/sharding.md
fn snippet_2() {
    let _ = || {
        use annulus::sharding::{Sharding, ShardingError};
        async fn poll_queue(_: u32) {}
        async fn example(ring: annulus::RingHandle) -> Result<(), ShardingError> {
            let pollers = Sharding::builder(&ring, "pollers", 64)
                .start(|shard| async move {
                    loop {
                        tokio::select! {
                            biased;
                            _ = shard.stopping() => return,
                            () = poll_queue(shard.id()) => {}
                        }
                    }
                })
                .await?;
            Ok(())
        }
    };
}

// docs/sharding.md
fn snippet_3() {
    let _ = || {
        use annulus::sharding::{OwnedShard, Sharding, ShardingError};
        async fn run(_: OwnedShard) {}
        async fn example(ring: annulus::RingHandle) -> Result<(), ShardingError> {
            let tenants = Sharding::builder(&ring, "tenants", 256).balance_by_load().start(run).await?;
            Ok(())
        }
    };
}

// docs/sharding.md
fn snippet_4() {
    let _ = || {
        use annulus::sharding::{LeaseStore, OwnedShard, Sharding, ShardingError};
        use std::time::Duration;
        async fn run(_: OwnedShard) {}
        async fn example(ring: annulus::RingHandle) -> Result<(), ShardingError> {
            let accounts = Sharding::builder(&ring, "accounts", 256)
                .leases(LeaseStore::node(), Duration::from_secs(10))
                .start(run)
                .await?;
            Ok(())
        }
    };
}
