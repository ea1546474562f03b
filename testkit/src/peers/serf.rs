//! Runs Serf agents, and encodes the Serf messages that a node needs in their cluster.

use std::io::Write as _;
use std::net::SocketAddr;
use std::process::{Command, Output};
use std::time::Duration;

use annulus_core::swim::SwimConfig;
use bytes::Bytes;
use serde_json::Value;

use super::loopback::Loopback;
use super::matrix::Peer;
use super::process::Process;
use super::release::Release;
use super::until;

/// Serf 0.9: memberlist 0.2.2.
pub const V09: Release = Release::new(Peer::Serf09, "serf-0.9", "serf");
/// Serf 0.10: memberlist 0.5.0.
pub const V010: Release = Release::new(Peer::Serf010, "serf-0.10", "serf");

/// Returns an agent's gossip settings: memberlist's local preset and Serf's delegate protocol version.
pub fn swim_config() -> SwimConfig {
    SwimConfig { delegate_versions: [2, 5, 5], stream_timeout: Duration::from_secs(10), ..SwimConfig::local() }
}

/// A running agent. Killed when dropped.
pub struct Serf {
    /// The process, to pause, terminate or kill it.
    pub process: Process,
    program: std::path::PathBuf,
    rpc: SocketAddr,
    addr: SocketAddr,
    name: String,
    events: tempfile::NamedTempFile,
}

impl Serf {
    /// Starts an agent and waits until it responds. Reports a skip and returns `None` if Serf is missing.
    pub async fn start(version: Release, name: &str, at: &Loopback, port: u16, options: &[&str]) -> Option<Self> {
        let program = version.program()?;
        let events = tempfile::NamedTempFile::new().unwrap();
        let handler = format!("{{ printf '%s ' \"$SERF_USER_EVENT\"; cat; echo; }} >> {}", events.path().display());
        let addr = at.port(port);
        let rpc = at.port(7373);
        let mut command = Command::new(&program);
        command
            .args(["agent", "-profile=local", "-log-level=debug"])
            .args([format!("-node={name}"), format!("-bind={addr}"), format!("-rpc-addr={rpc}")])
            .arg(format!("-event-handler=user={handler}"))
            .args(options);
        let process = Process::start(&mut command);
        let serf = Self { process, program, rpc, addr, name: name.to_owned(), events };
        until(&format!("{name} answers"), async || (serf.members().len(), serf.log()), |(count, _)| *count > 0).await;
        Some(serf)
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns its gossip address.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Its log.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Runs a `serf` command against this agent. `words` holds the subcommand, followed by its arguments.
    pub fn run(&self, words: &[&str]) -> Output {
        let rpc = format!("-rpc-addr={}", self.rpc);
        Command::new(&self.program).arg(words[0]).arg(rpc).args(&words[1..]).output().unwrap()
    }

    /// As [`Serf::run`].
    ///
    /// # Errors
    /// The command's output, if it failed.
    pub fn try_run(&self, words: &[&str]) -> Result<String, String> {
        let output = self.run(words);
        let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Makes the agent join through a member.
    ///
    /// # Errors
    /// The command's output, if the join failed.
    pub fn join(&self, seed: SocketAddr) -> Result<String, String> {
        self.try_run(&["join", &seed.to_string()])
    }

    /// Returns each member's name, status, address and tags, from `serf members`.
    pub fn members(&self) -> Vec<(String, String, String, Value)> {
        let output = self.run(&["members", "-format=json"]);
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let text = |member: &Value, what: &str| member[what].as_str().unwrap_or_default().to_owned();
        let members = answer["members"].as_array().cloned().unwrap_or_default();
        let mut members: Vec<_> =
            members.iter().map(|m| (text(m, "name"), text(m, "status"), text(m, "addr"), m["tags"].clone())).collect();
        members.sort_by(|a, b| a.0.cmp(&b.0));
        members
    }

    /// Waits until it shows a member with a status: `alive`, `leaving`, `left`, `failed`.
    pub async fn shows(&self, name: &str, status: &str) -> Duration {
        let what = format!("{} shows {name} as {status}", self.name);
        until(&what, async || self.members(), |all| all.iter().any(|m| m.0 == name && m.1 == status)).await
    }

    /// Returns whether it ever logged this member as failed.
    pub fn saw_failure_of(&self, name: &str) -> bool {
        self.log().contains(&format!("EventMemberFailed: {name} "))
    }

    /// Waits until its handler receives a user event.
    pub async fn wait_for_message(&self, event: &str, payload: &str) -> Duration {
        let wanted = format!("{event} {payload}");
        let what = format!("{} hears {event}", self.name);
        until(&what, async || self.events(), |text| text.lines().any(|line| line == wanted)).await
    }

    /// Returns the user events that its handler received, as `name payload` lines.
    pub fn events(&self) -> String {
        std::fs::read_to_string(self.events.path()).unwrap_or_default()
    }
}

/// Encodes tags as member metadata.
pub fn tags(tags: &[(&str, &str)]) -> Bytes {
    let mut out = vec![0xff];
    rmp::encode::write_map_len(&mut out, tags.len().try_into().unwrap()).unwrap();
    for (key, value) in tags {
        text(&mut out, key);
        text(&mut out, value);
    }
    out.into()
}

/// Encodes the leave intent that a node sends to every agent before leaving, so that they show it as left instead of
/// failed. `clock` must exceed their Lamport time for the member. See [`highest_clock`].
pub fn leave_intent(node: &str, clock: u32) -> Bytes {
    let mut out = message(0, 3);
    field_uint(&mut out, "LTime", clock);
    field_text(&mut out, "Node", node);
    text(&mut out, "Prune");
    rmp::encode::write_bool(&mut out, false).unwrap();
    out.into()
}

/// A user event.
pub fn user_event(name: &str, payload: &str, clock: u32) -> Bytes {
    let mut out = message(3, 4);
    text(&mut out, "CC");
    rmp::encode::write_bool(&mut out, false).unwrap();
    field_uint(&mut out, "LTime", clock);
    field_text(&mut out, "Name", name);
    field_text(&mut out, "Payload", payload);
    out.into()
}

/// Encodes a push/pull state that contains only one user event.
pub fn state_with_event(name: &str, payload: &str, clock: u32) -> Bytes {
    let mut out = message(2, 6);
    field_uint(&mut out, "EventLTime", clock + 1);
    text(&mut out, "Events");
    rmp::encode::write_array_len(&mut out, 1).unwrap();
    rmp::encode::write_map_len(&mut out, 2).unwrap();
    text(&mut out, "Events");
    rmp::encode::write_array_len(&mut out, 1).unwrap();
    rmp::encode::write_map_len(&mut out, 2).unwrap();
    field_text(&mut out, "Name", name);
    field_text(&mut out, "Payload", payload);
    field_uint(&mut out, "LTime", clock);
    field_uint(&mut out, "LTime", 1);
    text(&mut out, "LeftMembers");
    rmp::encode::write_array_len(&mut out, 0).unwrap();
    field_uint(&mut out, "QueryLTime", 1);
    text(&mut out, "StatusLTimes");
    rmp::encode::write_map_len(&mut out, 0).unwrap();
    out.into()
}

/// Returns the highest `LTime` in the agents' messages and states. It may come from any of Serf's three Lamport clocks,
/// which is harmless because only a value that is too low is a problem.
pub fn highest_clock(said: &[Bytes]) -> u32 {
    let mut highest = 0;
    for bytes in said {
        // Include the msgpack header for a five-byte string, so that only the key `LTime` matches, not `EventLTime`.
        for at in find_all(bytes, b"\xa5LTime") {
            let mut rest = &bytes[at + 6..];
            highest = highest.max(rmp::decode::read_int(&mut rest).unwrap_or(0));
        }
    }
    highest
}

fn find_all<'a>(bytes: &'a [u8], pattern: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    bytes.windows(pattern.len()).enumerate().filter(move |(_, window)| *window == pattern).map(|(at, _)| at)
}

/// Starts a Serf message: writes its type byte and the header of a map. Append the fields in key order.
fn message(kind: u8, fields: u32) -> Vec<u8> {
    let mut out = vec![kind];
    rmp::encode::write_map_len(&mut out, fields).unwrap();
    out
}

fn field_uint(out: &mut Vec<u8>, key: &str, value: u32) {
    text(out, key);
    rmp::encode::write_uint(out, value.into()).unwrap();
}

fn field_text(out: &mut Vec<u8>, key: &str, value: &str) {
    text(out, key);
    text(out, value);
}

/// Encodes a string without str8, which Serf's older msgpack library cannot read.
fn text(out: &mut Vec<u8>, text: &str) {
    match u8::try_from(text.len()) {
        Ok(len @ 0..32) => out.push(0xa0 | len),
        _ => {
            out.push(0xda);
            out.write_all(&u16::try_from(text.len()).unwrap().to_be_bytes()).unwrap();
        }
    }
    out.extend_from_slice(text.as_bytes());
}
