//! Checks that the host name in `memberlist.advertise_addr` still resolves to the advertised address.
//!
//! A member keeps its address for the lifetime of the process. If the name changes, the old address may be unreachable
//! or belong to another host. This node then still sees the other members, but they lose contact with it.

use std::net::IpAddr;
use std::time::Duration;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Interval between DNS lookups.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Checks `name` against the advertised address `advertised` periodically.
pub(crate) async fn run_checks(name: String, advertised: IpAddr, events: EventHub) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        // A failed lookup proves nothing either way.
        let Ok(found) = tokio::net::lookup_host((name.as_str(), 0)).await else { continue };
        let found: Vec<IpAddr> = found.map(|address| address.ip()).collect();
        match mismatch_warning(&name, advertised, &found) {
            Some(text) => events.raise(ProblemCode::AdvertisedNameMoved, &name, Severity::Warning, text),
            None => events.clear(ProblemCode::AdvertisedNameMoved, &name),
        }
    }
}

fn mismatch_warning(name: &str, advertised: IpAddr, found: &[IpAddr]) -> Option<String> {
    let first = found.first().filter(|_| !found.contains(&advertised))?;
    Some(format!(
        "{name} (memberlist.advertise_addr) resolves to {first} now, but members still dial {advertised}, its address when \
         this node started. Restart this node to advertise the new address"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hostname_is_reported_only_when_it_no_longer_resolves_to_the_local_address() {
        let ips = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        assert!(mismatch_warning("a", ips[0], &ips).is_none() && mismatch_warning("a", ips[0], &[]).is_none());
        assert!(mismatch_warning("a", ips[0], &ips[1..]).is_some_and(|text| text.contains("10.0.0.2 now")));
    }
}
