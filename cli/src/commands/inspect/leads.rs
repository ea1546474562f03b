//! Queries the hosts that the stores, the gossip members and the seeds name, for `--http-port`.

use std::collections::BTreeMap;

use annulus_dskit::inspect::{Lead, LeadSource};

use super::contacts::{self, host_of, host_port};
use super::context::Context;
use super::http::concurrently;
use super::process::{self, Discovered, Found, Process};

/// The reasons to query each URL.
pub(super) type Leads = BTreeMap<String, Vec<LeadSource>>;

/// The result of following leads.
#[derive(Default)]
pub(super) struct Followed {
    /// The results at the addresses of the fleet's instances and members.
    pub(super) found: Vec<Found>,
    /// The processes to which only a seed leads.
    pub(super) outsiders: Vec<Process>,
    /// The reason why a live instance or member may not be contacted, by URL.
    pub(super) refused: BTreeMap<String, String>,
    /// The reason why a seed or an old entry gave no process, by URL.
    pub(super) unqueried: BTreeMap<String, String>,
}

/// Gives each lead a URL with `port`, and with the scheme and path of the known processes.
pub(super) fn by_url(leads: Vec<Lead>, processes: &[Process], port: u16) -> Leads {
    let is_https = processes.iter().any(|process| process.target.url.starts_with("https://"));
    let scheme = if is_https { "https" } else { "http" };
    let path = processes.first().map_or("", |process| process.config.path_prefix.as_str());
    let mut urls = Leads::new();
    for lead in leads {
        if let Some(host) = host_of(&lead.addr) {
            urls.entry(format!("{scheme}://{}{path}", host_port(&host, port))).or_default().push(lead.source);
        }
    }
    urls
}

/// Reads the configuration at each URL. `is_local` states whether the leads came from sources on loopback.
pub(super) async fn follow(context: &Context<'_>, leads: &Leads, is_local: bool) -> Followed {
    let mut followed = Followed::default();
    let checks = concurrently(leads.keys().map(|url| contacts::check(url, is_local, context.options.timeout))).await;
    let mut targets = Vec::new();
    let mut contacted = Vec::new();
    for ((url, sources), check) in leads.iter().zip(checks) {
        let check = check.map_err(|reason| format!("the address {reason}; pass the process's URL"));
        match check.and_then(|()| context.http.target(url).map_err(|error| format!("{error:#}"))) {
            Ok(target) => {
                targets.push(target);
                contacted.push(sources);
            }
            Err(reason) if sources.contains(&LeadSource::Live) => {
                followed.refused.insert(url.clone(), reason);
            }
            Err(_) => {
                followed.unqueried.insert(url.clone(), "not usable from this host".to_owned());
            }
        }
    }
    for ((target, result), sources) in process::discover(context, targets).await.into_iter().zip(contacted) {
        let is_in_fleet = match &result {
            Ok(Discovered::Dskit(process)) => sources.iter().any(|source| source.vouches_for(&process.config.process)),
            _ => sources.contains(&LeadSource::Live),
        };
        match result {
            _ if is_in_fleet => followed.found.push((target, result)),
            Ok(Discovered::Dskit(process)) if sources.contains(&LeadSource::Seed) => followed.outsiders.push(*process),
            _ => {
                let reason =
                    if result.is_ok() { "another process runs there" } else { "no configuration could be read" };
                followed.unqueried.insert(target.url, reason.to_owned());
            }
        }
    }
    followed
}
