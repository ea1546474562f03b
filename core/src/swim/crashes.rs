//! Declares a member dead without a suspicion if its kernel shows that the process has ended.
//!
//! When a process ends and its host stays up, the kernel closes the process's connections and refuses new ones. The
//! verdict needs all of this evidence:
//!
//! 1. The member has closed the idle stream of a [watch](watches). A firewall refuses connections too, but closes none.
//! 2. The member's port refuses a connection. A dying process closes its streams before its listener, so the dial is
//!    repeated.
//! 3. Another member [confirms](confirmations) the refusal, and none of those asked objects.
//! 4. Pings get no ack, neither directly nor through those members.
//!
//! Silence is never evidence. A paused process, a dead host, a partition, a fleet of two and a member that holds no
//! watch, such as one behind a proxy, are all left to the [suspicions](super::rules::suspicions).
//!
//! The verdict goes straight to every member, and names the process so that it cannot hit a successor. Each member then
//! gossips an ordinary dead message, which a running process can refute.

pub(super) mod confirmations;
pub(super) mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::api::ExchangeId;
use super::members::destination::Destination;
use super::members::member::Member;
use super::push_pull::contact::{ContactError, ContactErrorKind};
use super::shared::Shared;
use super::timers::Timer;
use crate::backoff::Backoff;
use crate::wire::compact::{CompactMessage, CrashMessage, Process};
use crate::wire::encode_message;
use crate::wire::message::{Dead, IndirectPing, MemberState, Message, NodeName, Ping, StreamMessage};

/// The timeout of one connection to the member's port.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The delays between dials after a close.
const REDIAL: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// Maximum number of dials after a close.
const MAX_DIALS: u32 = 8;

/// The shortest wait for acks and confirmations. It grows to three round trips on a slow network.
const MIN_ROUND: Duration = Duration::from_millis(100);

/// Maximum number of rounds of requests without a confirmation, each to other helpers.
const MAX_ROUNDS: u32 = 5;

/// The number of members that each round asks for a confirmation.
const HELPERS: usize = 3;

/// The number of probe intervals for which a crashed member is still pinged. A successor without seeds depends on that.
const PINGS_AFTER_VERDICT: u32 = 10;

/// The checks in progress, and their verdicts.
#[derive(Debug, Default)]
pub(super) struct Crashes {
    /// At most one for each member, by the sequence number of its pings.
    checks: BTreeMap<u32, Check>,
    /// The members whose death was a crash.
    pub(super) crashed: BTreeMap<NodeName, Process>,
}

#[derive(Debug)]
struct Check {
    process: Process,
    stage: Stage,
    /// The dials, rounds or pings of the current stage so far.
    attempts: u32,
}

#[derive(Debug)]
enum Stage {
    /// Waiting for the result of a dial, or without one for the next dial.
    Dialing(Option<ExchangeId>),
    /// The port has refused a connection.
    Confirming { is_confirmed: bool },
    /// No helper has responded in any round. A busy one may still do so.
    Unanswered,
    /// The member has been declared dead.
    Declared,
}

impl Crashes {
    /// Starts a check of a member that has closed a watch, in place of any earlier one.
    pub(super) fn begin(&mut self, process: Process, shared: &mut Shared) {
        let Some(member) = find(&process, shared).filter(|member| member.is_live()) else { return };
        self.checks.retain(|_, check| check.process.name != process.name && find(&check.process, shared).is_some());
        let seq_no = shared.effects.next_seq_no();
        if let Some(exchange) = shared.stream_ping(&member, seq_no, DIAL_TIMEOUT) {
            self.checks.insert(seq_no, Check { process, stage: Stage::Dialing(Some(exchange)), attempts: 1 });
        }
    }

    /// Returns the sequence number of the check that opened this stream.
    pub(super) fn check_of(&self, exchange: ExchangeId) -> Option<u32> {
        let has_opened = |check: &Check| matches!(check.stage, Stage::Dialing(Some(dial)) if dial == exchange);
        self.checks.iter().find(|(_, check)| has_opened(check)).map(|(seq_no, _)| *seq_no)
    }

    /// Handles the result of a check's dial.
    pub(super) fn dialed(&mut self, now: Instant, seq_no: u32, result: &DialResult, shared: &mut Shared) {
        let Some(mut check) = self.checks.remove(&seq_no) else { return };
        let Some(member) = find(&check.process, shared).filter(|member| member.is_live()) else { return };
        let has_responded = matches!(result, Ok(Some(_)));
        if is_refusal(result) {
            check.stage = Stage::Confirming { is_confirmed: false };
            check.attempts = 0;
            self.continue_check(now, seq_no, check, &member, shared);
        } else if !has_responded && check.attempts < MAX_DIALS {
            check.stage = Stage::Dialing(None);
            shared.effects.timers.schedule(now + REDIAL.delay_after(check.attempts), Timer::CrashCheck(seq_no));
            self.checks.insert(seq_no, check);
        }
    }

    /// Handles a helper's response. A confirmation after the last round starts one more, for the pings.
    pub(super) fn port_checked(&mut self, now: Instant, seq_no: u32, is_refused: bool, shared: &mut Shared) {
        let was_unanswered = match self.checks.get(&seq_no).map(|check| &check.stage) {
            Some(Stage::Confirming { .. }) => false,
            Some(Stage::Unanswered) => true,
            _ => return,
        };
        let Some(mut check) = self.checks.remove(&seq_no).filter(|_| is_refused) else { return };
        check.stage = Stage::Confirming { is_confirmed: true };
        if !was_unanswered {
            self.checks.insert(seq_no, check);
        } else if let Some(member) = find(&check.process, shared).filter(|member| member.is_live()) {
            self.continue_check(now, seq_no, check, &member, shared);
        }
    }

    /// Handles an ack. One from the checked member ends the check. Returns that member if it is listed as dead.
    pub(super) fn ack(&mut self, seq_no: u32, shared: &Shared) -> Option<Destination> {
        let check = self.checks.remove(&seq_no)?;
        find(&check.process, shared).filter(|member| member.state == MemberState::Dead)?.destination()
    }

    /// Handles [`Timer::CrashCheck`]. Returns the process if it has crashed, and sends that verdict to all members.
    ///
    /// `is_late` means that an ack may still be unread, so the verdict waits for the next round.
    pub(super) fn due(&mut self, now: Instant, seq_no: u32, is_late: bool, shared: &mut Shared) -> Option<Process> {
        let mut check = self.checks.remove(&seq_no)?;
        let member = find(&check.process, shared)?;
        let is_declared = matches!(check.stage, Stage::Declared);
        let is_current = if is_declared { member.state == MemberState::Dead } else { member.is_live() };
        if !is_current || shared.is_leaving {
            return None;
        }
        if is_late || !matches!(check.stage, Stage::Confirming { is_confirmed: true }) {
            self.continue_check(now, seq_no, check, &member, shared);
            return None;
        }
        let process = member.process();
        send_verdict(&process, shared);
        check.stage = Stage::Declared;
        check.attempts = 0;
        self.continue_check(now, seq_no, check, &member, shared);
        Some(process)
    }

    /// Records a verdict. Returns the dead message to apply, unless the verdict is known or is about another process.
    pub(super) fn record(&mut self, process: Process, shared: &Shared) -> Option<Dead> {
        self.crashed.retain(|_, crashed| find(crashed, shared).is_some_and(|member| !member.is_live()));
        let member = find(&process, shared).filter(|member| !self.crashed.contains_key(&member.name))?;
        // The process may have raised its incarnation just before it ended.
        let incarnation = member.incarnation.max(process.incarnation);
        self.crashed.insert(member.name.clone(), process);
        Some(Dead { incarnation, node: member.name.clone(), from: shared.local.name.clone() })
    }

    /// Returns the members that are dead because their process has crashed.
    pub(super) fn names(&self, shared: &Shared) -> BTreeSet<NodeName> {
        let crashed = self.crashed.values().filter_map(|process| find(process, shared));
        crashed.filter(|member| !member.is_live()).map(|member| member.name.clone()).collect()
    }

    /// Makes the next attempt of the check's stage, if the stage has any left.
    fn continue_check(&mut self, now: Instant, seq_no: u32, mut check: Check, member: &Member, shared: &mut Shared) {
        check.attempts += 1;
        match &mut check.stage {
            Stage::Dialing(dial) => *dial = shared.stream_ping(member, seq_no, DIAL_TIMEOUT),
            Stage::Confirming { is_confirmed } if *is_confirmed || check.attempts <= MAX_ROUNDS => {
                // The first round needs a helper. Later rounds go on without one, because a busy helper may become
                // suspect before its response arrives.
                if !ask_helpers(member, seq_no, shared) && check.attempts == 1 {
                    return;
                }
                ping(&member.name, seq_no, shared);
                let round = MIN_ROUND.max(shared.round_trip.saturating_mul(3));
                shared.effects.timers.schedule(now + round, Timer::CrashCheck(seq_no));
            }
            Stage::Declared if check.attempts <= PINGS_AFTER_VERDICT => {
                ping(&member.name, seq_no, shared);
                shared.effects.timers.schedule(now + shared.config.probe_interval, Timer::CrashCheck(seq_no));
            }
            Stage::Confirming { .. } | Stage::Unanswered => check.stage = Stage::Unanswered,
            Stage::Declared => return,
        }
        self.checks.insert(seq_no, check);
    }
}

/// The result of a stream ping.
type DialResult = Result<Option<StreamMessage>, ContactError>;

fn is_refusal(result: &DialResult) -> bool {
    result.as_ref().is_err_and(|error| error.kind == ContactErrorKind::Refused)
}

/// Returns the member, unless another process has its name by now.
fn find(process: &Process, shared: &Shared) -> Option<Arc<Member>> {
    shared.members.get(&process.name).filter(|member| member.is_process(process)).cloned()
}

fn packet(message: CrashMessage, shared: &Shared) -> Message {
    Message::User(shared.compact(CompactMessage::Crash(message)))
}

fn ping(name: &NodeName, seq_no: u32, shared: &mut Shared) {
    if let Some(to) = shared.members.get(name).and_then(|member| member.destination()) {
        let ping = Ping { seq_no, node: name.clone(), source: shared.source() };
        shared.send(to, &Message::Ping(ping));
    }
}

/// Asks random members to dial and to ping `target`. Returns `false` if no member can do that.
fn ask_helpers(target: &Member, seq_no: u32, shared: &mut Shared) -> bool {
    let Shared { members, local, effects, .. } = shared;
    let can_help = |member: &Member| {
        let is_other = member.name != local.name && member.name != target.name;
        is_other && member.state == MemberState::Alive && member.tag().is_some()
    };
    let helpers = members.random(HELPERS, &mut effects.rng, can_help);
    let check_port = packet(CrashMessage::CheckPort { seq_no, process: target.process() }, shared);
    let indirect_ping = Message::IndirectPing(IndirectPing {
        seq_no,
        target: target.addr,
        port: target.port,
        node: target.name.clone(),
        nack: false,
        source: shared.source(),
    });
    let parts = [&check_port, &indirect_ping].map(encode_message);
    for helper in helpers.iter().filter_map(|helper| helper.destination()) {
        shared.send_parts(helper, &parts, false);
    }
    !helpers.is_empty()
}

/// Sends the verdict to every other live member. A member without a tag gets an ordinary dead message.
fn send_verdict(process: &Process, shared: &mut Shared) {
    let crashed = packet(CrashMessage::Crashed(process.clone()), shared);
    let from = shared.local.name.clone();
    let dead = Message::Dead(Dead { incarnation: process.incarnation, node: process.name.clone(), from });
    let is_recipient =
        |member: &&Arc<Member>| member.is_live() && !shared.is_self(&member.name) && member.name != process.name;
    let recipients: Vec<Destination> =
        shared.members.iter().filter(is_recipient).filter_map(|member| member.destination()).collect();
    for to in recipients {
        shared.send(to, if to.tag.is_some() { &crashed } else { &dead });
    }
}
