//! What is wrong with the data of others, as problems of the node.

use std::time::Duration;

use crate::actors::events::EventHub;
use crate::actors::problems::Severity;

/// How long an entry counts as refused: what is refused is told once a minute.
const REFUSED_LASTS: Duration = Duration::from_secs(150);

/// How long a key counts as dated ahead after the last pair that said so: three push/pulls of the defaults.
const DATED_AHEAD_LASTS: Duration = Duration::from_secs(90);

/// How long the store counts as full after it left something out: three push/pulls of the defaults.
const NO_ROOM_LASTS: Duration = Duration::from_secs(90);

/// Reports that somebody's entry is refused for its date, for as long as that is so.
pub(super) fn refused(events: &EventHub, key: &str, id: &str) {
    let (key, id) = (key.escape_debug(), id.escape_debug());
    let text = format!(
        "entry {id} of {key}, received by gossip, is rejected because its timestamp is more than half an hour ahead \
         of this node's clock. Grafana nodes accept it and count it as healthy. Correct the clock of the node that \
         wrote it"
    );
    events.raise_for(REFUSED_LASTS, "future_heartbeat", &format!("{key}/{id}"), Severity::Warning, text);
}

/// Reports that something of others' has no room here, for as long as they send it.
pub(super) fn no_room(events: &EventHub, key: &str, reason: &str) {
    let text = format!(
        "the gossip store is full and dropped data that peers sent for key {}: {reason}. Delete unused keys, or raise \
         memberlist.max_keys and memberlist.max_bytes on all nodes",
        key.escape_debug()
    );
    events.raise_for(NO_ROOM_LASTS, "gossip_store_full", "", Severity::Warning, text);
}

/// Reports that a key is dated ahead, for as long as such pairs arrive.
pub(super) fn dated_ahead(events: &EventHub, key: &str, ahead: Duration) {
    let ahead = humantime::format_duration(Duration::from_secs(ahead.as_secs()));
    let text = format!(
        "key {} (and possibly others) has a creation or deletion time {ahead} ahead of this node's clock. Either the \
         writer's clock was wrong or this node's clock is. No data is lost. Compare the nodes' clocks",
        key.escape_debug()
    );
    events.raise_for(DATED_AHEAD_LASTS, "key_dated_ahead", "", Severity::Warning, text);
}
