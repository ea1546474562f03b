//! Measures a TLS handshake between two members: CPU time on each side, and bytes. With TLS, every packet needs a
//! handshake.
//!
//! ```sh
//! cargo bench --bench tls
//! ```
//!
//! In memory and on one thread, with settings like those of `src/tls/members.rs`.

use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use annulus::internal::crypto_provider;
use annulus_testkit::certificates::Authority;
use anyhow::{Context as _, Result};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, HandshakeKind, RootCertStore, ServerConfig, ServerConnection,
};

const ROUNDS: u32 = 2000;

/// A small packet of gossip.
const PACKET: [u8; 300] = [7; 300];

/// The cost of one connection.
#[derive(Default)]
struct Cost {
    dialling: Duration,
    dialled: Duration,
    bytes: usize,
}

fn main() -> Result<()> {
    let authority = Authority::new("authority");
    let (certificate, key) = authority.certificate(&["members"], SystemTime::now() + Duration::from_secs(86_400));
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes())?];
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes())?)?;
    let roots = Arc::new(roots);
    let provider = Arc::new(crypto_provider());
    let judge = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()?;
    let mut server = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(judge)
        .with_single_cert(chain.clone(), key.clone_key())?;
    server.send_tls13_tickets = 1;
    let server = Arc::new(server);
    let client = || -> Result<_> {
        let builder = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
        let builder = builder.with_root_certificates(roots.clone());
        Ok(Arc::new(builder.with_client_auth_cert(chain.clone(), key.clone_key())?))
    };

    println!("| handshake | who dials, µs | who is dialled, µs | bytes, both ways |");
    println!("|---|--:|--:|--:|");
    let same = client()?;
    // Establish a session to resume.
    connect(&same, &server)?;
    for (name, kind) in [("full", HandshakeKind::Full), ("resumed", HandshakeKind::Resumed)] {
        let mut all = Cost::default();
        for _ in 0..ROUNDS {
            let config = if kind == HandshakeKind::Full { client()? } else { same.clone() };
            let (cost, was) = connect(&config, &server)?;
            anyhow::ensure!(was == kind, "the handshake was {was:?}");
            all.dialling += cost.dialling;
            all.dialled += cost.dialled;
            all.bytes += cost.bytes;
        }
        let micros = |time: Duration| time.as_secs_f64() * 1e6 / f64::from(ROUNDS);
        let bytes = all.bytes / ROUNDS as usize - PACKET.len();
        println!("| {name} | {:.0} | {:.0} | {bytes} |", micros(all.dialling), micros(all.dialled));
    }
    Ok(())
}

/// Opens a TLS connection and sends one packet, as gossip members do. Returns the cost and the kind of handshake.
fn connect(client: &Arc<ClientConfig>, server: &Arc<ServerConfig>) -> Result<(Cost, HandshakeKind)> {
    let mut cost = Cost::default();
    let begun = Instant::now();
    let mut dialling = ClientConnection::new(client.clone(), "members".try_into()?)?;
    cost.dialling += begun.elapsed();
    let begun = Instant::now();
    let mut dialled = ServerConnection::new(server.clone())?;
    cost.dialled += begun.elapsed();
    let mut sent = false;
    loop {
        let begun = Instant::now();
        if !dialling.is_handshaking() && !sent {
            dialling.writer().write_all(&PACKET)?;
            dialling.send_close_notify();
            sent = true;
        }
        let mut there = Vec::new();
        while dialling.wants_write() {
            dialling.write_tls(&mut there)?;
        }
        cost.dialling += begun.elapsed();
        let begun = Instant::now();
        let mut rest = &there[..];
        while !rest.is_empty() {
            dialled.read_tls(&mut rest)?;
            dialled.process_new_packets()?;
        }
        let mut back = Vec::new();
        while dialled.wants_write() {
            dialled.write_tls(&mut back)?;
        }
        cost.dialled += begun.elapsed();
        let begun = Instant::now();
        let mut rest = &back[..];
        while !rest.is_empty() {
            dialling.read_tls(&mut rest)?;
            dialling.process_new_packets()?;
        }
        cost.dialling += begun.elapsed();
        cost.bytes += there.len() + back.len();
        if there.is_empty() && back.is_empty() {
            break;
        }
    }
    let mut packet = [0; PACKET.len()];
    dialled.reader().read_exact(&mut packet)?;
    anyhow::ensure!(packet == PACKET, "the packet is another one");
    Ok((cost, dialled.handshake_kind().context("there was no handshake")?))
}
