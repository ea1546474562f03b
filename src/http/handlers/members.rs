//! Handler for the gossip member list.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use annulus_core::cold::ColdSort as _;
use annulus_core::ring::fleet::without_random_suffix;
use annulus_core::swim::{Member, ProbeWay, Trailer};

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::{MemberStatus, MembershipStatus, StoreKind};
use crate::node::{Members, Node, RingHandle};

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    Ok(json(&membership(call.node())))
}

/// Returns the names of the observers among the members. An observer also lists its own ID, even without gossip.
pub(crate) fn observers(node: &Node) -> BTreeSet<String> {
    let members = node.members();
    let names = members.list.iter().filter(|member| member.is_observer()).map(|member| member.name.to_string());
    names.chain(node.is_observer().then(|| node.id().to_owned())).collect()
}

/// Returns this node's view of the cluster membership.
pub(crate) fn membership(node: &Node) -> MembershipStatus {
    let now = node.env().instant();
    let members = node.members();
    let mut list: Vec<_> =
        members.list.iter().map(|member| status(member, &members, node.gossip_name(), now)).collect();
    list.cold_sort_by(|a, b| a.name.cmp(&b.name));
    add_zones(node, &mut list);
    MembershipStatus {
        health_score: members.health_score,
        queued_broadcasts: members.queued_broadcasts,
        members: list,
        zones: members.zones(),
        seeds: node.seeds(),
        unseen: missing_members_note(node),
        observers: observers(node),
    }
}

/// Fills in the zone of each member that does not announce one, using this node's configuration and the rings'
/// instances.
fn add_zones(node: &Node, members: &mut [MemberStatus]) {
    let snapshots: Vec<_> = node.rings().iter().map(RingHandle::snapshot).collect();
    let zone_of = |id: &str| {
        let mut instances = snapshots.iter().filter_map(|snapshot| snapshot.instance(id));
        instances.find(|instance| !instance.zone.is_empty()).map(|instance| instance.zone.to_string())
    };
    for member in members.iter_mut().filter(|member| member.zone.is_none()) {
        member.zone = match member.name == node.gossip_name() {
            true => Some(node.config().node.zone.clone()).filter(|zone| !zone.is_empty()),
            false => zone_of(&member.name).or_else(|| zone_of(without_random_suffix(&member.name)?)),
        };
    }
}

/// Explains why there are fewer members than ring instances. Until a migration to gossip completes, instances register
/// in another store and need not gossip. Returns `None` if no member is missing or gossip is the primary store.
fn missing_members_note(node: &Node) -> Option<String> {
    let store = node.primary_store();
    let live = node.members().list.iter().filter(|member| member.is_live()).count();
    let larger = |ring: RingHandle| {
        let snapshot = ring.snapshot();
        // Count only live instances, because dead ones would not be members either.
        let fresh = snapshot.heartbeats().filter(|(_, heartbeat)| heartbeat.fresh).count();
        (fresh > live.max(1)).then(|| format!("{} has {} instances", ring.name(), snapshot.instances().len()))
    };
    let larger: Vec<String> = node.rings().into_iter().filter_map(larger).collect();
    if store == StoreKind::Memberlist || larger.is_empty() {
        return None;
    }
    let why = match live {
        0 => "only this node is visible, because it does not gossip".to_owned(),
        1 => "only this node is visible, because no other node has joined its gossip cluster yet".to_owned(),
        _ => format!("only {live} nodes are visible, because the others have not joined their gossip cluster yet"),
    };
    Some(format!("{why}. The ring is stored in {store}, where {} (see `annulus ring`)", larger.join(", ")))
}

fn status(member: &Member, members: &Members, own: &str, now: Instant) -> MemberStatus {
    let detour = members.detours.get(&member.name);
    // This node and dead members are not probed.
    let reached = member.is_live() && member.name.as_str() != own;
    let since = now.saturating_duration_since(member.since).as_millis();
    let place = member.place();
    // Show the raw metadata only if it may hold more than the zone and role, which have their own fields. A dskit
    // member's metadata holds only those two.
    let says_more = place.is_none() || Trailer::of(&member.announced).is_some();
    MemberStatus {
        name: member.name.to_string(),
        address: member.socket_addr().map(|address| address.to_string()),
        state: member.state,
        incarnation: member.incarnation,
        api: api(member),
        zone: place.map(|place| place.zone.to_owned()),
        role: place.map(|place| place.role),
        meta: if says_more { text(&member.meta) } else { String::new() },
        label: members.label_of(member).map(|label| text(label.as_bytes())),
        // The protocol versions are all zero, meaning unknown, if the only message received about the member reported
        // its death.
        protocol: (member.vsn != [0; 6]).then_some(member.vsn),
        reached_by: reached.then(|| detour.map_or(ProbeWay::Packets, |detour| detour.way)),
        since_ms: u64::try_from(since).unwrap_or(u64::MAX),
    }
}

/// Returns the validated URL of a member's API. The value comes from the network and is shown as a link.
fn api(member: &Member) -> Option<String> {
    let said = Trailer::of(&member.announced)?.api?;
    let at_port = |scheme, port: &str| {
        Some(format!("{scheme}://{}", SocketAddr::new(member.socket_addr()?.ip(), port.parse().ok()?)))
    };
    let url = match said.split_once(':')? {
        ("", port) => at_port("http", port)?,
        ("https", port) if !port.starts_with('/') => at_port("https", port)?,
        _ => said,
    };
    let uri: ::http::Uri = url.parse().ok()?;
    (matches!(uri.scheme_str(), Some("http" | "https")) && uri.query().is_none()).then_some(url)
}

/// Formats metadata or a label as text, or as `0x` and hexadecimal digits if it is not UTF-8.
fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => bytes.iter().fold("0x".to_owned(), |text, byte| text + &format!("{byte:02x}")),
    }
}

#[cfg(test)]
mod tests {
    use super::text;

    #[test]
    fn metadata_is_shown_as_text_or_hex() {
        assert_eq!(text(b""), "");
        assert_eq!(text("zone=ä".as_bytes()), "zone=ä");
        assert_eq!(text(&[0xff, 0x00, 0x1f]), "0xff001f");
    }
}
