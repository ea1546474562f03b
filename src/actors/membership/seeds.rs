//! Resolves the names in `join_members` to addresses.
//!
//! | name | resolves to |
//! |---|---|
//! | `host:port`, `10.0.0.1:7946`, `[v6]:port` | that host; the port defaults to 7946 |
//! | `dns+host:port` | all addresses of the host |
//! | `dnssrv+name` | SRV records, and the addresses of their targets from the same DNS server (feature `dns-srv`) |
//! | `dnssrvnoa+name` | SRV records, whose targets the system resolves like any host (feature `dns-srv`) |
//!
//! An empty DNS response counts as a failure, so that slow DNS does not make a node start its own cluster. A name that
//! cannot be resolved keeps its previous addresses. All names and SRV targets are resolved concurrently, and each result
//! is delivered as it arrives.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};

use super::seed_tracker::SeedName;
#[cfg(feature = "dns-srv")]
use super::srv;

/// memberlist's default port.
const DEFAULT_PORT: u16 = 7946;

/// A lookup is reported after this time without a response, and continues. The system's resolver repeats a lost query
/// after 5 s, and can wait for a minute.
const MAX_SILENCE: Duration = Duration::from_secs(8);

/// The texts of `EAI_AGAIN` in glibc and in musl. The standard library does not expose that code.
const RESOLVER_OUTAGES: [&str; 2] = ["Temporary failure", "Try again"];

/// Maximum concurrent lookups of the targets of one SRV name.
#[cfg(feature = "dns-srv")]
const CONCURRENT_TARGETS: usize = 32;

/// A node's seed names and their last known addresses.
#[derive(Debug)]
pub struct Seeds {
    seeds: Vec<Seed>,
    /// The DNS server for SRV lookups, if it is not the system's.
    server: Option<SocketAddr>,
}

#[derive(Debug, Default)]
struct Seed {
    /// The result of the last completed resolution, plus any addresses that the resolution in progress has found.
    status: SeedName,
    /// The addresses from the last resolution that had no error.
    last: Vec<SocketAddr>,
    /// The results of the running resolution.
    found: Found,
}

/// Resolved addresses and resolution errors.
#[derive(Debug, Default)]
struct Found {
    addresses: Vec<SocketAddr>,
    errors: Vec<LookupError>,
}

impl Found {
    fn of(result: Result<Vec<SocketAddr>, LookupError>) -> Self {
        match result {
            Ok(addresses) => Self { addresses, errors: Vec::new() },
            Err(error) => Self { addresses: Vec::new(), errors: vec![error] },
        }
    }
}

/// Why a name was not resolved.
#[derive(Debug)]
pub(super) struct LookupError {
    pub(super) text: String,
    /// Whether DNS has failed, so that the name may have addresses.
    pub(super) is_outage: bool,
}

impl From<String> for LookupError {
    fn from(text: String) -> Self {
        Self { text, is_outage: false }
    }
}

/// One step in the resolution of a seed name.
pub(crate) struct Progress {
    seed: usize,
    step: Step,
}

enum Step {
    /// A partial result.
    Found(Found),
    /// DNS has not responded for [`MAX_SILENCE`].
    Overdue,
    Finished,
}

impl Progress {
    /// Returns `true` if the step should be reported before the resolution finishes.
    pub(crate) fn is_overdue(&self) -> bool {
        matches!(self.step, Step::Overdue)
    }
}

impl Seeds {
    /// Creates the list. `server` replaces the system's DNS server for SRV records.
    pub fn new(names: Vec<String>, server: Option<SocketAddr>) -> Self {
        let seed = |name: String| Seed {
            status: SeedName { is_address: literal(&name).is_some(), name, ..SeedName::default() },
            ..Seed::default()
        };
        Self { seeds: names.into_iter().map(seed).collect(), server }
    }

    /// Returns whether any seed is a DNS name, whose addresses can change.
    pub(crate) fn may_change(&self) -> bool {
        self.seeds.iter().any(|seed| !seed.status.is_address)
    }

    /// Resolves all names.
    pub async fn resolve(&mut self) {
        let mut lookups = self.lookups();
        while let Some(progress) = lookups.next().await {
            self.record(progress);
        }
    }

    /// Starts to resolve all names. Pass each item of the stream to [`record`](Self::record).
    pub(crate) fn lookups(&mut self) -> BoxStream<'static, Progress> {
        let mut lookups = Vec::new();
        for (index, seed) in self.seeds.iter_mut().enumerate() {
            seed.found = Found::default();
            let steps = steps(lookup(&seed.status.name, self.server));
            lookups.push(steps.map(move |step| Progress { seed: index, step }));
        }
        stream::select_all(lookups).boxed()
    }

    /// Records one step of a resolution, and returns the addresses that can be contacted as a result.
    pub(crate) fn record(&mut self, progress: Progress) -> Vec<SocketAddr> {
        let Some(Seed { status, last, found }) = self.seeds.get_mut(progress.seed) else { return Vec::new() };
        match progress.step {
            Step::Found(Found { addresses, errors }) => {
                found.addresses.extend(&addresses);
                found.errors.extend(errors);
                status.addresses = sorted(status.addresses.iter().chain(&addresses));
                return addresses;
            }
            Step::Overdue => {
                status.problem.get_or_insert_with(|| "DNS does not respond".to_owned());
                status.was_overdue = true;
                return Vec::new();
            }
            Step::Finished => {}
        }
        let Found { addresses, errors } = std::mem::take(found);
        status.has_dns_failed = errors.iter().any(|error| error.is_outage);
        let mut problems: Vec<String> = errors.into_iter().map(|error| error.text).collect();
        if addresses.is_empty() && problems.is_empty() {
            problems.push("resolved to no address".to_owned());
        }
        if problems.is_empty() {
            last.clone_from(&addresses);
            status.was_overdue = false;
        }
        problems.sort();
        status.problem = (!problems.is_empty()).then(|| problems.join("; "));
        status.addresses = sorted(addresses.iter().chain(last.iter()));
        status.addresses.clone()
    }

    /// Returns the known addresses of all seeds.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        sorted(self.seeds.iter().flat_map(|seed| &seed.status.addresses))
    }

    /// Returns an error for each name whose last resolution failed.
    pub fn errors(&self) -> Vec<String> {
        let error = |seed: &Seed| Some(format!("{}: {}", seed.status.name, seed.status.problem.as_ref()?));
        self.seeds.iter().filter_map(error).collect()
    }

    /// Returns the status of each name.
    pub(crate) fn named(&self) -> Vec<SeedName> {
        self.seeds.iter().map(|seed| seed.status.clone()).collect()
    }
}

/// Sorts addresses and removes duplicates.
fn sorted<'a>(addresses: impl Iterator<Item = &'a SocketAddr>) -> Vec<SocketAddr> {
    addresses.copied().collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

/// Returns the steps of one name's resolution.
fn steps(lookup: BoxStream<'static, Found>) -> BoxStream<'static, Step> {
    let until_finished = stream::unfold(lookup, |mut lookup| async move {
        let step = match tokio::time::timeout(MAX_SILENCE, lookup.next()).await {
            Ok(found) => Step::Found(found?),
            Err(_) => Step::Overdue,
        };
        Some((step, lookup))
    });
    until_finished.chain(stream::iter([Step::Finished])).boxed()
}

/// Resolves one name. An SRV name yields a result for each target.
fn lookup(name: &str, server: Option<SocketAddr>) -> BoxStream<'static, Found> {
    if let Some(address) = literal(name) {
        stream::iter([Found::of(Ok(vec![address]))]).boxed()
    } else if let Some(name) = name.strip_prefix("dnssrv+") {
        service(name, server, true)
    } else if let Some(name) = name.strip_prefix("dnssrvnoa+") {
        service(name, server, false)
    } else {
        let (host, port) = split_port(name.strip_prefix("dns+").unwrap_or(name));
        let host = host.to_owned();
        stream::once(async move { addresses_of(&host, port.unwrap_or(DEFAULT_PORT)).await }).boxed()
    }
}

fn failure(error: LookupError) -> BoxStream<'static, Found> {
    stream::iter([Found::of(Err(error))]).boxed()
}

/// Resolves an SRV name. A port in the name overrides the ports in the records.
#[cfg(feature = "dns-srv")]
fn service(name: &str, server: Option<SocketAddr>, with_addresses: bool) -> BoxStream<'static, Found> {
    let (name, port) = split_port(name);
    let name = name.to_owned();
    let targets = async move {
        let resolver = srv::Resolver::new(server)?;
        let mut lookups = Vec::new();
        for (host, its_port) in resolver.targets(&name).await? {
            lookups.push(target(with_addresses.then(|| resolver.clone()), host, port.unwrap_or(its_port)));
        }
        Ok::<_, LookupError>(stream::iter(lookups).buffer_unordered(CONCURRENT_TARGETS).boxed())
    };
    stream::once(async move { targets.await.unwrap_or_else(failure) }).flatten().boxed()
}

#[cfg(not(feature = "dns-srv"))]
fn service(_: &str, _: Option<SocketAddr>, _: bool) -> BoxStream<'static, Found> {
    failure("SRV lookups need the `dns-srv` feature; rebuild this program with it".to_owned().into())
}

/// Resolves the target of an SRV record with `resolver`, or with the system resolver.
#[cfg(feature = "dns-srv")]
async fn target(resolver: Option<srv::Resolver>, host: String, port: u16) -> Found {
    if let Some(resolver) = resolver {
        let ips = resolver.addresses(&host).await;
        return Found::of(ips.map(|ips| ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect()));
    }
    // Try the fully qualified name first, which skips the search domains. Fall back to the name without the final dot,
    // as used in `/etc/hosts`.
    let found = addresses_of(&host, port).await;
    match host.strip_suffix('.') {
        Some(host) if !found.errors.is_empty() => addresses_of(host, port).await,
        _ => found,
    }
}

/// Resolves a host with the system resolver.
async fn addresses_of(host: &str, port: u16) -> Found {
    let host = host.trim_matches(['[', ']']);
    let describe = |error: std::io::Error| {
        let text = format!("{host}: {error}");
        LookupError { is_outage: RESOLVER_OUTAGES.iter().any(|outage| text.contains(outage)), text }
    };
    Found::of(tokio::net::lookup_host((host, port)).await.map(Iterator::collect).map_err(describe))
}

/// Parses a name that is a literal IP address, with or without a port.
fn literal(name: &str) -> Option<SocketAddr> {
    let ip = || name.trim_matches(['[', ']']).parse().ok().map(|ip| SocketAddr::new(ip, DEFAULT_PORT));
    name.parse().ok().or_else(ip)
}

fn split_port(text: &str) -> (&str, Option<u16>) {
    match text.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => (host, port.parse().ok()),
        _ => (text, None),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    async fn resolve(names: &[&str]) -> (Vec<SocketAddr>, Vec<String>) {
        let mut seeds = Seeds::new(names.iter().map(|name| (*name).to_owned()).collect(), None);
        seeds.resolve().await;
        (seeds.addresses(), seeds.errors())
    }

    #[tokio::test]
    async fn literal_addresses_are_parsed_and_deduplicated() {
        let names =
            ["10.0.0.1", "10.0.0.1:7946", "[2001:db8::1]:7000", "2001:db8::2", "[2001:db8::3]", "dns+127.0.0.1:9"];
        let (found, errors) = resolve(&names).await;
        assert!(errors.is_empty(), "{errors:?}");
        let expected =
            ["10.0.0.1:7946", "127.0.0.1:9", "[2001:db8::1]:7000", "[2001:db8::2]:7946", "[2001:db8::3]:7946"];
        assert_eq!(found, expected.map(|text| text.parse().unwrap()));
    }

    #[tokio::test]
    async fn a_name_that_cannot_be_resolved_is_an_error_and_the_others_count() {
        let (found, errors) = resolve(&["127.0.0.1:1", "dns+no such host:7946"]).await;
        assert_eq!(found, ["127.0.0.1:1".parse().unwrap()]);
        assert_eq!(errors.len(), 1);
        assert!(errors[0].starts_with("dns+no such host:7946: "), "{errors:?}");
    }

    #[tokio::test]
    async fn failed_resolution_keeps_the_last_resolved_addresses() {
        let name = "dns+no such host:7946";
        let mut seeds = Seeds::new(vec![name.to_owned()], None);
        seeds.seeds[0].last = vec!["10.0.0.1:1".parse().unwrap()];
        seeds.resolve().await;
        let found = seeds.addresses();
        let errors = seeds.errors();
        assert_eq!((found, errors.len()), (vec!["10.0.0.1:1".parse().unwrap()], 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_is_an_error_until_its_result_arrives() {
        let address: SocketAddr = "10.0.0.1:1".parse().unwrap();
        let slow = async move {
            tokio::time::sleep(MAX_SILENCE * 3 / 2).await;
            Found::of(Ok(vec![address]))
        };
        let mut steps = steps(stream::once(slow).boxed());
        let mut seeds = Seeds::new(vec!["peers".to_owned()], None);
        seeds.record(Progress { seed: 0, step: steps.next().await.unwrap() });
        assert_eq!(seeds.errors(), ["peers: DNS does not respond"]);
        assert!(seeds.named()[0].was_overdue);

        while let Some(step) = steps.next().await {
            seeds.record(Progress { seed: 0, step });
        }
        assert_eq!(seeds.addresses(), [address]);
        assert!(seeds.errors().is_empty() && !seeds.named()[0].was_overdue);
    }

    #[test]
    fn only_names_may_change() {
        let may_change = |name: &str| Seeds::new(vec![name.to_owned()], None).may_change();
        assert!(!may_change("10.0.0.1:1") && !may_change("::1"));
        assert!(may_change("host:1") && may_change("dns+host:1") && may_change("dnssrv+_a._tcp.b"));
    }

    #[cfg(not(feature = "dns-srv"))]
    #[tokio::test]
    async fn srv_names_say_which_feature_they_need() {
        let (found, errors) = resolve(&["dnssrv+_gossip._tcp.example.org"]).await;
        assert!(found.is_empty() && errors[0].contains("dns-srv"), "{errors:?}");
    }
}
