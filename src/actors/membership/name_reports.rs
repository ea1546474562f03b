//! Reports that another process uses this node's name, or that peers reserve the name for too long.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_core::wire::message::Alive;

use super::shared::MembershipShared;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Lifetime of the problem about another process, in case the core cannot report its end. Each response of that process
/// to a ping renews it.
const PROBLEM_TTL: Duration = Duration::from_secs(15);

/// Whether the problem about a reserved name is raised.
#[derive(Debug, Default)]
pub(super) struct NameReports {
    is_reserved: bool,
}

impl NameReports {
    /// Reports a reserved name once readiness no longer waits for it.
    pub(super) fn update(&mut self, shared: &MembershipShared) {
        let is_reserved = shared.awaits_name() && !has_earlier_twin(shared) && shared.is_name_overdue();
        if std::mem::replace(&mut self.is_reserved, is_reserved) == is_reserved {
            return;
        }
        let name = shared.local.name.as_str();
        if !is_reserved {
            return shared.events.clear(ProblemCode::NameTaken, name);
        }
        let text = "peers still reserve this node's name for another address, so they send it no gossip and cannot \
             confirm its writes. If the process at that address has stopped, lower memberlist.dead_node_reclaim_time \
             on the peers. Otherwise give each node its own node.id";
        shared.events.raise(ProblemCode::NameTaken, name, Severity::Warning, text);
    }
}

/// Reports an announcement of this node's name with another address.
pub(super) fn announced(shared: &MembershipShared, other: &Alive) {
    let address = other.addr.to_ip().map(|ip| SocketAddr::new(ip, other.port));
    raise(shared, &address.map_or_else(|| "?".to_owned(), |address| address.to_string()));
}

/// Reports whether a process with this node's name may be running at `address`. If none is, `address` was usually this
/// node's own before a crash.
pub(super) fn checked(shared: &MembershipShared, address: SocketAddr, may_be_running: bool) {
    if may_be_running {
        raise(shared, &address.to_string());
    } else {
        shared.events.clear(ProblemCode::NameTaken, "");
    }
}

/// Raises `name_taken` because the node at the address `theirs` uses this node's name. The problem blocks readiness
/// only if the other node had the name first.
fn raise(shared: &MembershipShared, theirs: &str) {
    let severity = if has_earlier_twin(shared) { Severity::NotReady } else { Severity::Warning };
    let text = format!(
        "another node uses this node's name {} from {theirs} (this node is at {}). Members reject the one that joined \
         later. Give each node its own node.id",
        shared.local.name, shared.local.addr
    );
    shared.events.raise_for(PROBLEM_TTL, ProblemCode::NameTaken, "", severity, text);
}

fn has_earlier_twin(shared: &MembershipShared) -> bool {
    shared.may_have_twin.load(Ordering::Acquire)
}
