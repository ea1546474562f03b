//! Looks whether the host name at which others are to reach this node still means the address that they were told.
//!
//! A member keeps its address for its life. When the name leads elsewhere, what was dialled through it leads there,
//! too, and the old address may be dead or somebody else's: this node sees the members, and they lose it.

use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::events::EventHub;
use super::exit::Exit;
use super::problems::Severity;

/// How often it is looked up.
const LOOK: Duration = Duration::from_secs(60);

const CODE: &str = "advertised_name_moved";

/// Looks after `memberlist.advertise_addr` until the node ends.
pub(super) async fn look_after(name: String, told: IpAddr, events: EventHub, mut exit: watch::Receiver<Option<Exit>>) {
    let work = async {
        loop {
            tokio::time::sleep(LOOK).await;
            // Without an answer nothing is known.
            let Ok(found) = tokio::net::lookup_host((name.as_str(), 0)).await else { continue };
            let found: Vec<IpAddr> = found.map(|address| address.ip()).collect();
            match moved(&name, told, &found) {
                Some(text) => events.raise(CODE, &name, Severity::Warning, text),
                None => events.clear(CODE, &name),
            }
        }
    };
    tokio::select! {
        () = work => {}
        _ = exit.wait_for(Option::is_some) => {}
    }
}

fn moved(name: &str, told: IpAddr, found: &[IpAddr]) -> Option<String> {
    let first = found.first().filter(|_| !found.contains(&told))?;
    Some(format!(
        "{name} (memberlist.advertise_addr) resolves to {first} now, but members still dial {told}, its address when \
         this node started. Restart this node to advertise the new address"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_leads_elsewhere_is_told_and_one_with_more_addresses_is_not() {
        let ips = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        assert!(moved("a", ips[0], &ips).is_none() && moved("a", ips[0], &[]).is_none());
        assert!(moved("a", ips[0], &ips[1..]).is_some_and(|text| text.contains("10.0.0.2 now")));
    }
}
