//! A node beside an old store that rejects the requests above its rate limit.

use std::time::Duration;

use annulus::config::Config;
use annulus::kv::LwwMap;
use annulus::stores::backend::{Backend as _, Consistency};
use annulus_core::rate::Rate;

use super::server::PREFIX;
use super::{Fleet, SECOND};

fn with_heartbeats(config: &mut Config) {
    config.rings[0].heartbeat_period = 5 * SECOND;
    config.rings[0].heartbeat_timeout = 60 * SECOND;
}

#[test]
fn only_a_lasting_overload_is_reported_as_a_lost_store() {
    let fleet = Fleet::start(1, 1, "new", with_heartbeats);
    let is_reported = || fleet.cluster.node(0).problems().iter().any(|problem| problem.code == "store_lost");
    fleet.cluster.advance(10 * SECOND);

    fleet.old.state().rate = Some(Rate { per_second: 1.0, burst: 0 });
    fleet.cluster.advance(8 * SECOND);
    assert!(!is_reported());
    fleet.cluster.advance(15 * SECOND);
    assert!(is_reported());

    fleet.old.state().rate = None;
    fleet.cluster.until("the problem ends", || !is_reported());
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn queued_deletes_drain_near_the_rate_limit_and_do_not_delay_heartbeats() {
        const KEYS: usize = 600;
        let fleet = Fleet::start(1, KEYS, "new", with_heartbeats);
        fleet.mirror();
        fleet.wait_until_safe();
        fleet.runtime.write("multi_kv_config: { mirror_enabled: true, primary: new }");
        fleet.cluster.advance(60 * SECOND);

        let node = fleet.cluster.node(0);
        fleet.old.state().rate = Some(Rate { per_second: 30.0, burst: 30 });
        fleet.old.state().time_per_key = Duration::from_millis(1);
        fleet.cluster.run(async {
            for number in 0..KEYS {
                node.kv::<LwwMap<u32>>(PREFIX).delete(&number.to_string()).await.unwrap();
            }
        });

        let ring_key = format!("{}{}", node.config().kv.prefix, node.config().rings[0].key);
        let ring = || fleet.cluster.run(fleet.old.store.get(&ring_key, Consistency::Leader)).unwrap().unwrap().version;
        for _ in 0..15 {
            let before = ring();
            fleet.cluster.advance(8 * SECOND);
            assert!(ring() > before, "no heartbeat was mirrored");
        }
        assert_eq!(fleet.cluster.run(fleet.old.store.list(PREFIX, Consistency::Leader)).unwrap().len(), 0);
    }
}
