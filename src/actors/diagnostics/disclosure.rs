//! Hides the application's values and their keys in diagnostics, for `http.protect_values`.
//!
//! A message can quote a key, a value or a panic anywhere in its text, so texts are hidden whole. The lists below name
//! the texts that stay. A new kind of problem or notice is therefore hidden until it is added there.
#![cfg_attr(not(feature = "http"), allow(dead_code, reason = "only HTTP has clients without the token"))]

use super::death::Death;
use super::events::NodeEvent;
use super::exit::Exit;
use super::notices::{self, Notice};
use super::problem_code::ProblemCode::{self, *};
use super::problems::Problem;
use crate::config::HttpConfig;

/// The replacement for a hidden text.
const HIDDEN: &str = "the details can name keys, so the node shows them only to clients that send it the admin token";

/// The problems whose subject and text concern only members, rings, files or settings.
const PROBLEMS_WITHOUT_VALUES: &[ProblemCode] = &[
    AddressLost,
    AdminTokenUnreadable,
    AdvertisedAddressUnreachable,
    AdvertisedNameMoved,
    AdvertisesLoopback,
    Alone,
    AutoForgetHeldBack,
    BridgeCutOff,
    BroadcastsLost,
    CertificateExpires,
    CertificateNotUsed,
    ClockOff,
    Configuration,
    DirectPathLost,
    EntryOverwritten,
    EtcdClustersDiffer,
    FleetOnOtherStore,
    FlippedNodeMissing,
    ForeignInstances,
    ForeignKeys,
    ForeignLabel,
    ForeignNetwork,
    ForeignTransport,
    HandOverLate,
    HeartbeatsLate,
    HttpCrowded,
    IdTaken,
    LeaseStoreRefused,
    LogUnwritable,
    MigrationForgotten,
    NameTaken,
    NoActivePartition,
    NotLocked,
    NotSaved,
    OwnsNothing,
    PartitionNotRemoved,
    PartitionTokensUnknown,
    PartitionWithoutOwner,
    PartitionsNotWritten,
    PlacementDiffers,
    PrimaryRefusesWrites,
    ReadOnlyFileNotUsed,
    ReturnedTooLate,
    RingDegraded,
    RingFailing,
    RingKeyTaken,
    RuntimeConfigCached,
    RuntimeConfigRefused,
    RuntimeFileAwaited,
    RuntimeFileOverruled,
    RuntimeSectionMisnamed,
    SeedUnreachable,
    SeedUnresolved,
    ServerAwaited,
    ShardingRefused,
    SharedAddress,
    StoreLost,
    StoreServerFailed,
    SuspectedMerge,
    TlsFailed,
    TokenFileOpenToOthers,
    TokensFileNotUsed,
    TokensHeld,
    TokensRedrawn,
    TooFewInstances,
    TooFewZones,
    UdpBlocked,
    UndialableMember,
    UnknownRing,
    ZoneWithoutBridge,
];

/// The notices whose text concerns only members, rings or settings.
const NOTICES_WITHOUT_VALUES: &[&str] = &[
    notices::ENCRYPTION_UNFINISHED.code,
    notices::NO_CLUSTER_LABEL.code,
    notices::NO_SEEDS.code,
    notices::OBSERVER.code,
    notices::PARTLY_DURABLE.code,
    notices::PLACEMENT_UNCHECKED.code,
    SuspectedMerge.as_str(),
];

/// How much a client may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disclosure {
    Everything,
    /// Neither the application's values nor the names of their keys.
    WithoutValues,
}

impl Disclosure {
    /// Returns the disclosure to a remote client without the admin token.
    pub(crate) const fn without_token(config: &HttpConfig) -> Self {
        if config.protect_values { Self::WithoutValues } else { Self::Everything }
    }

    pub(crate) fn hides_values(self) -> bool {
        self == Self::WithoutValues
    }

    /// Returns a text that can quote a key or a value, or its replacement.
    pub(crate) fn text(self, text: String) -> String {
        if self.hides_values() { HIDDEN.to_owned() } else { text }
    }

    pub(crate) fn problem(self, problem: Problem) -> Problem {
        if is_without_values(&problem.code) {
            return problem;
        }
        Problem { subject: self.subject(problem.subject), text: self.text(problem.text), ..problem }
    }

    pub(crate) fn problems(self, problems: Vec<Problem>) -> Vec<Problem> {
        problems.into_iter().map(|problem| self.problem(problem)).collect()
    }

    pub(crate) fn notice(self, notice: Notice) -> Notice {
        if NOTICES_WITHOUT_VALUES.contains(&notice.code.as_str()) {
            return notice;
        }
        Notice { text: self.text(notice.text), ..notice }
    }

    pub(crate) fn death(self, death: Death) -> Death {
        match death {
            Death::Panic(message) => Death::Panic(self.text(message)),
            Death::Stop | Death::Sibling => death,
        }
    }

    pub(crate) fn event(self, event: NodeEvent) -> NodeEvent {
        match event {
            NodeEvent::EntriesRefused { key, refused } => NodeEvent::EntriesRefused { key: self.subject(key), refused },
            NodeEvent::Migration { step, what } => NodeEvent::Migration { step, what: self.text(what) },
            NodeEvent::ProblemBegan { code, subject, text } if !is_without_values(code) => {
                NodeEvent::ProblemBegan { code, subject: self.subject(subject), text: self.text(text) }
            }
            NodeEvent::ProblemEnded { code, subject } if !is_without_values(code) => {
                NodeEvent::ProblemEnded { code, subject: self.subject(subject) }
            }
            NodeEvent::Ended { exit: Exit::Failed { actor, cause } } => {
                NodeEvent::Ended { exit: Exit::Failed { actor, cause: self.text(cause) } }
            }
            NodeEvent::ActorRestarted { actor, death } => NodeEvent::ActorRestarted { actor, death: self.death(death) },
            NodeEvent::MemberJoined { .. }
            | NodeEvent::MemberUpdated { .. }
            | NodeEvent::MemberSuspected { .. }
            | NodeEvent::MemberRecovered { .. }
            | NodeEvent::MemberFailed { .. }
            | NodeEvent::MemberLeft { .. }
            | NodeEvent::MemberConflict { .. }
            | NodeEvent::RingChanged { .. }
            | NodeEvent::PartitionRingChanged { .. }
            | NodeEvent::InstanceState { .. }
            | NodeEvent::RuntimeConfigChanged { .. }
            | NodeEvent::RuntimeConfigRefused { .. }
            | NodeEvent::Flipped { .. }
            | NodeEvent::ProblemBegan { .. }
            | NodeEvent::ProblemEnded { .. }
            | NodeEvent::Ended { exit: Exit::Stopped } => event,
        }
    }

    fn subject(self, subject: String) -> String {
        if self.hides_values() { String::new() } else { subject }
    }
}

/// Returns `true` if problems with this code never name a key. The application's own problems can.
pub(super) fn is_without_values(code: &str) -> bool {
    PROBLEMS_WITHOUT_VALUES.iter().any(|listed| listed.as_str() == code)
}
