//! A simulated Go node, which mirrors as Grafana's multi client does.
//!
//! The node reads and writes its primary. Some time after a write, it overwrites the secondary with the latest whole
//! value. In Consul that replaces the stored value. In memberlist, entries missing from the value become tombstones. A
//! flip only swaps the stores.

use std::sync::Arc;

use super::nodes::put;
use super::{Entry, Map, RING, Side, SimEvent, World, millis};
use crate::kv::StoreName;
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
    /// The ring entries that this node's mirror writes removed from Consul or replaced with older ones.
    erased: Vec<(Arc<str>, Entry)>,
}

impl World {
    /// Turns node `n` into a Go node. Its writes are not checked, because Annulus makes no guarantees about them.
    pub(crate) fn make_go(&mut self, n: usize, delay: u64) {
        self.nodes[n].watch.clear();
        self.nodes[n].go = Some(Go { primary: Side::A, mirror: false, delay, waiting: None, erased: Vec::new() });
    }

    /// Returns whether this entry reached Consul, and a Go node's mirror write then erased it.
    pub(super) fn erased_from_consul(&self, name: &Arc<str>, entry: Entry) -> bool {
        self.nodes.iter().filter_map(|node| node.go.as_ref()).any(|go| go.erased.contains(&(name.clone(), entry)))
    }

    pub(super) fn go_runtime(&mut self, n: usize, runtime: RuntimeMulti) {
        let Some(go) = &mut self.nodes[n].go else { return };
        go.mirror = runtime.mirror_enabled.unwrap_or(go.mirror);
        match runtime.primary {
            Some(StoreName::MEMBERLIST) => go.primary = Side::B,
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
        let Some(go) = &mut self.nodes[n].go else { return };
        let Some((side, value)) = go.waiting.take() else { return };
        self.tally.fault("mirrored by overwriting");
        match side {
            Side::A if self.consul.up => {
                if let Some(there) = self.consul.keys.get(RING).filter(|there| !value.covers(there)) {
                    let erased = there.0.iter().filter(|(name, entry)| !value.has(name, entry));
                    go.erased.extend(erased.map(|(name, entry)| (name.clone(), *entry)));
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
