//! Names the instance that a forwarded request is meant for, so that another process at its address refuses it.
//!
//! The header is a list of `name=number` pairs, and a wire format. A receiver ignores the names that it does not know.

use annulus_core::ring::{Instance, key_hash};
use http::request::Parts;
use http::{HeaderName, HeaderValue};

use super::forward::hops;
use super::refusal::Refusal;
use crate::actors::ring::watcher::route_counts::RouteOutcome;
use crate::actors::sharding::registry::Registry;
use crate::node::RingHandle;

const TARGET_HEADER: HeaderName = HeaderName::from_static("x-annulus-target");

/// Marks the response to a request that was meant for another instance. No handler has seen that request.
pub(super) const MISDIRECTED_HEADER: HeaderName = HeaderName::from_static("x-annulus-misdirected");

/// The instance that a request is meant for.
struct Target {
    /// The hop that the header describes. A peer of 0.2.0 ignores a header without it.
    hop: u32,
    /// The hash of the instance's id.
    instance: u32,
    /// The hash of the ring's key, which includes `kv.root` unless the sender reads the ring from gossip.
    ring: u32,
    /// The instance's time of registration, if the sender has its entry.
    registered: Option<i64>,
    /// The random number in that entry. Two clusters can have the same ring and ids, and start in the same second.
    identity: Option<u64>,
}

impl Target {
    fn parse(header: &HeaderValue) -> Option<Self> {
        let text = header.to_str().ok()?;
        let field = |name: &str| text.split(',').find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='));
        Some(Self {
            hop: field("hop")?.parse().ok()?,
            instance: field("instance")?.parse().ok()?,
            ring: field("ring")?.parse().ok()?,
            registered: field("registered").and_then(|time| time.parse().ok()),
            identity: field("identity").and_then(|number| number.parse().ok()),
        })
    }

    fn encode(&self) -> String {
        let Self { hop, instance, ring, registered, identity } = self;
        let registered = registered.map(|time| format!(",registered={time}")).unwrap_or_default();
        let identity = identity.map(|number| format!(",identity={number}")).unwrap_or_default();
        format!("hop={hop},instance={instance},ring={ring}{registered}{identity}")
    }

    /// Returns `true` if the sender has seen this entry, and not the one of a namesake in another cluster.
    fn describes(&self, entry: &Instance) -> bool {
        match self.identity.zip(identity_of(entry)) {
            Some((wanted, own)) => wanted == own,
            None => self.registered.is_none_or(|time| time == entry.registered_timestamp),
        }
    }
}

/// Returns `None` if another program wrote the entry, or if it is old stored data.
fn identity_of(entry: &Instance) -> Option<u64> {
    entry.versions.get(&Instance::IDENTITY_FEATURE).copied()
}

/// The hashes of one ring's key.
#[derive(Clone, Copy)]
struct RingHashes {
    in_store: u32,
    /// `None` if the node does not gossip.
    in_gossip: Option<u32>,
}

impl RingHashes {
    fn new(node: &Registry, key: &str) -> Self {
        let config = &node.config;
        let in_store = key_hash(format!("{}{key}", config.kv.root));
        Self { in_store, in_gossip: config.runs_gossip().then(|| key_hash(key)) }
    }

    fn contains(self, hash: u32) -> bool {
        hash == self.in_store || Some(hash) == self.in_gossip
    }
}

/// Writes and checks the targets of the requests that one layer routes.
pub(super) struct Targets {
    ring: RingHandle,
    hashes: RingHashes,
    /// The node's rings, each of which may have a layer of its own in the same server.
    all_rings: Vec<RingHashes>,
    own_id: u32,
}

impl Targets {
    pub(super) fn new(ring: &RingHandle) -> Self {
        let (registry, shared) = ring.sharding();
        let config = &*registry.config;
        let all_rings = config.rings.iter().map(|one| RingHashes::new(registry, &config.kv.full_key(&one.key)));
        Self {
            ring: ring.clone(),
            hashes: RingHashes::new(registry, &shared.key),
            all_rings: all_rings.collect(),
            own_id: key_hash(&config.node.id),
        }
    }

    /// Addresses a request to the instance `id`. Its hops must already include this one.
    pub(super) fn address(&self, head: &mut Parts, id: &str) {
        let snapshot = self.ring.current();
        let entry = snapshot.desc().instances.get(id).filter(|entry| !entry.state.is_left());
        let is_in_gossip = self.ring.sharding().0.primary_gossip().is_some();
        let target = Target {
            hop: hops(head),
            instance: key_hash(id),
            ring: self.hashes.in_gossip.filter(|_| is_in_gossip).unwrap_or(self.hashes.in_store),
            registered: entry.map(|entry| entry.registered_timestamp),
            identity: entry.and_then(identity_of),
        };
        if let Ok(header) = HeaderValue::try_from(target.encode()) {
            head.headers.insert(TARGET_HEADER, header);
        }
    }

    /// Refuses a request that was forwarded to another instance. Removes the header once it is verified, so that a
    /// handler does not pass it on.
    pub(super) fn check(&self, head: &mut Parts) -> Result<(), Refusal> {
        let target = head.headers.get(TARGET_HEADER).and_then(Target::parse);
        let Some(target) = target.filter(|target| target.hop == hops(head)) else { return Ok(()) };
        if target.instance != self.own_id {
            return Err(misdirected("another instance"));
        }
        if !self.hashes.contains(target.ring) {
            // The layer of that ring completes the check.
            let is_known = self.all_rings.iter().any(|hashes| hashes.contains(target.ring));
            return if is_known { Ok(()) } else { Err(misdirected("an instance of another ring")) };
        }
        if !self.is_own(&target) {
            return Err(misdirected("an instance with this id in another cluster, or an earlier one"));
        }
        head.headers.remove(TARGET_HEADER);
        Ok(())
    }

    fn is_own(&self, target: &Target) -> bool {
        let Some((id, instance)) = self.ring.own_id().zip(self.ring.instance()) else { return false };
        let snapshot = self.ring.current();
        // The sender can be ahead of this node's snapshot, or still see an instance that has just left.
        snapshot.desc().instances.get(id).is_some_and(|entry| target.describes(entry))
            || instance.durable.lock().as_ref().is_some_and(|lifecycle| target.describes(lifecycle.entry()))
    }
}

fn misdirected(target: &str) -> Refusal {
    let reason = format!("this request was forwarded to {target}, which no longer has this address");
    Refusal::unavailable(reason).counted_as(RouteOutcome::Misdirected)
}
