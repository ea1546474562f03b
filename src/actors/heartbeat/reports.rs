//! The problems that the heartbeat actor raises about its instance.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::migration::MigrationStatus;
use annulus_core::ring::lifecycle::{Deferral, Findings, SurrenderedTokens};

use super::shared::HeartbeatShared;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::config::RingConfig;

/// Lifetime of a problem raised for a one-off event.
const ONE_OFF_TTL: Duration = Duration::from_secs(10 * 60);

/// Returns the tokens loaded at startup. If loading failed, raises a problem and returns no tokens.
pub(super) fn loaded(events: &EventHub, ring: &RingConfig, path: &Path, tokens: io::Result<Vec<u32>>) -> Vec<u32> {
    let subject = path.display().to_string();
    let tokens = match tokens {
        Ok(tokens) => tokens,
        Err(error) => {
            let text = format!(
                "the tokens file was not used: {error}. Unless the ring still lists this instance, the instance \
                 generates new tokens and its keys move to other instances. Check the file"
            );
            events.raise_for(ONE_OFF_TTL, ProblemCode::TokensFileNotUsed, &subject, Severity::Warning, text);
            Vec::new()
        }
    };
    let found = tokens.len();
    let wanted = ring.num_tokens as usize;
    if found > wanted {
        tracing::warn!(
            ring = %ring.name, path = %subject, found, wanted,
            "the tokens file has more tokens than num_tokens; the extra tokens are dropped and their keys move to \
             other instances"
        );
    }
    tokens
}

/// Reports that conflicting tokens were regenerated.
pub(super) fn tokens_regenerated(shared: &HeartbeatShared, given_up: &SurrenderedTokens) {
    let file = shared.tokens_file.as_ref().map_or(String::new(), |path| format!(" (tokens file {})", path.display()));
    let text = format!(
        "regenerated {} of instance {}{file} because of a conflict with live instances ({}). Give each instance \
         its own tokens file; do not start instances from copies of one file",
        annulus_core::plural::count(given_up.tokens, "token"),
        shared.config.id,
        given_up.to.join(", ")
    );
    shared.events.raise_for(ONE_OFF_TTL, ProblemCode::TokensRedrawn, &shared.ring, Severity::Warning, text);
}

/// Reports the instances that hold all of this instance's tokens, or clears the problem if there are none.
pub(super) fn tokens_held(shared: &HeartbeatShared, holders: &[Arc<str>]) {
    if holders.is_empty() {
        return shared.events.clear(ProblemCode::TokensHeld, &shared.ring);
    }
    let text = format!(
        "instance {} owns no keys, because its tokens are held by {}. It takes them over as soon as they are free. If \
         the holder will not return, remove it with `annulus ring forget`. If both are needed and use \
         spread-minimizing tokens, end their ids with different numbers",
        shared.config.id,
        holders.join(", ")
    );
    shared.events.raise(ProblemCode::TokensHeld, &shared.ring, Severity::Warning, text);
}

/// Reports that the hand-over timed out. `error` is that of its last failed attempt.
pub(super) fn hand_over_late(shared: &HeartbeatShared, error: Option<&str>, proceeds: bool) {
    let limit = humantime::format_duration(shared.config.hand_over.unwrap_or_default());
    let advice = error.map_or_else(
        || "Speed up the application's hand-over callback, or raise hand_over_timeout".to_owned(),
        |error| format!("The hand-over callback last failed with: {error}"),
    );
    let effect = match proceeds {
        true => "and the instance stopped waiting",
        false => {
            "so the instance stays JOINING and repeats the hand-over. To serve without it, restart the node with \
             join_without_hand_over: true"
        }
    };
    let text =
        format!("the application's hand-over did not finish within hand_over_timeout ({limit}), {effect}. {advice}");
    if proceeds {
        shared.events.raise_for(ONE_OFF_TTL, ProblemCode::HandOverLate, &shared.ring, Severity::Warning, text);
    } else {
        shared.events.raise(ProblemCode::HandOverLate, &shared.ring, Severity::Warning, text);
    }
}

/// Clears the report that the instance stays JOINING.
pub(super) fn join_ended(shared: &HeartbeatShared) {
    if !shared.config.joins_without_hand_over {
        shared.events.clear(ProblemCode::HandOverLate, &shared.ring);
    }
}

/// Clears the report of a failed hand-over, which is no longer repeated.
pub(super) fn hand_over_ended(shared: &HeartbeatShared) {
    shared.events.clear(ProblemCode::HandOverFailed, &shared.ring);
}

/// Reports that a hand-over has failed, and is repeated.
pub(super) fn hand_over_failed(shared: &HeartbeatShared, error: &str) {
    let text = format!(
        "the application's hand-over callback failed, and is repeated: {error}. The instance's join or leave waits \
         for it"
    );
    shared.events.raise(ProblemCode::HandOverFailed, &shared.ring, Severity::Warning, text);
}

/// Describes the process at `addr`, which writes this instance's entry.
fn describe_rival(shared: &HeartbeatShared, addr: &str) -> String {
    let config = &shared.config;
    let theirs = if addr == config.addr {
        format!("{addr} (the same as this node's)")
    } else {
        format!("{addr} (this node's is {})", config.addr)
    };
    format!("another process with the address {theirs} is writing the ring entry of instance {}", config.id)
}

/// Reports that another process has overwritten the entry that this process keeps.
pub(super) fn entry_overwritten(shared: &HeartbeatShared, addr: &str) {
    let text = format!(
        "{}. Two nodes have the same node.id, so lookups alternate between them until one stops writing. Give each \
         node its own node.id",
        describe_rival(shared, addr)
    );
    // Both processes write at least once per heartbeat period, but their periods may differ.
    let lasts = shared.config.rival_window().max(3 * shared.config.heartbeat_period);
    shared.events.raise_for(lasts, ProblemCode::EntryOverwritten, &shared.ring, Severity::Warning, text);
}

/// Reports that this process has left the entry to the one at `addr`, or clears the problem if there is none.
pub(super) fn id_taken(shared: &HeartbeatShared, addr: Option<&str>) {
    let Some(addr) = addr else { return shared.events.clear(ProblemCode::IdTaken, &shared.ring) };
    let text = format!(
        "{}. Two nodes have the same node.id, so this one stays out of the ring until the other has stopped. Give each \
         node its own node.id",
        describe_rival(shared, addr)
    );
    shared.events.clear(ProblemCode::EntryOverwritten, &shared.ring);
    shared.events.raise(ProblemCode::IdTaken, &shared.ring, Severity::NotReady, text);
}

/// Logs the instances that auto-forget removed from the ring, and reports those whose removal it withheld.
pub(super) fn auto_forget(shared: &HeartbeatShared, forgets: bool, findings: &Findings) {
    if !findings.forgotten.is_empty() {
        tracing::info!(ring = %shared.ring, forgotten = findings.forgotten.join(", ").as_str(),
            "removed long-dead instances from the ring (auto-forget)");
    }
    let Some(held) = &findings.held_back else {
        if forgets {
            shared.events.clear(ProblemCode::AutoForgetHeldBack, &shared.ring);
        }
        return;
    };
    let why = match held.reason {
        Deferral::NoContact => {
            "this node receives no heartbeats or misses updates, or its own heartbeats failed recently, so the \
             instances may be alive"
                .to_owned()
        }
        Deferral::Outnumbered => "more instances fell silent at that time than this node has heard from since, so it \
                                  may be on the smaller side of a network partition. The node waits until they return \
                                  or are replaced"
            .to_owned(),
        Deferral::Unconfirmed => format!(
            "only {} of {} instances, including this one, have a recent heartbeat, so this node's view may be \
             wrong. The node waits until gossip confirms that the other instances are gone, or until it has watched \
             them for {}",
            held.fresh,
            held.all,
            humantime::format_duration(
                shared.config.heartbeat_timeout * shared.config.auto_forget_unhealthy_periods
                    + 2 * shared.config.heartbeat_period
            ),
        ),
    };
    let text = format!(
        "auto-forget is not removing {} ({}) because {why}. They remain owners of their keys. If you \
         know that they are gone, run `{} ID`",
        annulus_core::plural::count(held.count, "dead instance"),
        held.dead.join(", "),
        annulus_core::escape::shell_command("annulus ring forget", &[&shared.ring])
    );
    shared.events.raise(ProblemCode::AutoForgetHeldBack, &shared.ring, Severity::Warning, text);
}

/// Reports the result of saving the tokens.
pub(super) fn saved(shared: &HeartbeatShared, path: &Path, result: &io::Result<()>) {
    let subject = path.display().to_string();
    match result {
        Ok(()) => shared.events.clear(ProblemCode::NotSaved, &subject),
        Err(error) => shared.events.raise(
            ProblemCode::NotSaved,
            &subject,
            Severity::Warning,
            format!(
                "cannot save this instance's tokens: {error}. If the ring loses the instance, the next start \
                 generates new tokens and its keys move to other instances. Check the directory's permissions and \
                 free space; saving is retried automatically"
            ),
        ),
    }
}

/// Clears the write problems. Also called when the store is unreachable, which the ring watcher reports.
pub(super) fn clear_write_problems(shared: &HeartbeatShared) {
    shared.events.clear(ProblemCode::PrimaryRefusesWrites, &shared.ring);
    shared.events.clear(ProblemCode::RuntimeFileAwaited, &shared.ring);
}

/// Reports that the heartbeat is held back locally and has not reached a store.
pub(super) fn writes_held(shared: &HeartbeatShared, status: &MigrationStatus) {
    shared.events.clear(ProblemCode::PrimaryRefusesWrites, &shared.ring);
    // Raise this problem only if the writes are waiting for the runtime file. A wait for a restore has its own problem,
    // and a wait for a guided migration's decisions is short.
    let Some(mirror) = shared.mirror.as_ref().filter(|_| shared.has_runtime_file && status.restore.is_none()) else {
        return shared.events.clear(ProblemCode::RuntimeFileAwaited, &shared.ring);
    };
    let [one, other] = mirror.sides.each_ref().map(|store| store.name());
    let text = format!(
        "this node is waiting for its runtime file, which selects {one} or {other} as the primary store. Until the \
         file loads, the node writes nothing and its instance is not in the ring. The stores are not at fault. Copy \
         the other nodes' runtime file to the path in runtime_config.file; the node then continues automatically"
    );
    shared.events.raise(ProblemCode::RuntimeFileAwaited, &shared.ring, Severity::NotReady, text);
}

/// Reports that the store serves reads but rejects this node's heartbeats with the error `answer`. If no other node's
/// heartbeats arrive either, `stopped_for` is how long the health clock has been suspended.
pub(super) fn writes_refused(shared: &HeartbeatShared, answer: &str, stopped_for: Option<Duration>) {
    shared.events.clear(ProblemCode::RuntimeFileAwaited, &shared.ring);
    let (severity, text) = if let Some(stopped_for) = stopped_for {
        let text = format!(
            "the store serves reads but does not accept this node's heartbeat: {answer}. No other heartbeat has \
             arrived for {} s either, so each instance keeps the health status that it had then. Lookups continue, \
             but failures go undetected and new instances cannot join. Restore write access (check the store's ACL \
             policy or account, free space and quorum) or, if mirroring is on, flip to the other store",
            stopped_for.as_secs()
        );
        (Severity::Warning, text)
    } else {
        let text = format!(
            "the store does not accept this node's heartbeat: {answer}. Other nodes' heartbeats still arrive, so they \
             will consider this instance dead after the heartbeat timeout. Check this node's ACL token or account for \
             the store"
        );
        let looks_dead = shared.view.snapshot.load().heartbeat(&shared.config.id).is_some_and(|own| !own.fresh);
        (if looks_dead { Severity::NotReady } else { Severity::Warning }, text)
    };
    shared.events.raise(ProblemCode::PrimaryRefusesWrites, &shared.ring, severity, text);
}
