//! Balances a table beside a real process of the last release.
//!
//! `ANNULUS_BALANCER_BEFORE` is that release's example `sharded_actors`, with `balance_by_load` added.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use annulus::sharding::{OwnedShard, ShardMessage, ShardState, Sharding};
use annulus::{Config, Node, key_hash};
use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::{PortLease, wait_until};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

const SHARDS: usize = 64;
const WORDS: usize = 500;
const DEADLINE: Duration = Duration::from_secs(600);

type Counts = Arc<Mutex<BTreeMap<String, u64>>>;

#[derive(Serialize, Deserialize)]
struct Count(String);

impl actix::Message for Count {
    type Result = String;
}

impl ShardMessage for Count {
    const NAME: &'static str = "count";
}

fn count(counts: &Counts, word: &str) -> u64 {
    *counts.lock().entry(word.to_owned()).and_modify(|count| *count += 1).or_insert(1)
}

struct Participant {
    node: Node,
    table: Sharding<Counts>,
    /// The words that this node has sent.
    sent: Counts,
}

impl Participant {
    async fn start(id: &'static str, port: u16, seed: &str) -> Self {
        let config = Config::builder(id).bind(Ipv4Addr::LOCALHOST.into(), port).join_members([seed]);
        let config = config.address(format!("127.0.0.1:{port}")).ring("servers");
        let node = Node::builder(config.build().unwrap()).start().await.unwrap();
        let load = |shard: OwnedShard| async move {
            let counts = Counts::new(Mutex::new(shard.take_state().unwrap_or_default()));
            Ok::<_, Infallible>((counts.clone(), async move {
                shard.stopping().await;
                shard.hand_over(&*counts.lock()).unwrap();
            }))
        };
        let handler = move |counts: Counts, Count(word)| async move { format!("{} on {id}", count(&counts, &word)) };
        let table = Sharding::builder(&node.ring("servers").unwrap(), "words", SHARDS as u32).balance_by_load();
        let table = table.tasks(load).handle(handler).start().await.unwrap();
        Self { node, table, sent: Counts::default() }
    }

    fn words_on(&self, id: &str) -> Vec<String> {
        let words = (0..WORDS).map(|number| format!("word-{number}"));
        words.filter(|word| self.table.owner(key_hash(word)).is_some_and(|owner| *owner.id == *id)).collect()
    }

    fn is_settled(&self) -> bool {
        self.table.status().count(ShardState::Running) == SHARDS
    }

    /// Counts a word, and checks the count. Returns the owner.
    async fn send(&self, word: &str) -> String {
        let reply = self.table.ask(key_hash(word), Count(word.to_owned())).await.unwrap();
        let (counted, owner) = reply.split_once(" on ").unwrap();
        assert_eq!(counted.parse(), Ok(count(&self.sent, word)), "{word} on {owner}");
        owner.to_owned()
    }

    /// Counts the words again and again, until `is_done` accepts the owner of one.
    async fn heat(&self, words: &[String], pause: Duration, is_done: impl Fn(&str) -> bool) {
        let rounds = async {
            while !join_all(words.iter().map(|word| self.send(word))).await.iter().any(|owner| is_done(owner)) {
                sleep(pause).await;
            }
        };
        timeout(DEADLINE, rounds).await.expect("no shard moved for load");
    }
}

async fn balance_beside(program: &str, old: &str) {
    let ports = PortLease::new(4).release();
    let seed = format!("127.0.0.1:{}", ports[0]);
    let new = Participant::start("m", ports[0], &seed).await;
    let other = Participant::start("n", ports[1], &seed).await;
    let arguments = [old.to_owned(), ports[2].to_string(), ports[3].to_string(), seed];
    let _process: ChildGuard = clean_command(program).args(arguments).spawn().unwrap().into();
    let has_words = |id: &&str| !new.words_on(id).is_empty();
    assert!(wait_until(DEADLINE, async || new.is_settled() && [old, "m", "n"].iter().all(has_words)).await);

    let words = new.words_on("m");
    let call_off_the_first_moves = async {
        new.table.settled().await.unwrap();
        let _requests: Vec<_> = words.iter().map(|word| new.table.local(key_hash(word)).unwrap()).collect();
        assert!(wait_until(DEADLINE, async || !new.is_settled()).await);
        assert!(wait_until(DEADLINE, async || new.is_settled()).await);
        assert_eq!(new.words_on("m"), words);
    };
    tokio::join!(call_off_the_first_moves, new.heat(&words, Duration::from_secs(2), |owner| owner == old));
    new.heat(&new.words_on(old), Duration::from_millis(500), |owner| owner != old).await;

    for number in 0..WORDS {
        new.send(&format!("word-{number}")).await;
    }
    println!(
        "SOAK upgrade: {} exact counts beside the balancing instance {old}",
        new.sent.lock().values().sum::<u64>()
    );
    for Participant { node, .. } in [new, other] {
        assert!(node.problems().iter().all(|problem| problem.code != "shard_state_lost"));
        node.stop().await;
    }
}

#[tokio::test]
#[ignore = "scripts/soak upgrade"]
async fn shards_move_for_load_to_and_from_the_previous_release_with_exact_counts() {
    let Ok(program) = std::env::var("ANNULUS_BALANCER_BEFORE") else {
        return annulus_testkit::skip("ANNULUS_BALANCER_BEFORE is not set");
    };
    // The instance with the smallest id plans.
    tokio::join!(balance_beside(&program, "a"), balance_beside(&program, "z"));
}
