//! A node that merges values more slowly than they arrive.

use std::sync::Arc;
use std::time::Duration;

use annulus::kv::{Codec, CodecError, LwwMap, Value};
use annulus::testing::{Cluster, RING};
use annulus::{Node, Operation};
use futures_util::FutureExt as _;
use futures_util::future::try_join_all;

type Flags = LwwMap<u32>;

const PREFIX: &str = "flags/";
const NODES: usize = 3;
const SLOW_NODE: usize = 2;
const KEYS: u32 = 1_000;
const DECODE_TIME: Duration = Duration::from_millis(20);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// A codec whose decoding occupies the node's thread for [`DECODE_TIME`] of virtual time.
struct SlowCodec {
    inner: Box<dyn Codec>,
    is_slow: bool,
}

impl Codec for SlowCodec {
    fn id(&self) -> &str {
        self.inner.id()
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        self.inner.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        if self.is_slow {
            // The first poll advances the clock.
            let _ = tokio::time::advance(DECODE_TIME).now_or_never();
        }
        self.inner.decode(bytes)
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        self.inner.to_json(value)
    }
}

fn start() -> Cluster {
    let cluster = Cluster::builder(NODES).without_sockets().configure(|_, config| {
        config.rings[0].heartbeat_period = Duration::from_secs(1);
        config.rings[0].heartbeat_timeout = HEARTBEAT_TIMEOUT;
    });
    let cluster = cluster.build_with(|number, builder| {
        builder.codec(PREFIX, Arc::new(SlowCodec { inner: Box::new(Flags::codec()), is_slow: number == SLOW_NODE }))
    });
    cluster.start()
}

/// Writes all keys at once.
async fn write_burst(node: &Node) {
    let writes = (0..KEYS).map(|number| {
        let mut flags = Flags::new();
        flags.insert(node.now(), "number", number);
        async move { node.store().join(&format!("{PREFIX}{number}"), Value::new(flags)).await }
    });
    try_join_all(writes).await.expect("the writer is not slow");
}

#[test]
fn a_node_that_falls_behind_on_values_still_gets_heartbeats_and_catches_up() {
    let cluster = start();
    let slow = cluster.node(SLOW_NODE);
    let ring = slow.ring(RING).expect("every node has it");
    let keys = || cluster.run(slow.store().list(PREFIX)).expect("the node has started").len();
    assert_eq!(keys(), 0);

    let begun = cluster.elapsed();
    cluster.run(write_burst(cluster.node(0)));
    cluster.until("the slow node has all keys", || {
        let healthy = ring.snapshot().healthy_count(Operation::WriteNoExtend);
        assert_eq!(healthy, NODES, "healthy instances after {:?}", cluster.elapsed() - begun);
        keys() == KEYS as usize
    });
    let took = cluster.elapsed() - begun;
    assert!(took > HEARTBEAT_TIMEOUT * 2, "the node was behind for only {took:?}");

    // A read of the latest value waits for all that has arrived, so it shows that no copies or repairs have piled up.
    cluster.run(slow.store().get_latest(&format!("{PREFIX}0"))).expect("the node is not behind");
    let took = cluster.elapsed() - begun;
    assert!(took < DECODE_TIME * KEYS * 3 / 2, "catching up took {took:?}");
}
