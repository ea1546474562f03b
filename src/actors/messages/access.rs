//! Decides with which peers a table or an actor exchanges messages, and performs both sides of the greeting.
//!
//! A client with gossip keys begins a [handshake](super::noise) in its greeting, and a server with keys completes it. A
//! server without keys ignores it and sends an empty reply. Each side then decides for itself whether it
//! continues in plaintext.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use annulus_core::sharding::Endpoint;
use annulus_core::sharding::frame::Frame;
use annulus_core::wire::Key;
use tokio::time::Instant;

use super::connection::{Connection, unexpected_frame};
use super::noise::{Acceptance, Greeting, Offer};
use super::outbox::response;
use super::sockets::Sockets;
use super::{Fault, InvalidSetting, Kind, Settings};
use crate::transport::Stream;

const OTHER_LABEL: Fault = Fault::fixed(Kind::Refused, "the cluster labels differ; compare memberlist.cluster_label");
const OTHER_KEY: Fault = Fault::fixed(
    Kind::Refused,
    "the port does not have the sender's first gossip key; compare memberlist.encryption_keys",
);
const CLIENT_WITHOUT_KEY: Fault = Fault::fixed(
    Kind::Refused,
    "the port requires a gossip key, and the sender used none. Check the sender's memberlist.encryption_keys and \
     gossip_verify_outgoing",
);
const SERVER_WITHOUT_KEY: Fault =
    Fault::fixed(Kind::Refused, "the port did not prove a gossip key. Check memberlist.encryption_keys on its node");

/// The node's sockets, with the settings of one table or actor.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) sockets: Arc<Sockets>,
    allows_unauthenticated: bool,
}

impl Access {
    pub(crate) const fn new(sockets: Arc<Sockets>, settings: &Settings) -> Self {
        Self { sockets, allows_unauthenticated: settings.allow_unauthenticated }
    }

    /// Fails if a port would admit any program on the network, unless the user has chosen that.
    pub(crate) fn check_port(&self, is_loopback: bool) -> Result<(), InvalidSetting> {
        let gossip = &self.sockets.config.memberlist;
        let is_protected = !gossip.encryption_keys.is_empty() || self.sockets.verifies_certificates();
        let reason = if self.allows_unauthenticated {
            return Ok(());
        } else if gossip.tls_enabled && !self.sockets.uses_tls() {
            "is not set, and the message port cannot use the files of memberlist.tls_enabled. Fix them as the log \
             describes, or call it"
        } else if is_protected || is_loopback || !gossip.gossip_verify_incoming {
            return Ok(());
        } else {
            "is not set, but any program on the network could use the message port. Set memberlist.encryption_keys \
             (see `annulus keygen`), or memberlist.tls_enabled with verified certificates and tls_mode require. On a \
             trusted network, call it or set memberlist.gossip_verify_incoming to false"
        };
        Err(("allow_unauthenticated", reason.to_owned()))
    }

    /// Returns `true` if every peer must prove a gossip key, in both directions.
    pub(crate) fn requires_key(&self) -> bool {
        let gossip = &self.sockets.config.memberlist;
        !gossip.encryption_keys.is_empty()
            && gossip.gossip_verify_incoming
            && !self.allows_unauthenticated
            && !self.sockets.verifies_certificates()
    }

    /// Connects to a peer's port, and waits until the peer has confirmed that it is the wanted one. The inner error is
    /// a rejection by either side.
    pub(crate) async fn connect(&self, to: &Endpoint, deadline: Instant) -> io::Result<Result<Connection, Fault>> {
        let mut connection = Connection::new(self.sockets.connect(to, deadline).await?);
        let greeting = Greeting { wanted: to.incarnation, label: self.sockets.label() };
        let offer = self.offer(greeting)?;
        let hello = match &offer {
            Some(offer) => Frame::KeyedHello(greeting.wanted, greeting.label, &offer.message),
            None => Frame::Hello(greeting.wanted, greeting.label),
        };
        connection.send(hello).await?;

        let reply = match connection.receive(0, read_reply).await?? {
            Ok(reply) => reply,
            Err(rejection) => return Ok(Err(rejection)),
        };
        match offer.filter(|_| !reply.is_empty()).map(|offer| offer.finish(&reply)) {
            Some(Ok(cipher)) => connection.encrypt(cipher)?,
            None if !self.requires_key() => {}
            Some(Err(_)) | None => return Ok(Err(SERVER_WITHOUT_KEY)),
        }
        Ok(Ok(connection))
    }

    fn offer(&self, greeting: Greeting<'_>) -> io::Result<Option<Offer>> {
        let options = self.sockets.wire.options();
        let key = options.keyring.primary().filter(|_| self.sockets.config.memberlist.gossip_verify_outgoing);
        key.map(|key| Offer::new(key, greeting)).transpose().map_err(io::Error::other)
    }

    /// Responds to the greeting on an accepted stream. `identify` checks the process that the greeting names.
    pub(super) async fn accept(
        &self,
        stream: Box<dyn Stream>,
        from: SocketAddr,
        deadline: Instant,
        identify: impl FnOnce(u64) -> Result<(), Fault>,
    ) -> io::Result<Connection> {
        let mut connection = Connection::new(self.sockets.accept(stream, from, deadline).await?);
        let verdict = connection.receive(0, |frame| self.check_greeting(frame, identify)).await?;
        let reply = verdict.as_ref().map(|keyed| keyed.as_ref().map_or(&[][..], |keyed| keyed.message.as_slice()));
        connection.send(response(0, reply)).await?;
        if let Some(acceptance) = verdict.map_err(|fault| io::Error::other(fault.text.into_owned()))? {
            connection.encrypt(acceptance.cipher)?;
        }
        Ok(connection)
    }

    /// Returns `None` if the connection continues in plaintext.
    fn check_greeting(
        &self,
        hello: Frame<'_>,
        identify: impl FnOnce(u64) -> Result<(), Fault>,
    ) -> Result<Option<Acceptance>, Fault> {
        let (greeting, offer) = match hello {
            Frame::Hello(wanted, label) => (Greeting { wanted, label }, None),
            Frame::KeyedHello(wanted, label, offer) => (Greeting { wanted, label }, Some(offer)),
            _ => return Err(Fault::fixed(Kind::Unavailable, "the connection did not begin with a greeting")),
        };
        if !self.sockets.accepts(greeting.label) {
            return Err(OTHER_LABEL);
        }
        let options = self.sockets.wire.options();
        let acceptance = match offer.filter(|_| !options.keyring.is_empty()) {
            Some(offer) => Some(Acceptance::new(&options.keyring, greeting, offer).ok_or(OTHER_KEY)?),
            None if self.requires_key() => return Err(CLIENT_WITHOUT_KEY),
            None => None,
        };
        identify(greeting.wanted)?;
        Ok(acceptance)
    }

    /// Completes when a connection's key is no longer this node's first. Never completes for a connection without one.
    pub(super) async fn key_replaced(&self, key: Option<Key>) {
        let Some(key) = key else { return pending().await };
        self.sockets.wire.wait_for_keys(|keyring| keyring.primary() != Some(&key)).await;
    }

    /// Completes when this node no longer has a connection's key. Never completes for a connection without one.
    pub(super) async fn key_removed(&self, key: Option<Key>) {
        let Some(key) = key else { return pending().await };
        self.sockets.wire.wait_for_keys(|keyring| keyring.iter().all(|installed| *installed != key)).await;
    }
}

fn read_reply(frame: Frame<'_>) -> io::Result<Result<Vec<u8>, Fault>> {
    match frame {
        Frame::Reply(_, payload) => Ok(Ok(payload.to_vec())),
        Frame::Failure(_, kind, text) => Ok(Err(Fault::new(kind, String::from_utf8_lossy(text).into_owned()))),
        _ => Err(unexpected_frame()),
    }
}
