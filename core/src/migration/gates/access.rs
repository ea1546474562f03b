//! The `access` gate: names the prefixes whose keys a store hides from this node.
//!
//! Consul omits such keys from its listings, so the backfill and the comparison cannot notice that they are missing.

use super::ACCESS;
use super::facts::Facts;
use crate::clock::Now;
use crate::migration::model::config::side::Side;
use crate::migration::model::objection::Objection;
use crate::migration::model::problem::{MigrationFault, MigrationProblem};
use crate::migration::model::status::{Gate, MAX_LISTED_KEYS};
use crate::wording::list;

impl Facts<'_> {
    /// Reports each store that hides keys while the node mirrors.
    pub(crate) fn keys_hidden(&self) -> impl Iterator<Item = MigrationProblem> {
        [Side::A, Side::B].into_iter().filter(|_| self.mirrors()).filter_map(|side| {
            let text = self.unchecked(side)?;
            let subject = self.shared.config.name(side).to_string();
            Some(MigrationProblem { code: MigrationFault::KeysHidden, subject, text })
        })
    }

    fn unchecked(&self, side: Side) -> Option<String> {
        let hidden = &self.access.hidden[side.index()];
        (!hidden.is_empty()).then(|| {
            format!(
                "the keys under {} are unchecked, because this node may not read all of them in {}. Any hidden values \
                 are not copied, compared or restored. Add the missing rule to the node's ACL token",
                list(hidden.iter().map(|prefix| format!("{prefix:?}")), MAX_LISTED_KEYS),
                self.shared.config.name(side)
            )
        })
    }
}

/// Returns `None` unless a store hides keys. Only a used prefix of the primary keeps the gate from opening.
pub(super) fn access_gate(facts: &Facts<'_>, _: Now) -> Option<Gate> {
    let primary = facts.shared.durable.primary;
    let reason = facts.unchecked(primary).or_else(|| facts.unchecked(primary.other()))?;
    if !facts.access.hidden[primary.index()].is_disjoint(&facts.access.used) {
        return Some(Gate::new(ACCESS, Err(Objection::Unchecked { reason })));
    }
    Some(Gate { warning: Some(reason.clone()), ..Gate::new(ACCESS, Ok(reason)) })
}
