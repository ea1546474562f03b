//! Helpers for clusters in which Annulus nodes and dskit members share one ring: start them, write through them, and
//! wait until they agree.

#![allow(clippy::unwrap_used, reason = "for tests")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use annulus::clock::Now;
use annulus::config::Config;
use annulus::kv::Kv;
use annulus::ring::{Desc, InstanceState};
use annulus::swim::MemberState;
use annulus::{Node, NodeBuilder};
use annulus_core::ring::{Instance, RingCodec};

use crate::cluster::fleet::{self, RING, RING_KEY, live_members, ring_text, until, until_with_state};
use crate::peers::dskit::{DskitPeer, annulus_view, dskit_view, gossip_like_grafana};

/// The default cluster label.
pub const LABEL: &str = "interop";

/// Returns a builder for a node with these seeds.
pub fn builder(number: usize, seeds: &[SocketAddr], customise: impl Fn(&mut Config)) -> NodeBuilder {
    let mut config = fleet::config(number);
    gossip_like_grafana(&mut config, LABEL);
    config.memberlist.join_members = seeds.iter().map(ToString::to_string).collect();
    // Try the seeds only once, so that a node that cannot join does not wait.
    config.memberlist.max_join_retries = 1;
    customise(&mut config);
    // The node registers a codec only for its own ring. Register one for the other rings under the prefix.
    Node::builder(config).codec("collectors/", Arc::new(RingCodec))
}

/// Starts a node with these seeds.
pub async fn node(number: usize, seeds: &[SocketAddr], customise: impl Fn(&mut Config)) -> Node {
    builder(number, seeds, customise).start().await.unwrap()
}

/// Starts a dskit member that registers an instance with the same name.
pub async fn dskit(id: &str, options: &[&str]) -> Option<DskitPeer> {
    let name = format!("-id={id}");
    let member = format!("-memberlist.nodename={id}");
    let key = format!("-key={RING_KEY}");
    let mut arguments = vec![name.as_str(), &member, &key, "-tokens=64", "-memberlist.randomize-node-name=false"];
    let label = format!("-memberlist.cluster-label={LABEL}");
    if !options.iter().any(|option| option.starts_with("-memberlist.cluster-label=")) {
        arguments.push(&label);
    }
    arguments.extend(options);
    DskitPeer::start(&arguments).await
}

/// Returns a node's gossip address.
pub fn gossip(node: &Node) -> SocketAddr {
    node.gossip_addr().unwrap()
}

/// Waits until every node and peer sees exactly the expected members.
pub async fn members(nodes: &[&Node], peers: &[&DskitPeer], names: &[&str]) {
    for node in nodes {
        let seen = || {
            let mut live = live_members(node);
            live.sort();
            live
        };
        until_with_state(&format!("{} has the members {names:?}", node.id()), seen, async || seen() == names).await;
    }
    for peer in peers {
        until(&format!("dskit has the members {names:?}"), async || peer.members().await.keys().eq(names)).await;
    }
}

/// Waits until every node and peer sees the same ring, with exactly the expected instances.
pub async fn wait_for_ring(nodes: &[&Node], peers: &[&DskitPeer], ids: &[&str]) {
    for node in nodes {
        let what = format!("{} sees the instances {ids:?}", node.id());
        until_with_state(&what, || ring_text(node), async || annulus_view(node).keys().eq(ids)).await;
    }
    for peer in peers {
        for node in nodes {
            let what = format!("dskit sees the ring of {} {ids:?}", node.id());
            until(&what, async || {
                dskit_view(peer).await.keys().eq(ids) && dskit_view(peer).await == annulus_view(node)
            })
            .await;
        }
    }
}

/// Waits until every node and peer sees the member alive at this address.
pub async fn wait_for_address(nodes: &[&Node], peers: &[&DskitPeer], name: &str, addr: SocketAddr) {
    for node in nodes {
        let seen = || {
            let members = node.members();
            let found = members.list.iter().find(|member| member.name.to_string() == name);
            found.map(|member| (member.state, member.socket_addr()))
        };
        let there = Some((MemberState::Alive, Some(addr)));
        until_with_state(&format!("{} sees {name} at {addr}", node.id()), seen, async || seen() == there).await;
    }
    for peer in peers {
        let there = addr.to_string();
        until(&format!("dskit sees {name} at {addr}"), async || peer.members().await.get(name) == Some(&there)).await;
    }
}

/// Returns typed access to the rings whose keys start with "collectors/".
pub fn rings(node: &Node) -> Kv<Desc> {
    Kv::new(node.store(), "collectors/")
}

/// The tokens of each instance that has not left.
pub type Tokens = BTreeMap<String, Vec<u32>>;

/// Returns the ring under a key below "collectors/", as an Annulus node sees it.
pub async fn annulus_ring(node: &Node, key: &str) -> Tokens {
    let desc = rings(node).get(key).await.unwrap().unwrap_or_default();
    let live = desc.instances.iter().filter(|(_, it)| it.state != InstanceState::Left);
    live.map(|(id, it)| (id.to_string(), it.tokens.to_vec())).collect()
}

/// Returns the ring under a key below "collectors/", as dskit sees it.
pub async fn dskit_ring(peer: &DskitPeer, key: &str) -> Tokens {
    peer.ring(&format!("collectors/{key}")).await.into_iter().map(|(id, it)| (id, it.tokens)).collect()
}

/// Returns a ring with 512 tokens per instance. 800 instances take 2 MB.
pub fn ring_of_size(instances: u32) -> Tokens {
    let token = |instance: u32, number: u32| (instance * 512 + number).wrapping_mul(0x9E37_79B9);
    let instance = |instance: u32| {
        let mut tokens: Vec<u32> = (0..512).map(|number| token(instance, number)).collect();
        tokens.sort_unstable();
        (format!("instance-{instance:04}"), tokens)
    };
    (0..instances).map(instance).collect()
}

/// Waits until every node and peer has this ring under `key`.
pub async fn wait_for_tokens(nodes: &[&Node], peers: &[&DskitPeer], key: &str, wanted: &Tokens) {
    let count = wanted.len();
    for node in nodes {
        let what = format!("{} has {count} instances under {key}", node.id());
        until(&what, async || annulus_ring(node, key).await == *wanted).await;
    }
    for peer in peers {
        let what = format!("dskit at {} has {count} instances under {key}", peer.gossip());
        until(&what, async || dskit_ring(peer, key).await == *wanted).await;
    }
}

/// Writes instances to a ring through an Annulus node.
pub async fn write(node: &Node, key: &str, instances: &Tokens) {
    let instances = instances.clone();
    let write = move |old: Option<Desc>| {
        let mut desc = old.unwrap_or_default();
        let now = Now::read().unix_secs();
        for (id, tokens) in &instances {
            let instance = Instance {
                addr: "127.0.0.1:1".into(),
                timestamp: now,
                registered_timestamp: now,
                tokens: tokens.clone().into(),
                ..Instance::default()
            };
            desc.instances.insert(id.as_str().into(), instance);
        }
        Ok(Some(desc))
    };
    rings(node).cas(key, write).await.unwrap();
}

/// Writes an instance to a ring through dskit.
pub async fn put(peer: &DskitPeer, key: &str, id: &str, tokens: &[u32]) {
    let tokens = tokens.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
    peer.call(&format!("/put?key=collectors/{key}&id={id}&addr=127.0.0.1:1&tokens={tokens}")).await;
}

/// Returns whether a key is absent from dskit's store or marked as deleted. dskit's reads return a deleted key for a
/// while.
pub async fn deleted(peer: &DskitPeer, key: &str) -> bool {
    let store = &peer.call("/memberlist").await["Store"];
    assert!(store[RING_KEY]["Deleted"] == false, "{store}");
    let entry = &store[format!("collectors/{key}")];
    entry.is_null() || entry["Deleted"] == true
}

/// Waits for `count` more heartbeats, which gives pending broadcasts and push/pulls time to finish.
pub async fn heartbeats(node: &Node, count: i64) {
    let beats = || -> BTreeMap<String, i64> {
        let desc = node.ring(RING).unwrap().desc();
        let live = desc.instances.iter().filter(|(_, it)| it.state != InstanceState::Left);
        live.map(|(id, it)| (id.to_string(), it.timestamp)).collect()
    };
    let before = beats();
    let later = || before.iter().all(|(id, at)| beats().get(id).is_none_or(|now| *now >= at + count));
    until_with_state("heartbeats go on", beats, async || later()).await;
}
