//! Lookup operations, and the instance states that serve each.

use strum::VariantNames as _;

use crate::names::UnknownName;
use crate::ring::desc::InstanceState;

/// The purpose of a lookup. It determines which instance states can serve the request, and which states extend the
/// replica set by one more instance.
///
/// Parses from and displays as `write`, `write_no_extend`, `read` or `reporting`.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    serde::Serialize,
    serde::Deserialize,
    strum::Display,
    strum::EnumString,
    strum::IntoStaticStr,
    strum::VariantNames,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case", parse_err_ty = UnknownName, parse_err_fn = unknown)]
pub enum Operation {
    /// Served by ACTIVE instances. A replica in any other state extends the set.
    Write,
    /// Served by ACTIVE instances. Only a READONLY replica extends the set. Use it for zone-aware rolling updates: with
    /// [`Operation::Write`], a whole zone that is LEAVING can raise the quorum above the number of live replicas.
    WriteNoExtend,
    /// Served by ACTIVE, LEAVING, PENDING and READONLY instances. A PENDING, JOINING or LEFT replica extends the set.
    Read,
    /// Served in every state, and never extends the set. Use it to display a ring, not to route data.
    Reporting,
}

impl Operation {
    /// All operations, indexed by discriminant.
    pub const ALL: [Self; 4] = [Self::Write, Self::WriteNoExtend, Self::Read, Self::Reporting];

    /// Returns dskit's bit mask for the operation. Bit `s` is set if state `s` serves it, and bit `16 + s` if state `s`
    /// extends the replica set. The mask does not cover [`InstanceState::READONLY`], which dskit lacks.
    #[must_use]
    pub const fn mask(self) -> u32 {
        match self {
            Self::Write => 0x001E_0001,
            Self::WriteNoExtend => 0x0000_0001,
            Self::Read => 0x001C_0007,
            Self::Reporting => 0x0000_FFFF,
        }
    }

    /// Returns `true` if an instance in this state can serve the operation.
    #[must_use]
    pub const fn serves(self, state: InstanceState) -> bool {
        has_bit(self.serving(), state)
    }

    /// Returns `true` if a replica in this state extends the set by one more instance.
    #[must_use]
    pub const fn extends(self, state: InstanceState) -> bool {
        has_bit(self.extension(), state)
    }

    /// Returns the bit mask of the states that serve the operation.
    pub(crate) const fn serving(self) -> u32 {
        let readonly = if matches!(self, Self::Read) { bit_of(InstanceState::READONLY) } else { 0 };
        (self.mask() & 0xFFFF) | readonly
    }

    /// Returns the bit mask of the states that extend the set.
    pub(crate) const fn extension(self) -> u32 {
        let readonly =
            if matches!(self, Self::Write | Self::WriteNoExtend) { bit_of(InstanceState::READONLY) } else { 0 };
        (self.mask() >> 16) | readonly
    }
}

/// Returns a state's bit. States outside the mask share a bit that no operation sets.
pub(crate) const fn bit_of(state: InstanceState) -> u32 {
    let number = state.number();
    if number >= 0 && number < 16 { 1 << number } else { 1 << 31 }
}

fn unknown(name: &str) -> UnknownName {
    UnknownName::new("operation", name, Operation::VARIANTS)
}

/// Returns `true` if the state's bit is set. States outside the mask never match.
pub(crate) const fn has_bit(mask: u32, state: InstanceState) -> bool {
    let number = state.number();
    number >= 0 && number < 16 && mask >> number & 1 == 1
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use InstanceState::{Active, Joining, Leaving, Left, Pending, Unknown};

    #[test]
    fn operations_accept_and_extend_on_the_states_of_the_table() {
        let states = [Active, Leaving, Pending, Joining, Left];
        let serving = |op: Operation| states.into_iter().filter(|state| op.serves(*state)).collect::<Vec<_>>();
        let extending = |op: Operation| states.into_iter().filter(|state| op.extends(*state)).collect::<Vec<_>>();
        assert_eq!(serving(Operation::Write), [Active]);
        assert_eq!(serving(Operation::WriteNoExtend), [Active]);
        assert_eq!(serving(Operation::Read), [Active, Leaving, Pending]);
        assert_eq!(serving(Operation::Reporting), states);
        assert_eq!(extending(Operation::Write), [Leaving, Pending, Joining, Left]);
        assert_eq!(extending(Operation::WriteNoExtend), []);
        assert_eq!(extending(Operation::Read), [Pending, Joining, Left]);
        assert_eq!(extending(Operation::Reporting), []);
    }

    #[test]
    fn operation_names_match_across_display_parse_and_json() {
        assert_eq!(Operation::VARIANTS, ["write", "write_no_extend", "read", "reporting"]);
        for op in Operation::ALL {
            assert_eq!(op.to_string().parse(), Ok(op));
            assert_eq!(serde_json::to_value(op).unwrap(), op.to_string());
        }
        let error = "Write".parse::<Operation>().unwrap_err();
        assert_eq!(
            error.to_string(),
            r#"unknown operation "Write": it must be one of write, write_no_extend, read, reporting"#
        );
    }

    #[test]
    fn an_unknown_state_serves_no_data() {
        for number in [6, 15, 16, 31, 32, 99, -1, i32::MIN, i32::MAX] {
            for op in [Operation::Write, Operation::WriteNoExtend, Operation::Read] {
                assert!(!op.serves(Unknown(number)), "{op:?} {number}");
            }
        }
    }
}
