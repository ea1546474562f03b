//! Restricts the addresses that a transport exchanges traffic with, in both directions.
//!
//! Outgoing traffic matters too: a push/pull with a stale seed would hand over the whole state, and merge the seed's.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use tokio::time::Instant;

use super::counters::{Counters, add};
use super::{BoxFuture, InboundPacket, MemberAddresses, ReportOutsider, Stream, TcpCounterValues, Transport};

/// Returns whether an address is in the allowed networks.
type InNetworks = Box<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// The addresses that a node may gossip with.
pub(crate) struct AllowList {
    /// `None` allows all networks.
    networks: Option<InNetworks>,
    /// Whether the node lacks the protection that it needs to contact other hosts.
    stays_on_loopback: bool,
    report: OnceLock<ReportOutsider>,
}

impl AllowList {
    pub(crate) fn new(networks: Option<InNetworks>, stays_on_loopback: bool) -> Arc<Self> {
        Arc::new(Self { networks, stays_on_loopback, report: OnceLock::new() })
    }

    /// Returns `transport`, restricted to this list.
    pub(crate) fn apply(self: Arc<Self>, transport: Arc<dyn Transport>) -> Arc<dyn Transport> {
        if self.networks.is_none() && !self.stays_on_loopback {
            return transport;
        }
        Arc::new(Restricted { inner: transport, allowed: self })
    }

    /// Returns whether to accept a connection. Otherwise counts and reports it.
    pub(super) fn admits_stream(&self, from: SocketAddr, counters: &Counters) -> bool {
        let is_admitted = self.admits(from.ip());
        if !is_admitted {
            add(&counters.streams_disallowed, 1);
        }
        is_admitted
    }

    fn is_in_networks(&self, ip: IpAddr) -> bool {
        self.networks.as_ref().is_none_or(|contains| contains(ip))
    }

    fn admits(&self, from: IpAddr) -> bool {
        let is_admitted = self.is_in_networks(from);
        if !is_admitted && let Some(report) = self.report.get() {
            report(from);
        }
        is_admitted
    }

    fn check_destination(&self, to: SocketAddr) -> io::Result<()> {
        let reason = if !self.is_in_networks(to.ip()) {
            "not contacted, because it is outside memberlist.cidrs_allowed"
        } else if self.stays_on_loopback && !to.ip().to_canonical().is_loopback() {
            "not contacted, because gossip beyond loopback needs memberlist.encryption_keys, or a cluster_label with \
             either TLS or gossip_verify_incoming: false"
        } else {
            return Ok(());
        };
        Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
    }
}

/// A transport behind an [`AllowList`].
struct Restricted {
    inner: Arc<dyn Transport>,
    allowed: Arc<AllowList>,
}

impl Transport for Restricted {
    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }

    fn try_send_packet(&self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        self.allowed.check_destination(to)?;
        self.inner.try_send_packet(to, bytes)
    }

    fn recv_packets<'a>(&'a self, into: &'a mut Vec<InboundPacket>, max: usize) -> BoxFuture<'a, io::Result<()>> {
        if self.allowed.networks.is_none() {
            return self.inner.recv_packets(into, max);
        }
        Box::pin(async move {
            let mut batch = Vec::new();
            while batch.is_empty() {
                self.inner.recv_packets(&mut batch, max).await?;
                let received = batch.len();
                batch.retain(|packet| self.allowed.admits(packet.from.ip()));
                add(&self.counters().packets_disallowed, received - batch.len());
            }
            into.append(&mut batch);
            Ok(())
        })
    }

    fn connect(&self, to: SocketAddr, deadline: Instant) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        match self.allowed.check_destination(to) {
            Ok(()) => self.inner.connect(to, deadline),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            loop {
                let (stream, from) = self.inner.accept().await?;
                if self.allowed.admits_stream(from, self.counters()) {
                    return Ok((stream, from));
                }
            }
        })
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        self.inner.flush()
    }

    fn close(&self) {
        self.inner.close();
    }

    fn set_members(&self, members: &Arc<MemberAddresses>) {
        self.inner.set_members(members);
    }

    fn report_outsiders(&self, report: ReportOutsider) {
        self.allowed.report.get_or_init(|| report);
    }

    fn counters(&self) -> &Counters {
        self.inner.counters()
    }

    fn tcp_counters(&self) -> Option<TcpCounterValues> {
        self.inner.tcp_counters()
    }
}
