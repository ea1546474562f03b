//! Evaluates the migration of a Cortex, Mimir, Loki or Tempo fleet from the outside, for `annulus inspect`.
//!
//! The caller feeds an [`Inspection`] with each process's settings and metrics, and with samples of the stores. The
//! resulting [`Report`] names the stage, gives one verdict on the next step, and contains the YAML for that step.
//!
//! # Evidence
//!
//! A dskit process mirrors by writing its whole view of the ring to the secondary store. One mirroring process
//! therefore copies the heartbeats of all others, including those that are not wired at all. Heartbeats in the
//! secondary prove that the copy is current, but nothing about the process that produced them. Gossip membership proves
//! that a process runs memberlist, but not for which ring. Only a process's own settings and metrics show that it will
//! follow a flip, so every step from the flip on is unknown while an instance or a gossip member has not been queried.
//!
//! # The fleet
//!
//! The fleet consists of the processes that the operator names, and of the members of their rings and of their gossip
//! cluster. A seed's address may have passed to another cluster, so a process to which only a seed leads is an
//! *outsider*. It is reported and may block a step, but it has no vote, and no YAML is written for it.
//!
//! # Layout
//! - `input`, `report`: the types that the caller provides and receives.
//! - `inspection`: the recorded data.
//! - `discovery`: the addresses at which further processes may run.
//! - `observation`, `overwrites`: the heartbeats, differences and lost entries seen in one ring's samples.
//! - `stage`, `fleet`: the stage of each process, of each ring and of the fleet.
//! - `matching`: the gossip member of each instance and process.
//! - `seeds`: the seeds that are not members, and the other clusters to which they may lead.
//! - `check`, `gates`, `label`: the conditions of the next step, and the rounds of the cluster label.
//! - `convergence`: the stage on which a fleet between stages should settle.
//! - `state`: the part of a report that does not depend on the direction of the migration.
//! - `evaluation`, `rollback`: the verdicts on the next step, and on returning reads to the old store.
//! - `admission`, `advice`: the processes that may start to gossip, and the YAML for a step.
//! - `ownership`: saved token ownership, and the key movement between two saved states.

mod admission;
mod advice;
mod check;
mod convergence;
mod discovery;
mod evaluation;
mod fleet;
mod gates;
mod input;
mod inspection;
mod label;
mod matching;
mod observation;
mod overwrites;
mod ownership;
mod report;
mod rollback;
mod seeds;
mod stage;
mod state;
#[cfg(test)]
mod tests;

pub use self::discovery::{Lead, LeadSource};
pub use self::input::{
    GossipSettings, Metrics, MultiClient, Process, ProcessRing, Program, Replication, RingSpec, RingValue, RuntimeFile,
    Seed, SeedResponse, Storage, StoreBlock, StoreClient,
};
pub use self::inspection::Inspection;
pub use self::ownership::{Movement, MovementStatus, Ownership, OwnershipError, RingMovement};
pub use self::report::{
    Change, ConfigFile, GateReport, LabelReport, LabelRound, ProcessReport, Report, RingReport, RollbackReport, Safety,
};
pub use self::stage::{Stage, Step};
