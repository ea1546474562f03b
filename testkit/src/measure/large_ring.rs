//! The ring that benchmarks use, and helpers to modify it. `interop/measure` builds an identical ring with dskit, so
//! that both sides' results can be compared.

use annulus::clock::Now;
use annulus::ring::Desc;
use annulus_core::ring::Instance;

/// Maps numbers one-to-one to pseudo-random numbers, with the finalizer of MurmurHash3.
#[must_use]
pub const fn scramble(mut number: u32) -> u32 {
    number ^= number >> 16;
    number = number.wrapping_mul(0x85eb_ca6b);
    number ^= number >> 13;
    number = number.wrapping_mul(0xc2b2_ae35);
    number ^ number >> 16
}

/// The id of an instance.
#[must_use]
pub fn id(index: usize) -> String {
    format!("ingester-{index}")
}

/// Builds a ring in three zones, with `tokens` tokens per instance and current heartbeats.
#[must_use]
pub fn desc(instances: usize, tokens: usize) -> Desc {
    let now = Now::read().unix_secs();
    let mut desc = Desc::default();
    for index in 0..instances {
        let token = |number: usize| scramble(u32::try_from(index * tokens + number).unwrap());
        let mut instance = Instance {
            addr: format!("10.0.{}.{}:9095", index / 250, index % 250).into(),
            timestamp: now,
            registered_timestamp: now,
            zone: format!("zone-{}", index % 3).into(),
            tokens: (0..tokens).map(token).collect(),
            ..Instance::default()
        };
        instance.normalize();
        desc.instances.insert(id(index).into(), instance);
    }
    desc
}

/// Returns the delta of a heartbeat: one instance with this timestamp.
///
/// # Panics
/// When it is not in the ring.
#[must_use]
pub fn heartbeat(desc: &Desc, index: usize, date: i64) -> Desc {
    let id = id(index);
    let instance = Instance { timestamp: date, ..desc.instances[id.as_str()].clone() };
    Desc { instances: [(id.into(), instance)].into_iter().collect(), ..Desc::default() }
}

/// Returns the whole ring with one instance's timestamp changed, as a compare-and-swap writes it.
///
/// # Panics
/// When it is not in the ring.
#[must_use]
pub fn with_heartbeat(desc: &Desc, index: usize, date: i64) -> Desc {
    let mut desc = desc.clone();
    desc.instances.get_mut(id(index).as_str()).unwrap().timestamp = date;
    desc
}

/// The ring without one instance.
#[must_use]
pub fn without(desc: &Desc, index: usize) -> Desc {
    let mut desc = desc.clone();
    desc.instances.remove(id(index).as_str());
    desc
}

/// Returns each instance's last heartbeat time, in Unix seconds.
#[must_use]
pub fn timestamps(desc: &Desc) -> Vec<i64> {
    desc.live().map(|(_, instance)| instance.timestamp).collect()
}
