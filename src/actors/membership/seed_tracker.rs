//! Tracks the status of each seed: when it was contacted, whether it responded, and why not.
//!
//! A node with a wrong label, wrong keys or wrong seeds runs and serves, but is isolated from its cluster. This module
//! reports that per seed (`seed_unreachable`, `seed_unresolved`), and as `alone` if no other member is known. Readiness
//! may depend on `alone`.

mod first_join;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use annulus_core::ring::health::verdict::RESTART_GRACE;
use annulus_core::swim::{Contact, ContactError, ContactErrorKind};
use annulus_core::wire::{Label, MemberState, PacketOptions};
use annulus_core::wording::list_with;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use self::first_join::FirstJoin;
use super::members::Members;
use super::rejected_peers::{RejectedPeers, describe_label};
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::config::ReadyWithoutSeeds;
use crate::task::watch;

/// Maximum seed problems reported individually.
const MAX_PROBLEMS: usize = 32;

/// Maximum reasons listed in one problem text.
const MAX_REASONS: usize = 3;

/// Maximum addresses kept per seed. DNS can return any number.
const MAX_ADDRESSES: usize = 256;

/// How long a seed may be missing if it has left in order while no other seed works, or if DNS lists it while another
/// seed is a member. It covers a restart, and the time until DNS drops the address.
const MISSING_SEED_GRACE: Duration = Duration::from_secs(120);

/// The time from a member's leave message until its process has ended.
const STOP_TIME: Duration = Duration::from_secs(2);

/// The status of one address of a seed, or of a seed that has no address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SeedStatus {
    /// The seed as written in `memberlist.join_members`.
    pub seed: String,
    /// The address that the seed resolves to; `None` if its name could not be resolved.
    pub address: Option<SocketAddr>,
    /// The seed's state, which is one of:
    ///
    /// * `member`: it is a live member and need not be contacted.
    /// * `answered`: the last contact succeeded.
    /// * `ourselves`: the address is this node's own.
    /// * `not_tried`: no contact has finished yet, for example because other seeds answered first.
    /// * `unresolved`: DNS returned no address.
    /// * The way in which the last contact failed: `refused`, `unreachable`, `timeout`, `closed`, `label`, `keys`,
    ///   `tls`, `transport`, `versions`, `rejected`, `unreadable` or `failed`.
    pub outcome: Cow<'static, str>,
    /// The error and its most likely cause, if the seed could not be resolved or contacted.
    pub reason: Option<String>,
    /// Time since the last contact attempt, in milliseconds.
    pub last_attempt_ms_ago: Option<u64>,
    /// Time since the last successful contact, in milliseconds.
    pub last_success_ms_ago: Option<u64>,
}

/// The outcomes of a seed on which decisions depend. [`SeedStatus::outcome`] has their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum SeedOutcome {
    Member,
    Answered,
    Ourselves,
    Keys,
    Label,
}

impl SeedStatus {
    pub(crate) fn is(&self, outcome: SeedOutcome) -> bool {
        self.outcome == <&str>::from(outcome)
    }

    /// Returns `true` if the seed is another node that this one has reached.
    pub(crate) fn is_reached(&self) -> bool {
        self.is(SeedOutcome::Member) || self.is(SeedOutcome::Answered)
    }

    fn failed(&self) -> bool {
        self.reason.is_some() && self.address.is_some()
    }

    fn works(&self) -> bool {
        self.is_reached() || self.is(SeedOutcome::Ourselves)
    }
}

/// The phase of the first join.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum JoinPhase {
    /// The quick attempts, during which the node accepts no writes.
    #[default]
    Quick,
    /// The slower attempts that follow, up to `max_join_retries`.
    Retrying,
    /// Finished: a seed responded, or the attempts ran out.
    Over,
}

/// Whether a lack of seeds keeps the node from serving the application's values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// It does not.
    #[default]
    None,
    /// The node is not ready. Contains the text of the problem `alone`.
    Unready(String),
    /// The node has just met a member, and the gossip actor has yet to resume catching up.
    Ending,
}

/// A seed name and its current addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SeedName {
    pub(crate) name: String,
    pub(crate) addresses: Vec<SocketAddr>,
    /// The error if the last resolution failed wholly or partly. `addresses` then includes the previous addresses.
    pub(crate) problem: Option<String>,
    /// Whether a lookup has been overdue since the name last resolved.
    pub(crate) was_overdue: bool,
    /// Whether DNS failed in the last resolution, rather than reporting that the name has no address.
    pub(crate) has_dns_failed: bool,
    /// Whether the name is a literal address that needs no DNS lookup.
    pub(crate) is_address: bool,
}

impl SeedName {
    /// Returns `true` if the name also has addresses of the IP version of `own`, and `address` is not one of them.
    fn is_other_family(&self, address: SocketAddr, own: SocketAddr) -> bool {
        let is_own_family = |address: &SocketAddr| address.is_ipv4() == own.is_ipv4();
        !is_own_family(&address) && self.addresses.iter().any(is_own_family)
    }
}

/// The node state needed to explain a seed's status.
pub(crate) struct SeedContext<'a> {
    pub(crate) members: &'a Members,
    pub(crate) own: &'a str,
    pub(crate) own_addr: SocketAddr,
    pub(crate) options: &'a PacketOptions,
    pub(crate) rejected_peers: &'a RejectedPeers,
}

/// The seeds of a node.
#[derive(Debug)]
pub(crate) struct SeedTracker {
    readiness: ReadyWithoutSeeds,
    book: Mutex<State>,
    pub(crate) isolation: watch::Sender<Isolation>,
}

#[derive(Debug, Default)]
struct State {
    names: Vec<SeedName>,
    /// When the names were last resolved.
    resolved_at: Option<Instant>,
    contacts: BTreeMap<SocketAddr, Contacted>,
    /// The seeds that have left in order and not returned, with the time at which this node saw that.
    left: BTreeMap<SocketAddr, Instant>,
    phase: JoinPhase,
    first_join: FirstJoin,
    /// Whether another member has ever been seen.
    had_peers: bool,
    /// The problems that are currently raised.
    reported: BTreeSet<(ProblemCode, String)>,
    lookups: DnsStats,
}

/// Statistics on DNS lookups of seeds.
#[derive(Clone, Debug, Default)]
pub(crate) struct DnsStats {
    /// Number of lookups.
    pub(crate) all: u64,
    /// Number of lookups that failed wholly or partly.
    pub(crate) failed: u64,
    /// The current number of addresses of each name.
    pub(crate) results: Vec<(String, usize)>,
}

struct SeedProblem {
    code: ProblemCode,
    subject: String,
    severity: Severity,
    text: String,
}

impl SeedProblem {
    fn warning(code: ProblemCode, seed: &SeedName, text: String) -> Self {
        Self { code, subject: seed.name.clone(), severity: Severity::Warning, text }
    }
}

#[derive(Debug)]
struct Contacted {
    at: Instant,
    answered_at: Option<Instant>,
    /// The first failed contact since the seed last answered or was a member.
    failing_since: Option<Instant>,
    outcome: Contact,
}

impl Contacted {
    /// Returns `true` if the contact found no sign of a program at `address`.
    fn is_vacant(&self, address: SocketAddr, context: &SeedContext<'_>) -> bool {
        let Contact::Failed(error) = &self.outcome else { return false };
        match error.kind {
            ContactErrorKind::Refused | ContactErrorKind::Unreachable | ContactErrorKind::Timeout => true,
            // A proxy accepts the connection before it finds the address vacant.
            ContactErrorKind::Closed | ContactErrorKind::TlsClosed => rejected_label(address, context).is_none(),
            _ => false,
        }
    }
}

impl SeedTracker {
    pub(crate) fn new(names: &[String], readiness: ReadyWithoutSeeds) -> Self {
        let first_join = if names.is_empty() { FirstJoin::Over } else { FirstJoin::Pending };
        let names = names.iter().map(|name| SeedName { name: name.clone(), ..SeedName::default() }).collect();
        let book = Mutex::new(State { names, first_join, ..State::default() });
        Self { readiness, book, isolation: watch::Sender::default() }
    }

    fn book(&self) -> MutexGuard<'_, State> {
        self.book.lock()
    }

    pub(crate) fn phase(&self) -> JoinPhase {
        self.book().phase
    }

    pub(crate) fn set_phase(&self, phase: JoinPhase) {
        self.book().phase = phase;
    }

    /// Records that the node reads another store than gossip, so that it has the cluster's data without a seed.
    pub(crate) fn reads_other_store(&self) {
        self.book().first_join = FirstJoin::Over;
    }

    /// Records that the node has loaded the only disk that counts. Returns `true` if that is news.
    pub(crate) fn loaded_last_disk(&self) -> bool {
        let first_join = &mut self.book().first_join;
        let is_news = *first_join == FirstJoin::Pending;
        if is_news {
            *first_join = FirstJoin::HasLastDisk;
        }
        is_news
    }

    /// Records a new resolution of the seed names, and counts its lookups.
    pub(crate) fn resolved(&self, now: Instant, names: Vec<SeedName>) {
        self.partly_resolved(names);
        let State { names, resolved_at, lookups, .. } = &mut *self.book();
        *resolved_at = Some(now);
        let looked_up: Vec<_> = names.iter().filter(|name| !name.is_address).collect();
        lookups.all += looked_up.len() as u64;
        lookups.failed += looked_up.iter().filter(|name| name.problem.is_some()).count() as u64;
        lookups.results = looked_up.iter().map(|name| (name.name.clone(), name.addresses.len())).collect();
    }

    /// Records the addresses known so far, while some lookups are still running.
    pub(crate) fn partly_resolved(&self, mut names: Vec<SeedName>) {
        for name in &mut names {
            name.addresses.truncate(MAX_ADDRESSES);
        }
        let mut book = self.book();
        let current: HashSet<SocketAddr> = names.iter().flat_map(|name| name.addresses.iter().copied()).collect();
        book.contacts.retain(|address, _| current.contains(address));
        book.left.retain(|address, _| current.contains(address));
        book.names = names;
    }

    /// Returns the DNS statistics.
    pub(crate) fn lookups(&self) -> DnsStats {
        self.book().lookups.clone()
    }

    /// Records the outcome of a contact. Addresses that belong to no seed are ignored.
    pub(crate) fn contacted(&self, now: Instant, to: SocketAddr, outcome: Contact) {
        let mut book = self.book();
        if !book.names.iter().any(|name| name.addresses.contains(&to)) {
            return;
        }
        let before = book.contacts.get(&to);
        let answered_at = if outcome == Contact::Answered { Some(now) } else { before.and_then(|one| one.answered_at) };
        let has_failed = matches!(outcome, Contact::Failed(_));
        let failing_since = has_failed.then(|| before.and_then(|one| one.failing_since).unwrap_or(now));
        book.contacts.insert(to, Contacted { at: now, answered_at, failing_since, outcome });
    }

    /// Returns the status of each seed.
    pub(crate) fn list(&self, now: Instant, context: &SeedContext<'_>) -> Vec<SeedStatus> {
        self.book().list(now, context)
    }

    /// Raises and clears the seed problems.
    pub(crate) fn report(&self, now: Instant, context: &SeedContext<'_>, events: &EventHub) {
        let mut book = self.book();
        let has_peers = others(context).next().is_some();
        book.had_peers |= has_peers;
        // Nodes that start together need a moment to find each other. Silent DNS extends that phase to minutes.
        if book.phase == JoinPhase::Quick || book.names.is_empty() {
            let found = book.names.iter().filter(|name| name.was_overdue).filter_map(unresolved);
            let found = found.take(MAX_PROBLEMS).collect();
            return book.replace_problems(found, events);
        }
        let members: HashSet<SocketAddr> = others(context).collect();
        book.follow_members(now, context, &members);
        let seeds = book.list(now, context);
        let has_working_seed = seeds.iter().any(SeedStatus::works);
        let has_member_seed = seeds.iter().filter_map(|seed| seed.address).any(|address| members.contains(&address));
        let mut found = Vec::new();
        for name in &book.names {
            found.extend(unresolved(name));
            let is_expected = |address: SocketAddr| {
                name.is_other_family(address, context.own_addr)
                    || may_be_restarting(address, now, context)
                    || book.has_left(address, now, has_working_seed, context)
                    || (has_member_seed && book.may_be_outdated(name, address, context))
            };
            let is_reported = |seed: &&SeedStatus| seed.failed() && !seed.address.is_some_and(is_expected);
            let failed: Vec<_> = seeds.iter().filter(|seed| seed.seed == name.name).filter(is_reported).collect();
            if !failed.is_empty() {
                let text = unreachable(&failed, name.addresses.len());
                found.push(SeedProblem::warning(ProblemCode::SeedUnreachable, name, text));
            }
        }
        found.truncate(MAX_PROBLEMS);
        let mut unready = None;
        let first_join_wait = book.continue_first_join(&seeds);
        let wait = match self.readiness {
            ReadyWithoutSeeds::Always => None,
            ReadyWithoutSeeds::AfterRetries => first_join_wait,
            ReadyWithoutSeeds::Never => Some(" (memberlist.ready_without_seeds: never)"),
        };
        if !has_peers || (wait.is_some() && book.is_shut_out(&seeds)) {
            let text = if has_peers { shut_out(&seeds) } else { alone(&seeds, book.had_peers, wait) };
            let severity = if wait.is_some() { Severity::NotReady } else { Severity::Warning };
            unready = wait.map(|_| text.clone());
            found.push(SeedProblem { code: ProblemCode::Alone, subject: context.own.to_owned(), severity, text });
        }
        self.update_isolation(unready, has_peers);
        book.replace_problems(found, events);
    }

    fn update_isolation(&self, unready: Option<String>, has_peers: bool) {
        self.isolation.send_if_modified(|isolation| {
            let next = match unready {
                Some(text) => Isolation::Unready(text),
                None if has_peers && *isolation != Isolation::None => Isolation::Ending,
                None => Isolation::None,
            };
            let is_change = *isolation != next;
            *isolation = next;
            is_change
        });
    }
}

impl State {
    /// Raises the problems in `found`, and clears the others.
    fn replace_problems(&mut self, found: Vec<SeedProblem>, events: &EventHub) {
        let current: BTreeSet<_> = found.iter().map(|problem| (problem.code, problem.subject.clone())).collect();
        for (code, subject) in self.reported.difference(&current) {
            events.clear(*code, subject);
        }
        for SeedProblem { code, subject, severity, text } in found {
            events.raise(code, &subject, severity, text);
        }
        self.reported = current;
    }

    /// Records the seeds that have left, and forgets the leaves and failures of those that are live `members`.
    fn follow_members(&mut self, now: Instant, context: &SeedContext<'_>, members: &HashSet<SocketAddr>) {
        let left = context.members.list.iter().filter(|member| member.state == MemberState::Left);
        for address in left.filter_map(|member| member.socket_addr()) {
            if self.names.iter().any(|name| name.addresses.contains(&address)) {
                self.left.entry(address).or_insert(now);
            }
        }
        self.left.retain(|address, _| !members.contains(address));
        for (_, contacted) in self.contacts.iter_mut().filter(|(address, _)| members.contains(address)) {
            contacted.failing_since = None;
        }
    }

    /// Returns `true` if the address may be that of a stopped node, which DNS has not dropped yet.
    fn may_be_outdated(&self, name: &SeedName, address: SocketAddr, context: &SeedContext<'_>) -> bool {
        let Some(contacted) = self.contacts.get(&address) else { return false };
        let is_recent = |since: Instant| self.resolved_at.is_none_or(|at| at < since + MISSING_SEED_GRACE);
        let is_from_dns = !name.is_address && name.problem.is_none();
        is_from_dns
            && contacted.failing_since.is_none_or(|since| contacted.is_vacant(address, context) && is_recent(since))
    }

    /// Returns `true` if an orderly leave explains why nothing answers at the address.
    fn has_left(&self, address: SocketAddr, now: Instant, has_working_seed: bool, context: &SeedContext<'_>) -> bool {
        let Some(left_at) = self.left.get(&address) else { return false };
        // A contact may have failed in any way before the seed joined, or while it was stopping.
        let contacted = self.contacts.get(&address).filter(|contacted| contacted.at > *left_at + STOP_TIME);
        let is_vacant = contacted.is_none_or(|contacted| contacted.is_vacant(address, context));
        is_vacant && (has_working_seed || now < *left_at + MISSING_SEED_GRACE)
    }

    fn list(&self, now: Instant, context: &SeedContext<'_>) -> Vec<SeedStatus> {
        let members: HashSet<SocketAddr> = others(context).collect();
        self.names.iter().flat_map(|name| self.status_of(name, now, context, &members)).collect()
    }

    /// Returns the status of one seed, with one entry per address.
    fn status_of(
        &self,
        SeedName { name, addresses, problem, .. }: &SeedName,
        now: Instant,
        context: &SeedContext<'_>,
        members: &HashSet<SocketAddr>,
    ) -> Vec<SeedStatus> {
        let ago = |at: Instant| u64::try_from(now.saturating_duration_since(at).as_millis()).unwrap_or(u64::MAX);
        let mut list = Vec::new();
        for address in addresses {
            let contacted = self.contacts.get(address);
            let (outcome, reason) = match contacted.map(|contacted| &contacted.outcome) {
                _ if members.contains(address) => (SeedOutcome::Member.into(), None),
                _ if *address == context.own_addr => (SeedOutcome::Ourselves.into(), None),
                Some(Contact::Answered) => (SeedOutcome::Answered.into(), None),
                Some(Contact::OwnAddress) => (SeedOutcome::Ourselves.into(), None),
                Some(Contact::Failed(error)) => explain(error, *address, context),
                None => ("not_tried", None),
            };
            list.push(SeedStatus {
                seed: name.clone(),
                address: Some(*address),
                outcome: outcome.into(),
                reason,
                last_attempt_ms_ago: contacted.map(|contacted| ago(contacted.at)),
                last_success_ms_ago: contacted.and_then(|contacted| contacted.answered_at).map(ago),
            });
        }
        if addresses.is_empty() {
            list.push(SeedStatus {
                seed: name.clone(),
                address: None,
                outcome: if problem.is_some() { "unresolved" } else { "not_tried" }.into(),
                reason: problem.clone(),
                last_attempt_ms_ago: None,
                last_success_ms_ago: None,
            });
        }
        list
    }
}

/// Returns whether the member at `address` has only just been declared dead.
fn may_be_restarting(address: SocketAddr, now: Instant, context: &SeedContext<'_>) -> bool {
    let mut dead = context.members.list.iter().filter(|member| member.state == MemberState::Dead);
    dead.any(|member| member.socket_addr() == Some(address) && now < member.since + RESTART_GRACE)
}

/// Returns the addresses of all other live members.
fn others<'a>(context: &'a SeedContext<'_>) -> impl Iterator<Item = SocketAddr> + 'a {
    let others = context.members.list.iter().filter(|member| member.is_live() && member.name.as_str() != context.own);
    others.filter_map(|member| member.socket_addr())
}

/// Returns the cluster label that the peer at `address` has sent, if this node rejects it.
fn rejected_label(address: SocketAddr, context: &SeedContext<'_>) -> Option<Label> {
    let heard = context.members.heard_labels.of(address).filter(|label| !context.options.accepts(label)).cloned();
    heard.or_else(|| context.rejected_peers.label_of(address.ip()))
}

/// Returns the outcome and likely cause of a failed contact. If the peer closed the connection and previously sent a
/// cluster label that this node rejects, reports a label mismatch: that label is better evidence than the missing
/// response.
fn explain(error: &ContactError, address: SocketAddr, context: &SeedContext<'_>) -> (&'static str, Option<String>) {
    let own = describe_label(&context.options.label);
    let text = &error.text;
    let (outcome, reason) = match (error.kind, rejected_label(address, context)) {
        (ContactErrorKind::Closed | ContactErrorKind::Label, Some(label)) => (
            ContactErrorKind::Label,
            format!(
                "{text}; the peer uses {}, and this node has {own} (memberlist.cluster_label)",
                describe_label(&label)
            ),
        ),
        (ContactErrorKind::Closed, None) => (
            ContactErrorKind::Closed,
            format!(
                "{text}. Most likely the peer has a different memberlist.cluster_label (this node has {own}). It may \
                 also require TLS (memberlist.tls_enabled), differ in both memberlist.transport and its label or \
                 keys, or not be a gossip member at all. Behind a proxy, a stopped seed looks the same"
            ),
        ),
        (kind @ ContactErrorKind::Label, None) => {
            (kind, format!("{text}, and this node has {own} (memberlist.cluster_label)"))
        }
        (kind @ ContactErrorKind::Keys, _) => (
            kind,
            format!("{text}: compare memberlist.encryption_keys, gossip_verify_incoming and gossip_verify_outgoing"),
        ),
        (kind @ ContactErrorKind::Refused, _) => (
            kind,
            format!(
                "nothing is listening at this address ({text}); check that the seed is running and that this is its \
                 gossip port"
            ),
        ),
        (kind @ ContactErrorKind::Timeout, _) => (
            kind,
            format!(
                "{text}; check that the seed is running and that no firewall or network policy drops TCP to its \
                 gossip port"
            ),
        ),
        (kind @ ContactErrorKind::Unreadable, _) => (
            kind,
            format!("{text}; the service at this address uses another protocol, or the data is corrupted in transit"),
        ),
        (kind, _) => (kind, text.clone()),
    };
    (outcome.as_str(), Some(reason))
}

fn unresolved(name: &SeedName) -> Option<SeedProblem> {
    let problem = name.problem.as_ref()?;
    let instead = match name.addresses.len() {
        0 => "so it cannot be contacted".to_owned(),
        1 => "so its last known address is used".to_owned(),
        many => format!("so its {many} last known addresses are used"),
    };
    let text = format!("this seed cannot be resolved, {instead}: {problem}. Check DNS and memberlist.join_members");
    Some(SeedProblem::warning(ProblemCode::SeedUnresolved, name, text))
}

fn unreachable(failed: &[&SeedStatus], addresses: usize) -> String {
    let what = if addresses == 1 {
        format!("this seed does not answer: {}", failed[0].reason.as_deref().unwrap_or_default())
    } else {
        let reasons = reasons(failed.iter().copied(), |seed| seed.address.map(|address| address.to_string()));
        format!("{} of {addresses} addresses of this seed do not answer: {reasons}", failed.len())
    };
    format!(
        "{what}. Nodes cannot join through this seed, and a network partition cannot heal if this is the only seed \
         on the other side"
    )
}

/// Returns the text of the problem `alone`. `wait` ends its sentence about readiness, if the node is not ready.
fn alone(seeds: &[SeedStatus], had_peers: bool, wait: Option<&str>) -> String {
    let failed = || seeds.iter().filter(|seed| seed.reason.is_some());
    let why = if failed().next().is_some() {
        format!("seeds failed ({})", reasons(failed(), |seed| Some(seed.seed.clone())))
    } else if had_peers {
        "all have left or failed".to_owned()
    } else {
        "the seeds point only to this node".to_owned()
    };
    let since = if had_peers { "is known any more" } else { "has been seen since startup" };
    let until = wait.map(|wait| format!(". The node is not ready until a seed answers{wait}")).unwrap_or_default();
    format!(
        "no other member {since}: {why}. Check memberlist.join_members and the seeds. This node runs as a one-node \
         cluster, gets no gossip about other instances, and keeps retrying{until}"
    )
}

fn shut_out(seeds: &[SeedStatus]) -> String {
    let reasons = reasons(seeds.iter().filter(|seed| seed.failed()), |seed| Some(seed.seed.clone()));
    format!(
        "most seeds reject this node and the members that it has met ({reasons}). Correct their settings. The node is \
         not ready until the seeds accept it"
    )
}

/// Joins the first few failure reasons, each prefixed with its subject.
fn reasons<'a>(seeds: impl Iterator<Item = &'a SeedStatus>, subject: impl Fn(&SeedStatus) -> Option<String>) -> String {
    let texts: Vec<String> = seeds
        .map(|seed| {
            let reason = seed.reason.as_deref().unwrap_or_default();
            subject(seed).map_or(reason.to_owned(), |subject| format!("{subject}: {reason}"))
        })
        .collect();
    let hint = if texts.len() > MAX_REASONS { " (`annulus members` lists all)" } else { "" };
    list_with("; ", texts, MAX_REASONS) + hint
}

#[cfg(test)]
mod tests;
