//! Compares the settings that decide a key's owners with those that the other gossip members announce.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::ring::settings::RingSettings;
use annulus_core::swim::Trailer;
use arc_swap::ArcSwap;
use bytes::Bytes;

use super::rings::options;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::membership::members::Members;
use crate::config::Config;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the name and settings of each ring and partition ring.
fn local_settings(config: &Config) -> Vec<(&str, RingSettings)> {
    let rings = config
        .rings
        .iter()
        .map(|ring| (ring.name.as_str(), RingSettings::of_ring(&config.kv.full_key(&ring.key), &options(ring))));
    let partition_rings = config.partition_rings.iter().map(|ring| {
        let instances = ring.instances(config).and_then(|name| config.ring(name)).map_or("", |ring| ring.key.as_str());
        let [key, instances] = [ring.key.as_str(), instances].map(|key| config.kv.full_key(key));
        (ring.name.as_str(), RingSettings::of_partition_ring(&key, &instances, ring.multi_partition_ownership))
    });
    rings.chain(partition_rings).collect()
}

/// Returns the encoded settings that this node announces.
pub(super) fn announcement(config: &Config) -> Bytes {
    local_settings(config).into_iter().flat_map(|(_, settings)| settings.encode()).collect()
}

/// Raises and clears `placement_differs`. Never returns.
pub(super) async fn run_checks(config: Arc<Config>, members: Arc<ArcSwap<Members>>, events: EventHub) {
    let (names, local): (Vec<&str>, Vec<RingSettings>) = local_settings(&config).into_iter().unzip();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let members = members.load_full();
        let announced = members.list.iter().filter(|member| member.is_live()).filter_map(|member| {
            // An observer must not raise alerts in the fleet that it observes. It reports the difference itself.
            let trailer = Trailer::of(&member.announced).filter(|trailer| !trailer.observer)?;
            Some((member.name.as_str(), trailer.ring_settings?))
        });
        let peers: Vec<_> = announced.collect();
        let mut agreed = names.clone();
        for (name, settings) in names.iter().zip(&local) {
            let Some(differences) = settings.disagreement(&local, &peers) else { continue };
            let text = format!(
                "{differences}. These nodes can choose different owners for a key, so reads may miss writes. Finish \
                 the rollout, or give all nodes the same settings"
            );
            events.raise(ProblemCode::PlacementDiffers, name, Severity::Warning, text);
            // A ring and a partition ring may have the same name.
            agreed.retain(|other| other != name);
        }
        agreed.into_iter().for_each(|name| events.clear(ProblemCode::PlacementDiffers, name));
    }
}
