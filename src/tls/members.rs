//! Mutual TLS between cluster members.
//!
//! A member presents the same certificate as a client and as a server, and peers verify it the same way in both
//! directions: it must be signed by a trusted CA, be valid for server authentication, and contain the shared server
//! name if one is configured. dskit members never request a client certificate, but present theirs on request. Their
//! certificates are often valid only for server authentication, so this rule accepts them.
//!
//! Every packet uses its own connection, so handshakes are frequent. Session resumption avoids the signature operations
//! in later handshakes with the same peer. A resumed session skips certificate verification, so all sessions are
//! discarded periodically.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ParsedCertificate, ServerSessionMemoryCache};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig, SignatureScheme,
    SupportedCipherSuite, SupportedProtocolVersion,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::connector::{Authorities, NoVerification, OwnCertificate, trusted};
use super::files::FromFiles;
use super::handshake_error::BadCertificate;
use super::pem::{certificates, private_key, unusable};
use super::provider::crypto_provider;
use super::reload::{Reload, Span, Validity};
use super::validity::{first_to_expire, span};

/// Maximum number of cached server sessions (about 1 KB each), and of peers with cached client sessions.
const MAX_SESSIONS: usize = 4096;

/// The size of each peer's cache of session tickets. With only 8, rustls up to 0.23.43 evicts every ticket at once.
const MAX_TICKETS: usize = 16;

/// TLS settings for connections between members.
#[derive(Clone, Debug)]
pub(crate) struct MemberTlsOptions {
    pub(crate) own: OwnCertificate,
    pub(crate) authorities: Authorities,
    /// The name that all certificates must contain. If `None`, each must contain its member's IP address.
    pub(crate) server_name: Option<String>,
    /// The IP address that peers use to reach this member. `None` skips checking its certificate for that address.
    pub(crate) own_address: Option<IpAddr>,
    /// Whether TLS 1.2 is refused.
    pub(crate) only_tls13: bool,
    /// Allowed cipher suites, by their Go names. Empty allows all.
    pub(crate) cipher_suites: Vec<String>,
}

/// Performs the TLS handshakes of a member.
pub(crate) struct MemberTls {
    files: FromFiles<Configs>,
    name: Option<ServerName<'static>>,
}

/// The client and server configurations, built together from the same file contents.
struct Configs {
    client: ClientConfig,
    /// Client session caches. Keyed by address because a ticket is valid for one peer only, while all peers may share a
    /// server name.
    sessions: Mutex<HashMap<SocketAddr, Resumption>>,
    server: Arc<ServerConfig>,
    validity: Validity,
}

impl MemberTls {
    /// Reads the files. Fails if other members would reject the certificate.
    pub(crate) fn new(options: MemberTlsOptions) -> Result<Self, String> {
        let name = options.server_name.clone().map(ServerName::try_from).transpose();
        let name = name.map_err(|_| {
            format!("{:?} is not a valid TLS server name", options.server_name.as_deref().unwrap_or_default())
        })?;
        let mut paths = vec![options.own.cert.clone(), options.own.key.clone()];
        if let Authorities::File(path) = &options.authorities {
            paths.push(path.clone());
        }
        let expected = name.clone();
        let make = move |contents: &[Vec<u8>]| configs(&options, expected.as_ref(), contents);
        Ok(Self { files: FromFiles::new("members", paths, make)?, name })
    }

    /// Performs the client handshake on an outgoing connection.
    pub(crate) async fn connect<S>(&self, to: SocketAddr, stream: S) -> io::Result<client::TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let configs = self.files.last();
        let mut config = configs.client.clone();
        config.resumption = configs.sessions_with(to);
        let name = self.name.clone().unwrap_or_else(|| to.ip().to_canonical().into());
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    /// Performs the server handshake on an accepted connection.
    pub(crate) async fn accept<S>(&self, stream: S) -> io::Result<server::TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        TlsAcceptor::from(self.files.last().server.clone()).accept(stream).await
    }
}

impl Reload for MemberTls {
    fn renew(&self) -> Result<bool, String> {
        self.files.renew()
    }

    fn forget_sessions(&self) {
        self.files.replace(|configs| Configs {
            client: configs.client.clone(),
            sessions: Mutex::default(),
            server: Arc::new(with_sessions((*configs.server).clone())),
            validity: configs.validity,
        });
    }

    fn validity(&self) -> Validity {
        self.files.last().validity
    }
}

impl Configs {
    fn sessions_with(&self, member: SocketAddr) -> Resumption {
        let mut sessions = self.sessions.lock();
        if sessions.len() >= MAX_SESSIONS && !sessions.contains_key(&member) {
            // Peer addresses come from gossip, so the map needs a size limit. Clearing it is cheap: peers that are
            // dialed often soon get a new entry.
            sessions.clear();
        }
        sessions.entry(member).or_insert_with(|| Resumption::in_memory_sessions(MAX_TICKETS)).clone()
    }
}

/// Builds both configurations. `contents` holds the certificate, the key and, if configured, the CA file.
fn configs(
    options: &MemberTlsOptions,
    name: Option<&ServerName<'static>>,
    contents: &[Vec<u8>],
) -> Result<Configs, String> {
    let MemberTlsOptions { own: OwnCertificate { cert, key }, authorities, .. } = options;
    let [chain, private, ca @ ..] = contents else { return Err("expected a certificate and a key file".to_owned()) };
    let chain = certificates(chain, cert)?;
    let private = private_key(private, key)?;
    let ca = ca.first().map_or(&[][..], Vec::as_slice);
    let roots = trusted(authorities, ca)?.map(Arc::new);
    let provider = provider(&options.cipher_suites);
    if let Some(roots) = &roots {
        let own = name.cloned().or_else(|| options.own_address.map(|ip| ip.to_canonical().into()));
        verify_chain(&chain, roots, own.as_ref(), UnixTime::now(), &provider)
            .map_err(|error| explain_rejection(options, own.as_ref(), &BadCertificate::from(&error)))?;
    }
    let validity = Validity {
        own: first_to_expire(&chain),
        authority: match authorities {
            Authorities::File(path) => authority(&chain, &certificates(ca, path)?, &provider),
            _ => None,
        },
    };

    let unusable = |error: Error| unusable(cert, key, &error);
    let versions: &[&SupportedProtocolVersion] = if options.only_tls13 { &[&TLS13] } else { &[&TLS13, &TLS12] };
    let client = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)
        .map_err(|error| error.to_string())?;
    let client = match &roots {
        Some(roots) => client.with_root_certificates(roots.clone()),
        None => client.dangerous().with_custom_certificate_verifier(Arc::new(NoVerification(provider.clone()))),
    };
    let client = client.with_client_auth_cert(chain.clone(), private.clone_key()).map_err(unusable)?;
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)
        .map_err(|error| error.to_string())?;
    let server = match roots {
        Some(roots) => {
            server.with_client_cert_verifier(Arc::new(MemberClientVerifier { roots, name: name.cloned(), provider }))
        }
        None => server.with_no_client_auth(),
    };
    let server = Arc::new(with_sessions(server.with_single_cert(chain, private).map_err(unusable)?));
    Ok(Configs { client, sessions: Mutex::default(), server, validity })
}

/// Gives `server` an empty session cache.
fn with_sessions(mut server: ServerConfig) -> ServerConfig {
    server.session_storage = ServerSessionMemoryCache::new(MAX_SESSIONS);
    // Each connection consumes one ticket, so issue one for the next connection.
    server.send_tls13_tickets = 1;
    server
}

/// Explains why peers would reject the local certificate, and how to fix it.
fn explain_rejection(options: &MemberTlsOptions, name: Option<&ServerName<'_>>, why: &BadCertificate) -> String {
    let authorities = match &options.authorities {
        Authorities::File(path) => format!("the authorities in {}", path.display()),
        Authorities::System { setting } => format!("a CA in the system trust store (set {setting} to use another CA)"),
        Authorities::Unverified => String::new(),
    };
    let advice = match (why, &options.server_name) {
        (BadCertificate::NameMismatch(_), None) => {
            ". Peers connect to this node at that address: add it to the certificate, or set \
             memberlist.tls_server_name on every node to a name that all certificates contain"
        }
        (BadCertificate::NameMismatch(_), Some(_)) => " (the expected name is set by memberlist.tls_server_name)",
        _ => "",
    };
    let why = why.explain(&authorities, &name.map(ServerName::to_str).unwrap_or_default());
    format!("{} {why}{advice}; the other nodes would refuse this node", options.own.cert.display())
}

/// Returns a provider restricted to the `wanted` cipher suites, or with all of rustls's if the list is empty. As in Go,
/// TLS 1.3 suites need not be listed. If any is listed, the unlisted ones are disabled.
fn provider(wanted: &[String]) -> Arc<CryptoProvider> {
    let mut provider = crypto_provider();
    // rustls's `TLS13_AES_128_GCM_SHA256` is Go's `TLS_AES_128_GCM_SHA256`.
    let name = |suite: &SupportedCipherSuite| format!("{:?}", suite.suite()).replace("TLS13_", "TLS_");
    let is_wanted = |suite: &SupportedCipherSuite| wanted.contains(&name(suite));
    let all_new = !provider.cipher_suites.iter().any(|suite| suite.tls13().is_some() && is_wanted(suite));
    if !wanted.is_empty() {
        provider.cipher_suites.retain(|suite| is_wanted(suite) || (all_new && suite.tls13().is_some()));
    }
    Arc::new(provider)
}

/// Verifies a member's certificate chain, leaf first.
fn verify_chain(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    name: Option<&ServerName<'_>>,
    now: UnixTime,
    provider: &CryptoProvider,
) -> Result<(), Error> {
    let [own, between @ ..] = chain else { return Err(Error::NoCertificatesPresented) };
    let own = ParsedCertificate::try_from(own)?;
    let algorithms = provider.signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&own, roots, between, now, algorithms)?;
    name.map_or(Ok(()), |name| verify_server_name(&own, name))
}

/// Returns the validity period of the CA that signed `chain`. If several did, picks the one that expires last.
fn authority(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'static>],
    provider: &CryptoProvider,
) -> Option<Span> {
    let has_signed = |authority: &&CertificateDer<'static>| {
        let mut alone = RootCertStore::empty();
        alone.add((*authority).clone()).is_ok() && verify_chain(chain, &alone, None, UnixTime::now(), provider).is_ok()
    };
    let signers = authorities.iter().filter(has_signed);
    signers.filter_map(span).max_by_key(|span| span.until)
}

/// Verifies client certificates by the same rules as server certificates.
#[derive(Debug)]
struct MemberClientVerifier {
    roots: Arc<RootCertStore>,
    /// The name that client certificates must contain, or `None` to skip the check. Without a shared name, a
    /// certificate contains its member's address, but the connection may come from a different address.
    name: Option<ServerName<'static>>,
    provider: Arc<CryptoProvider>,
}

impl ClientCertVerifier for MemberClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // A member has only one certificate, so it needs no hints to choose one.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let mut chain = vec![end_entity.clone()];
        chain.extend_from_slice(intermediates);
        verify_chain(&chain, &self.roots, self.name.as_ref(), now, &self.provider)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(wanted: &[&str]) -> Vec<String> {
        let wanted: Vec<String> = wanted.iter().map(|&name| name.to_owned()).collect();
        provider(&wanted).cipher_suites.iter().map(|suite| format!("{:?}", suite.suite())).collect()
    }

    #[test]
    fn cipher_suites_are_chosen_by_the_names_that_go_gives_them() {
        assert_eq!(names(&[]).len(), 9);
        let old = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
        assert_eq!(names(&[old]).len(), 4, "plus all TLS 1.3 suites");
        assert_eq!(names(&[old, "TLS_AES_128_GCM_SHA256"]), ["TLS13_AES_128_GCM_SHA256", old]);
        assert_eq!(names(&["TLS_AES_128_GCM_SHA256"]), ["TLS13_AES_128_GCM_SHA256"]);
    }
}
