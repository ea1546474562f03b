// docs/tutorial.md
fn snippet_1() {
    let _ = || {
        use std::collections::HashMap;
        use std::convert::Infallible;

        use actix::{Actor, Context, Handler, Message};
        use annulus::RingHandle;
        use annulus::sharding::{OwnedShard, ShardMessage, ShardRouter, Sharding, ShardingError, StopShard};
        use serde::{Deserialize, Serialize};

        /// Adds one to a word's count, and returns the new count.
        #[derive(Serialize, Deserialize)]
        pub struct Count(pub String);

        impl Message for Count {
            type Result = u64;
        }

        impl ShardMessage for Count {
            const NAME: &'static str = "count";
        }

        /// The counts of all words in one shard.
        struct Words {
            shard: OwnedShard,
            counts: HashMap<String, u64>,
        }

        impl Words {
            async fn load(shard: OwnedShard) -> Result<Self, Infallible> {
                // A new shard starts empty, and so does one whose state was lost.
                let counts = shard.take_state().unwrap_or_default();
                Ok(Self { shard, counts })
            }
        }

        impl Actor for Words {
            type Context = Context<Self>;
        }

        impl Handler<Count> for Words {
            type Result = u64;

            fn handle(&mut self, Count(word): Count, _: &mut Context<Self>) -> u64 {
                let count = self.counts.entry(word).or_default();
                *count += 1;
                *count
            }
        }

        impl Handler<StopShard> for Words {
            type Result = ();

            fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {
                if let Err(error) = self.shard.hand_over(&self.counts) {
                    eprintln!("shard {} lost its counts: {error}", self.shard.id());
                }
            }
        }

        /// Runs this node's share of the shards, and returns a router that reaches all of them.
        pub async fn start(ring: RingHandle) -> Result<ShardRouter, ShardingError> {
            let table = Sharding::builder(&ring, "words", 64).actors(Words::load).handle::<Count>().start().await?;
            Ok(table.router())
        }
    };
}

// docs/tutorial.md
fn snippet_2() {
    let _ = || {
        use std::net::Ipv4Addr;

        use crate::wordcount::Count;
        use actix_web::error::ErrorServiceUnavailable;
        use actix_web::{App, HttpServer, post, web};
        use annulus::config::RingConfig;
        use annulus::sharding::ShardRouter;
        use annulus::{Config, Node, key_hash};
        use anyhow::{anyhow, bail, ensure};
        use tokio::signal::unix::{SignalKind, signal};

        #[post("/count/{word}")]
        async fn count(words: web::Data<ShardRouter>, word: web::Path<String>) -> actix_web::Result<String> {
            let word = word.into_inner();
            let total = words.ask(key_hash(&word), Count(word.clone())).await.map_err(ErrorServiceUnavailable)?;
            Ok(format!("{word}: {total}\n"))
        }

        #[actix_web::main]
        async fn main() -> anyhow::Result<()> {
            tracing_subscriber::fmt().init();
            let Ok(number @ 1..=3) = std::env::args().nth(1).unwrap_or_default().parse::<u16>() else {
                bail!("usage: wordcount 1|2|3");
            };

            // Join the cluster, and start the actors.
            let address = format!("127.0.0.1:{}", 9000 + number);
            let config = Config::builder(format!("node-{number}"))
                .address(&address)
                .bind(Ipv4Addr::LOCALHOST.into(), 7000 + number)
                .join_members(["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"])
                .ring_with(RingConfig::named("servers").with(|ring| ring.replication_factor = 1))
                .build()?;
            let node = Node::builder(config).start().await?;
            let ring = node.ring("servers").expect("the ring is configured");
            let words = web::Data::new(crate::wordcount::start(ring).await?);

            // Serve the counts, and the node's status pages.
            let status = node.clone();
            let app = move || {
                let pages = web::scope("/annulus").service(annulus::http::actix::scope(&status));
                App::new().app_data(words.clone()).service(count).service(pages)
            };
            let server = HttpServer::new(app).disable_signals().shutdown_timeout(1).bind(&address)?.run();
            let server_handle = server.handle();
            actix::spawn(server);
            node.announce_api(format!("http://{address}/annulus")).await?;

            // On SIGTERM or Ctrl-C, hand off the shards and leave the ring. Only then stop the server.
            let mut sigterm = signal(SignalKind::terminate())?;
            let stop = async {
                tokio::select! {
                    _ = sigterm.recv() => {}
                    _ = tokio::signal::ctrl_c() => {}
                }
            };
            let report = node.run_until(stop).await.map_err(|exit| anyhow!("{exit}"))?;
            server_handle.stop(true).await;
            ensure!(report.unfinished.is_empty(), "the node did not leave cleanly: {}", report.unfinished.join("; "));
            Ok(())
        }
    };
}

// docs/tutorial.md
fn snippet_3() {
    let _ = || {
        use std::time::Duration;

        use crate::wordcount::Count;
        use annulus::key_hash;
        use annulus::testing::{Cluster, RING};

        /// Counts 100 different words through one node, and returns their new counts.
        fn count_words(cluster: &Cluster, number: usize) -> Vec<u64> {
            let words = cluster.node(number).shard_tables().remove(0);
            let count = |word: String| cluster.run(words.ask(key_hash(&word), Count(word))).expect("the owner replies");
            (0..100).map(|index| count(format!("word-{index}"))).collect()
        }

        #[test]
        fn counts_survive_a_rolling_restart() {
            let mut cluster = Cluster::builder(3)
                .service(|node, _| async move {
                    let ring = node.ring(RING).expect("test nodes have this ring");
                    crate::wordcount::start(ring).await.expect("the table starts");
                })
                .start();
            cluster.advance(Duration::from_secs(10));
            assert_eq!(count_words(&cluster, 0), [1; 100]);

            for number in 0..3 {
                let unfinished = cluster.leave(number);
                assert!(unfinished.is_empty(), "{unfinished:?}");
                cluster.restart(number);
                cluster.advance(Duration::from_secs(10));
            }

            assert_eq!(count_words(&cluster, 1), [2; 100]);
        }
    };
}
