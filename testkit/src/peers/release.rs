//! The versions of the peer programs.

use std::path::PathBuf;
use std::time::Duration;

use super::matrix::{self, Peer, Scenario};
use super::{fetched, package_version};

/// A version of a program that `scripts/fetch-peers` fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// This version's column in the compatibility matrix.
    pub peer: Peer,
    /// Its name in `scripts/fetch-peers`.
    name: &'static str,
    program: &'static str,
}

impl Release {
    pub(super) const fn new(peer: Peer, name: &'static str, program: &'static str) -> Self {
        Self { peer, name, program }
    }

    /// Returns the program's path. Reports a skip and returns `None` if it was not fetched.
    pub fn program(self) -> Option<PathBuf> {
        fetched(self.name, self.program)
    }

    /// The package's version.
    pub fn number(self) -> String {
        package_version(self.name)
    }

    /// Records that a scenario passed with this version. See [`matrix::passed`].
    pub fn passed(self, scenario: Scenario, took: Duration) {
        matrix::passed(self.peer, &self.number(), scenario, took);
    }
}
