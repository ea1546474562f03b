//! Generates the compatibility matrix in `tests/interop/results.md`.
//!
//! This file lists every scenario and the peers that it is tested with. A test that records an unlisted combination
//! fails. `ANNULUS_WRITE_DOCS=1 cargo test --test library interop::` regenerates the table. Otherwise the results are
//! only printed, and `tests/interop/matrix.rs` compares the page with this list.

use std::path::PathBuf;
use std::time::Duration;

use super::peers;

/// A column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// The newest hashicorp/memberlist.
    Hashicorp,
    /// Grafana's fork of memberlist.
    Grafana,
    /// Debian 12's Serf.
    Serf09,
    /// Debian 13's Serf.
    Serf010,
    /// Debian 12's Alertmanager.
    Alertmanager025,
    /// Debian 13's Alertmanager.
    Alertmanager028,
    /// The Alertmanager of Debian's development branch.
    AlertmanagerSid,
    /// Grafana's dskit, which runs Grafana's memberlist fork over its own TCP transport and adds stores and rings.
    Dskit,
}

use Peer::{Alertmanager025, Alertmanager028, AlertmanagerSid, Dskit, Grafana, Hashicorp, Serf09, Serf010};

impl Peer {
    /// All peers, in column order.
    pub const ALL: [Self; 8] =
        [Hashicorp, Grafana, Serf09, Serf010, Alertmanager025, Alertmanager028, AlertmanagerSid, Dskit];

    /// Returns the column header, without the version.
    pub fn title(self) -> &'static str {
        match self {
            Hashicorp => "hashicorp/memberlist",
            Grafana => "grafana/memberlist",
            Serf09 | Serf010 => "Serf",
            Alertmanager025 | Alertmanager028 | AlertmanagerSid => "Alertmanager",
            Dskit => "grafana/dskit",
        }
    }
}

const GO: &[Peer] = &[Hashicorp, Grafana];
const GO_AND_SERF: &[Peer] = &[Hashicorp, Grafana, Serf09, Serf010];
/// Peers whose member name is configurable.
const NAMED: &[Peer] = &[Hashicorp, Grafana, Serf09, Serf010, Dskit];
const LABELLED: &[Peer] = &[Hashicorp, Grafana, Alertmanager028, AlertmanagerSid, Dskit];
/// Peers that use memberlist's own transport.
const UDP: &[Peer] = &[Hashicorp, Grafana, Serf09, Serf010, Alertmanager025, Alertmanager028, AlertmanagerSid];
/// Peers that have rings.
const RINGS: &[Peer] = &[Dskit];
const ALL: &[Peer] = &Peer::ALL;

macro_rules! scenarios {
    ($($(#[doc = $doc:literal])+ $name:ident: $text:literal, $peers:expr;)*) => {
        /// A row of the table.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Scenario { $($(#[doc = $doc])+ $name,)* }

        impl Scenario {
            /// All scenarios, in row order.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the row's title.
            pub fn title(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns the peers that the scenario is tested with.
            pub fn peers(self) -> &'static [Peer] {
                match self { $(Self::$name => $peers,)* }
            }
        }
    };
}

scenarios! {
    /// The peer joins through an Annulus node.
    JoinsUs: "The peer joins Annulus", ALL;
    /// An Annulus node joins through the peer.
    WeJoin: "Annulus joins the peer", ALL;
    /// Member metadata, at the join and after a change.
    Metadata: "Metadata and its updates, both ways", GO_AND_SERF;
    /// User messages in packets.
    PacketMessages: "User messages over UDP, both ways", UDP;
    /// User messages over streams.
    StreamMessages: "User messages over TCP, both ways", UDP;
    /// User state in push/pulls.
    PushPull: "Push/pull state, both ways", ALL;
    /// The peer leaves gracefully.
    TheirLeave: "The peer leaves; Annulus sees it as left", ALL;
    /// An Annulus node leaves gracefully.
    OurLeave: "Annulus leaves; the peer sees it as left", ALL;
    /// The peer is killed, with only Annulus nodes to detect it.
    TheirDeath: "The peer is killed; Annulus detects it", ALL;
    /// An Annulus node is killed, with only peers to detect it.
    OurDeath: "Annulus is killed; the peer detects it", ALL;
    /// Failure detection among peers alone, for comparison.
    DeathAmongThem: "For comparison: one peer detects another's death", ALL;
    /// The peer is paused until it is suspected, then resumes.
    TheirRefutation: "The peer refutes a suspicion", UDP;
    /// An Annulus node is cut off until it is suspected.
    OurRefutation: "Annulus refutes a suspicion", UDP;
    /// The peer leaves and returns with the same name.
    TheirRestart: "The peer leaves and returns on another port", NAMED;
    /// An Annulus node leaves and returns with the same name.
    OurRestart: "Annulus leaves and returns on another port", NAMED;
    /// The peer is killed and returns with the same name.
    TheirReturn: "The peer is killed and returns on another port", GO;
    /// An Annulus node is killed and returns with the same name.
    OurReturn: "Annulus is killed and returns on another port", GO;
    /// Cluster labels.
    Label: "Only the same label is accepted, both ways", LABELLED;
    /// Encryption keys.
    Keys: "Only the same key (16, 24 or 32 bytes) is accepted, both ways", GO_AND_SERF;
    /// Installing, using and removing a key.
    KeyRotation: "Key rotation in a running cluster", GO_AND_SERF;
    /// Compression on either side.
    Compression: "Compression on and off on both sides", NAMED;
    /// Complete nodes, through the library's public API.
    WholeNode: "`annulus::Node` joins, leaves and is killed", &[
        Hashicorp, Grafana, Alertmanager025, Alertmanager028, AlertmanagerSid
    ];
    /// Key rotation through the public API.
    NodeKeyRotation: "`annulus::Node` rotates keys with the cluster", GO;
    /// Several versions at once.
    MixedVersions: "All versions of the peer in one cluster with Annulus", UDP;
    /// A minute of joins, leaves and kills.
    Churn: "Views agree after a minute of churn among up to 10 members", UDP;
    /// Instances of both implementations in one ring.
    Ring: "One ring, with the same instances and owners", RINGS;
    /// A value too large for a packet or frame.
    LargeState: "A 2 MB ring by push/pull, both ways", RINGS;
    /// Tombstones of instances.
    Removal: "An instance removed by either side stays removed", RINGS;
    /// Tombstones of keys.
    KeyDeletion: "A key deleted by either side stays deleted", RINGS;
    /// Members with certificates from the same CA.
    Tls: "TLS: one ring, with session resumption", RINGS;
    /// Certificates from an untrusted CA.
    TlsAuthority: "TLS: an untrusted CA is rejected, both ways", RINGS;
    /// Certificates for an unexpected name.
    TlsName: "TLS: a wrong name is rejected, both ways", RINGS;
    /// Expired certificates.
    TlsExpired: "TLS: an expired certificate is rejected, both ways", RINGS;
    /// TLS on one side only.
    TlsMissing: "TLS on one side only is rejected, both ways", RINGS;
    /// A certificate file that is still being written.
    TlsHalfFile: "TLS: a truncated file leaves the last valid certificate in use", RINGS;
    /// The peer is killed and restarted with the same id.
    TheirInstance: "The peer is killed and restarts with its tokens", RINGS;
    /// An Annulus node is killed and restarted with the same id.
    OurInstance: "Annulus is killed and restarts with its tokens", RINGS;
    /// Three zones, with bridges of both implementations.
    Zones: "Zone-aware routing: updates reach all three zones", RINGS;
    /// A zone that is unreachable for a while.
    ZoneCutOff: "A zone is cut off and returns; no write is lost", RINGS;
    /// A zone's only bridge is killed, once for each implementation.
    BridgeKilled: "A zone's only bridge is killed; updates still cross zones", RINGS;
}

/// Records that a scenario passed with a peer, and how long it took.
///
/// # Panics
/// If the scenario does not list this peer.
pub fn passed(peer: Peer, version: &str, scenario: Scenario, took: Duration) {
    assert!(scenario.peers().contains(&peer), "{scenario:?} with {peer:?} is not in the plan");
    println!("INTEROP {} {version}: {}: {:.2} s", peer.title(), scenario.title(), took.as_secs_f64());
    if std::env::var_os("ANNULUS_WRITE_DOCS").is_some() {
        std::fs::create_dir_all(results()).unwrap();
        std::fs::write(result(peer, scenario), format!("{version} {:.2}", took.as_secs_f64())).unwrap();
        write_page();
    }
}

/// Returns the path of the page that contains the table.
pub fn page() -> PathBuf {
    crate::root().join("tests/interop/results.md")
}

fn results() -> PathBuf {
    peers().with_file_name("interop")
}

fn result(peer: Peer, scenario: Scenario) -> PathBuf {
    results().join(format!("{peer:?}-{scenario:?}"))
}

/// Returns the peer's version and the duration in seconds, if the scenario has a result.
fn read(peer: Peer, scenario: Scenario) -> Option<(String, String)> {
    let text = std::fs::read_to_string(result(peer, scenario)).ok()?;
    text.split_once(' ').map(|(version, seconds)| (version.to_owned(), seconds.to_owned()))
}

/// The marker before the table.
pub const BEGIN: &str = "<!-- The table is generated: ANNULUS_WRITE_DOCS=1 cargo test --test library interop:: -->\n";
/// The marker after the table.
pub const END: &str = "<!-- End of the table. -->\n";

fn write_page() {
    let lock = std::fs::File::create(results().join(".lock")).unwrap();
    lock.lock().unwrap();
    let page_before = std::fs::read_to_string(page()).unwrap();
    let (before, rest) = page_before.split_once(BEGIN).expect("the table's start marker in the page");
    let (_, after) = rest.split_once(END).expect("the table's end marker in the page");
    std::fs::write(page(), format!("{before}{BEGIN}{}{END}{after}", table())).unwrap();
}

fn table() -> String {
    let header = Peer::ALL.map(|peer| {
        let version = Scenario::ALL.iter().find_map(|scenario| read(peer, *scenario)).map(|(version, _)| version);
        format!("{} {}", peer.title(), version.unwrap_or_else(|| "?".to_owned()))
    });
    let mut table = format!("| | {} |\n|---|{}\n", header.join(" | "), "--:|".repeat(header.len()));
    for scenario in Scenario::ALL {
        let cells = Peer::ALL.map(|peer| match read(peer, *scenario) {
            _ if !scenario.peers().contains(&peer) => "–".to_owned(),
            Some((_, seconds)) => seconds,
            None => "?".to_owned(),
        });
        table.push_str(&format!("| {} | {} |\n", scenario.title(), cells.join(" | ")));
    }
    table
}
