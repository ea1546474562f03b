//! Checks the import of an old log, and the code of `docs/replication.md`.

#![allow(clippy::unwrap_used)]

mod import;
mod profiles;
