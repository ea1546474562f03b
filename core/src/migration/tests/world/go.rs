//! A simulated Go node, which mirrors as Grafana's multi client does.
//!
//! The node reads and writes its primary. Some time after a write, it overwrites the secondary with the latest whole
//! value. In Consul that replaces the stored value. In memberlist, entries missing from the value become tombstones. A
//! flip only swaps the stores.

use super::nodes::put;
use super::{Map, RING, Side, SimEvent, World, millis};
use crate::kv::StoreKind;
use crate::migration::RuntimeMulti;

/// See the [module documentation](self).
#[derive(Clone, Debug)]
pub(crate) struct Go {
    primary: Side,
    mirror: bool,
    /// The longest delay between a write to the primary and its mirror write, in milliseconds.
    delay: u64,
    /// The pending mirror write: its target store and value.
    waiting: Option<(Side, Map)>,
}

impl World {
    /// Turns node `n` into a Go node. Its writes are not checked, because Annulus makes no guarantees about them.
    pub(crate) fn make_go(&mut self, n: usize, delay: u64) {
        self.nodes[n].watch.clear();
        self.nodes[n].go = Some(Go { primary: Side::A, mirror: false, delay, waiting: None });
    }

    pub(super) fn go_runtime(&mut self, n: usize, runtime: RuntimeMulti) {
        let Some(go) = &mut self.nodes[n].go else { return };
        go.mirror = runtime.mirror_enabled.unwrap_or(go.mirror);
        match runtime.primary {
            Some(StoreKind::Memberlist) => go.primary = Side::B,
            Some(_) => go.primary = Side::A,
            None => {}
        }
    }

    pub(super) fn go_heartbeat(&mut self, n: usize) {
        let Some(Go { primary, .. }) = self.nodes[n].go else { return };
        let mut value = self.raw(n, primary, RING).unwrap_or_default();
        let stamp = self.stamp(n);
        put(&mut value, &format!("node-{n}"), stamp, self.order);
        match primary {
            Side::A => {
                let index = self.consul.index(RING);
                self.push(millis(5), SimEvent::GoWrite { node: n, index, value });
            }
            Side::B => {
                self.overwrite_replica(n, &RING.into(), &value);
                self.go_wrote(n, Side::A, value);
            }
        }
    }

    pub(super) fn go_write(&mut self, n: usize, index: u64, value: Map) {
        if !self.consul.up {
            return;
        }
        if self.consul.index(RING) != index {
            return self.go_heartbeat(n);
        }
        self.write_consul(&RING.into(), value.clone());
        self.go_wrote(n, Side::B, value);
    }

    fn go_wrote(&mut self, n: usize, other: Side, value: Map) {
        let Some(go) = &mut self.nodes[n].go else { return };
        let delay = go.delay;
        if go.mirror && go.waiting.replace((other, value)).is_none() {
            let after = self.upto(delay) + millis(1);
            self.push(after, SimEvent::GoMirror(n));
        }
    }

    pub(super) fn go_mirror(&mut self, n: usize) {
        let Some((side, value)) = self.nodes[n].go.as_mut().and_then(|go| go.waiting.take()) else { return };
        self.tally.fault("mirrored by overwriting");
        match side {
            Side::A if self.consul.up => {
                let older = |there: &Map| !value.covers(there);
                if self.consul.keys.get(RING).is_some_and(older) {
                    self.tally.fault("Consul overwritten with an older value");
                }
                self.overwrite_consul(&RING.into(), value);
            }
            Side::A => {}
            Side::B => {
                let there = self.raw(n, Side::B, RING).unwrap_or_default();
                if there.0.iter().any(|(name, entry)| entry.1.is_some() && !value.0.contains_key(name)) {
                    self.tally.fault("instance marked as left by an overwrite");
                }
                self.overwrite_replica(n, &RING.into(), &value);
            }
        }
    }
}
