//! A simulated Cortex fleet that reads Consul and mirrors to gossip.
//!
//! One thread writes the ring with fresh heartbeats to a real Consul, and prepares the same ring as the response to a
//! push/pull. One HTTP server stands in for all processes, each under its own path prefix.

use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use annulus::clock::Now;
use annulus::kv::{Codec as _, Value};
use annulus::ring::Desc;
use annulus_core::kv::pair::{KeyValuePair, append_state};
use annulus_core::ring::RingCodec;
use annulus_core::wire::{
    Compression, Label, MemberState, PacketOptions, PushNode, PushPull, StreamDecoder, StreamMessage, StreamSide, VSN,
    encode_reply,
};
use annulus_testkit::measure::large_ring;
use annulus_testkit::servers::consul::Consul;
use anyhow::{Context as _, Result, ensure};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

pub(super) const INSTANCES: usize = 1000;
const TOKENS: usize = 128;
const KEY: &str = "collectors/ring";
const HEARTBEAT: Duration = Duration::from_secs(2);

/// The number of unrelated series in `/metrics`. It gives the page the size of an idle Cortex's, about 170 kB.
const OTHER_SERIES: usize = 1800;

/// The running fleet. Its heartbeats and its Consul stop when it is dropped.
pub(super) struct Fleet {
    http: SocketAddr,
    heartbeats: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Fleet {
    /// Returns `None` if Consul is not installed.
    pub(super) fn start() -> Result<Option<Self>> {
        // The ring exceeds Consul's default limit of 512 KiB.
        let Some(consul) = Consul::start_with_value_limit(2 << 20) else { return Ok(None) };
        let http = TcpListener::bind("127.0.0.1:0")?;
        let gossip = TcpListener::bind("127.0.0.1:0")?;
        let address = http.local_addr()?;
        let gossip_address = gossip.local_addr()?;
        let pages = Pages::new(&consul.host(), gossip_address)?;
        let options = PacketOptions { label: Label::new("prod")?, compression: Compression::Lzw, ..Default::default() };
        let mut stores = Stores::new(consul, gossip_address.port(), options.clone());
        stores.heartbeat()?;

        let reply = stores.reply.clone();
        serve(gossip, 1, move |stream| respond_to_push_pull(stream, &options, &reply))?;
        serve(http, 4, move |stream| pages.respond(stream))?;
        let (running, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(HEARTBEAT / 2) == Err(mpsc::RecvTimeoutError::Timeout) {
                stores.heartbeat().expect("the heartbeats are written");
            }
        });
        Ok(Some(Self { http: address, heartbeats: Some((running, thread)) }))
    }

    /// Returns the URL of each process.
    pub(super) fn urls(&self) -> Vec<String> {
        (0..INSTANCES).map(|index| format!("http://{}/{}", self.http, large_ring::id(index))).collect()
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.heartbeats.take() {
            drop(running);
            let _ = thread.join();
        }
    }
}

/// Handles the listener's connections on several threads.
fn serve(
    listener: TcpListener,
    threads: usize,
    handle: impl Fn(TcpStream) -> Result<()> + Send + Sync + 'static,
) -> Result<()> {
    let shared = Arc::new((listener, handle));
    for _ in 0..threads {
        let shared = shared.clone();
        thread::Builder::new().spawn(move || {
            let (listener, handle) = &*shared;
            for stream in listener.incoming().flatten() {
                // A failed exchange shows in the command's verdict.
                let _ = handle(stream);
            }
        })?;
    }
    Ok(())
}

/// The ring in Consul and in gossip.
struct Stores {
    consul: Consul,
    ring: Desc,
    members: Vec<PushNode>,
    options: PacketOptions,
    /// The encoded response to a push/pull.
    reply: Arc<Mutex<Bytes>>,
}

impl Stores {
    fn new(consul: Consul, port: u16, options: PacketOptions) -> Self {
        let mut ring = large_ring::desc(INSTANCES, TOKENS);
        let mut members = Vec::new();
        for index in 0..INSTANCES {
            let [.., high, low] = index.to_be_bytes();
            let id = large_ring::id(index);
            let ip = IpAddr::from([127, 1, high, low]);
            if let Some(mut instance) = ring.instances.get_mut(&id) {
                instance.addr = format!("{ip}:9095").into();
            }
            members.push(PushNode {
                name: format!("{id}-{index:08x}").into(),
                addr: ip.into(),
                port,
                meta: Bytes::new(),
                incarnation: 1,
                state: Some(MemberState::Alive),
                vsn: Some(VSN),
            });
        }
        Self { consul, ring, members, options, reply: Arc::default() }
    }

    /// Writes a heartbeat of every instance to both stores.
    fn heartbeat(&mut self) -> Result<()> {
        let now = Now::read().unix_secs();
        for index in 0..INSTANCES {
            if let Some(mut instance) = self.ring.instances.get_mut(&large_ring::id(index)) {
                instance.timestamp = now;
            }
        }
        let value = Bytes::from(RingCodec.encode(&Value::new(self.ring.clone()))?);
        let response = self.consul.request("PUT", &format!("/v1/kv/{KEY}"), &value);
        ensure!(response.starts_with("HTTP/1.0 200"), "Consul rejected the ring: {response}");

        let pair = KeyValuePair { key: KEY.to_owned(), value, codec: RingCodec.id().to_owned(), ..Default::default() };
        let mut state = BytesMut::new();
        ensure!(append_state(&mut state, &pair.to_bytes()), "the ring is too large for gossip");
        let state = PushPull { nodes: self.members.clone(), user_state: state.freeze(), ..PushPull::default() };
        let reply = encode_reply(&StreamMessage::PushPull(state), &self.options, &self.options.label, &mut rand::rng());
        *self.reply.lock() = reply;
        Ok(())
    }
}

fn respond_to_push_pull(mut stream: TcpStream, options: &PacketOptions, reply: &Mutex<Bytes>) -> Result<()> {
    // In dskit's transport, the first byte gives the kind of connection.
    stream.read_exact(&mut [0])?;
    let mut request = StreamDecoder::new(options, StreamSide::Accepted);
    let mut buffer = [0; 1024];
    while request.poll()?.is_none() {
        let length = stream.read(&mut buffer)?;
        ensure!(length > 0, "the request is incomplete");
        request.feed(&buffer[..length])?;
    }
    let reply = reply.lock().clone();
    Ok(stream.write_all(&reply)?)
}

/// The HTTP pages of all processes.
struct Pages {
    /// The `/config` of a real Cortex, whose instance ID is `cx1`.
    config: String,
    other_series: String,
    started: Instant,
}

impl Pages {
    fn new(consul: &str, gossip: SocketAddr) -> Result<Self> {
        let mut config = std::fs::read_to_string(annulus_testkit::root().join("tests/data/cortex/config.yaml"))?;
        let replacements: [(&str, &str); 9] = [
            ("127.23.4.100:8500", consul),
            ("localhost:8500", consul),
            ("127.23.4.1", "127.0.0.1"),
            ("127.23.4.2", "127.0.0.1"),
            ("127.23.4.3", "127.0.0.1"),
            (":7946", &format!(":{}", gossip.port())),
            ("_port: 7946", &format!("_port: {}", gossip.port())),
            ("cluster_label: \"\"", "cluster_label: prod"),
            ("heartbeat_period: 5s", &format!("heartbeat_period: {HEARTBEAT:?}")),
        ];
        for (recorded, simulated) in replacements {
            ensure!(config.contains(recorded), "the recorded configuration lacks {recorded}");
            config = config.replace(recorded, simulated);
        }
        let mut other_series = String::new();
        for number in 0..OTHER_SERIES {
            let labels = format!(r#"method="GET",route="route_{number}",status_code="200",le="0.5""#);
            writeln!(other_series, "cortex_request_duration_seconds_bucket{{{labels}}} 1")?;
        }
        Ok(Self { config, other_series, started: Instant::now() })
    }

    fn metrics(&self) -> String {
        let writes = self.started.elapsed().as_secs() / HEARTBEAT.as_secs() + 1;
        let client = r#"kv_name="ingester-lifecycler""#;
        let lines = [
            format!("cortex_multikv_mirror_enabled{{{client}}} 1\n"),
            format!("cortex_multikv_mirror_write_errors_total{{{client}}} 0\n"),
            format!("cortex_multikv_mirror_writes_total{{{client}}} {writes}\n"),
            format!("cortex_multikv_primary_store{{{client},store=\"consul\"}} 1\n"),
            format!("cortex_multikv_primary_store{{{client},store=\"memberlist\"}} 0\n"),
            format!("cortex_runtime_config_hash{{sha256=\"{}\"}} 1\n", "0".repeat(64)),
            "cortex_runtime_config_last_reload_successful 1\n".to_owned(),
        ];
        self.other_series.clone() + &lines.concat()
    }

    /// Responds to one request and closes the connection, because separate processes share no connections either.
    fn respond(&self, mut stream: TcpStream) -> Result<()> {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let target = head.first().and_then(|line| line.split(' ').nth(1)).context("the request has no path")?;
        let (status, body) = match target.trim_start_matches('/').split_once('/') {
            Some((id, "config")) => ("200 OK", self.config.replace("cx1", id)),
            Some((_, "metrics")) => ("200 OK", self.metrics()),
            Some((_, "runtime_config")) => ("200 OK", "multi_kv_config:\n  mirror_enabled: true\n".to_owned()),
            _ => ("404 Not Found", String::new()),
        };
        let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
        Ok(stream.write_all((head + &body).as_bytes())?)
    }
}
