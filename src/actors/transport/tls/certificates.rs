//! Reloads this node's TLS certificate files and warns before a certificate expires. Gossip, the HTTPS server, Consul and
//! etcd each have a [`Monitor`].
//!
//! Unusable files are reported, and the last good ones stay in use. Peers reject a node with an expired certificate,
//! but its ring and lookups keep working, and all certificates of a fleet may expire at once. Expiry is therefore a
//! warning and does not affect readiness.

#![cfg_attr(
    not(all(feature = "tls", feature = "http", feature = "consul", feature = "etcd")),
    allow(dead_code, reason = "each feature creates its own monitor")
)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::exit::Exit;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::config::{
    ConfigProblem, ConfigReport, ConsulConfig, EtcdConfig, HttpConfig, MemberlistConfig, format_duration,
};
use crate::env::{BlockingReader, Env};
use crate::task::watch;
use crate::tls::{Reload, Span};

/// Interval between reloads of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Consecutive failed reloads before a problem is raised. The certificate and key are rarely replaced at the same
/// instant.
const MAX_RELOAD_FAILURES: u32 = 2;

/// Interval at which TLS sessions are discarded, so that peers are verified again. A message connection that resumed a
/// session lasts up to 30 minutes longer, and the sum must stay below the hour that the manual promises.
const SESSION_LIFETIME: Duration = Duration::from_secs(25 * 60);

/// Upper bound on how early expiry is reported. The warning starts when a tenth of the validity period is left. By
/// then, automated renewal is overdue, as it happens when a third is left.
const MAX_EXPIRY_NOTICE: Duration = Duration::from_secs(14 * 24 * 3600);

/// The expiry time of each certificate in use, in Unix seconds, by the metric's `certificate` label.
pub(crate) type Expiries = Arc<Mutex<BTreeMap<&'static str, u64>>>;

/// Monitors one set of certificate files.
pub(crate) struct Monitor {
    tls: Arc<dyn Reload>,
    /// The subject of the problem `certificate_not_used`.
    subject: String,
    /// The settings that name the files.
    settings: &'static str,
    own: Certificate,
    authority: Option<Certificate>,
}

/// The description of one certificate in metrics and problems.
struct Certificate {
    /// The metric label and problem subject.
    label: &'static str,
    path: String,
    /// What fails once the certificate has expired.
    effect: &'static str,
}

impl Certificate {
    fn new(label: &'static str, path: &str, effect: &'static str) -> Self {
        Self { label, path: path.to_owned(), effect }
    }

    fn report(&self, span: Option<Span>, events: &EventHub, expiries: &Expiries) {
        let label = self.label;
        match span {
            Some(span) => expiries.lock().insert(label, span.until.as_secs()),
            None => expiries.lock().remove(label),
        };
        match self.warning(span, events.env().now().unix) {
            Some(text) => events.raise(ProblemCode::CertificateExpires, label, Severity::Warning, text),
            None => events.clear(ProblemCode::CertificateExpires, label),
        }
    }

    /// Returns a warning if the certificate has expired or will soon.
    fn warning(&self, span: Option<Span>, now: Duration) -> Option<String> {
        let Self { path, effect, .. } = self;
        let Span { until, .. } = span.filter(|span| is_renewal_overdue(*span, now))?;
        let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + until);
        let when = match until.checked_sub(now) {
            // Round up to whole hours, so that the text does not change on every check.
            Some(left) => {
                let hours = Duration::from_secs((left.as_secs() / 3600 + 1) * 3600);
                format!("expires within {}, at {at}", format_duration(hours))
            }
            None => format!("expired at {at}"),
        };
        Some(format!(
            "the certificate in {path} {when}: {effect} once the certificate has expired. Renew it; the new file is \
             loaded automatically"
        ))
    }
}

impl Monitor {
    pub(crate) fn gossip(tls: Arc<dyn Reload>, config: &MemberlistConfig) -> Self {
        let effect = "members that run Go's memberlist reject all peers";
        Self {
            tls,
            subject: config.tls_cert_path.clone(),
            settings: "memberlist.tls_cert_path, tls_key_path and tls_ca_path",
            own: Certificate::new("own", &config.tls_cert_path, "other members reject this node"),
            authority: Some(Certificate::new("authority", &config.tls_ca_path, effect)),
        }
    }

    pub(crate) fn http(tls: Arc<dyn Reload>, config: &HttpConfig) -> Self {
        Self {
            tls,
            subject: "http".to_owned(),
            settings: "http.tls_cert_path and tls_key_path",
            own: Certificate::new("http", &config.tls_cert_path, "HTTPS clients reject this node"),
            authority: None,
        }
    }

    pub(crate) fn consul(tls: Arc<dyn Reload>, config: &ConsulConfig) -> Self {
        Self {
            tls,
            subject: "consul".to_owned(),
            settings: "kv.consul.tls_cert_path, tls_key_path and tls_ca_path",
            own: Certificate::new("consul", &config.tls_cert_path, "Consul rejects new connections from this node"),
            authority: Some(Certificate::new("consul_authority", &config.tls_ca_path, "TLS with Consul may fail")),
        }
    }

    pub(crate) fn etcd(tls: Arc<dyn Reload>, config: &EtcdConfig) -> Self {
        Self {
            tls,
            subject: "etcd".to_owned(),
            settings: "kv.etcd.tls_cert_path, tls_key_path and tls_ca_path",
            own: Certificate::new("etcd", &config.tls_cert_path, "etcd rejects new connections from this node"),
            authority: Some(Certificate::new("etcd_authority", &config.tls_ca_path, "TLS with etcd may fail")),
        }
    }

    /// Adds an entry to `report` for each certificate that has expired or expires soon. `section` is the prefix of the
    /// reported configuration keys, as in `<section>.tls_cert_path`.
    pub(crate) fn check(&self, section: &str, report: &mut ConfigReport) {
        let validity = self.tls.validity();
        let now = Env::default().now().unix;
        if let Some(reason) = self.own.warning(validity.own, now) {
            let has_expired = validity.own.is_some_and(|span| span.until < now);
            let list = if has_expired { &mut report.problems } else { &mut report.warnings };
            list.push(ConfigProblem { key: format!("{section}.tls_cert_path"), reason });
        }
        // An expiring CA is only a warning: this node ignores a CA's expiry, although its peers may not.
        if let Some(reason) = self.authority.as_ref().and_then(|ca| ca.warning(validity.authority, now)) {
            report.warnings.push(ConfigProblem { key: format!("{section}.tls_ca_path"), reason });
        }
    }

    /// Reloads the files and checks expiry until the node ends.
    pub(crate) async fn run(self, events: EventHub, expiries: Expiries, mut exit: watch::Receiver<Option<Exit>>) {
        let env = events.env();
        let work = async {
            let mut failed = 0;
            let mut verified = env.instant();
            let reading = BlockingReader::default();
            loop {
                let validity = self.tls.validity();
                self.own.report(validity.own, &events, &expiries);
                if let Some(authority) = &self.authority {
                    authority.report(validity.authority, &events, &expiries);
                }
                tokio::time::sleep(RELOAD_INTERVAL).await;
                let tls = self.tls.clone();
                // Read with a timeout, so that expiry is still reported if a network file system hangs.
                let read = reading.run(move || tls.renew()).await.unwrap_or_else(Err);
                self.report_files(&mut failed, read, &events);
                if env.instant().saturating_duration_since(verified) >= SESSION_LIFETIME {
                    self.tls.forget_sessions();
                    verified = env.instant();
                }
            }
        };
        tokio::select! {
            biased;
            _ = exit.wait_for(Option::is_some) => {}
            () = work => {}
        }
    }

    fn report_files(&self, failed: &mut u32, read: Result<bool, String>, events: &EventHub) {
        let Err(reason) = read else {
            *failed = 0;
            return events.clear(ProblemCode::CertificateNotUsed, &self.subject);
        };
        *failed += 1;
        if *failed >= MAX_RELOAD_FAILURES {
            let text = format!(
                "cannot reload {}: {reason}. The previous certificates stay in use, but a restart would fail. Fix the \
                 files; they are reloaded automatically",
                self.settings
            );
            events.raise(ProblemCode::CertificateNotUsed, &self.subject, Severity::Warning, text);
        }
    }
}

/// Returns whether the certificate is overdue for renewal.
fn is_renewal_overdue(span: Span, now: Duration) -> bool {
    let tenth = span.until.saturating_sub(span.from) / 10;
    now + tenth.min(MAX_EXPIRY_NOTICE) >= span.until
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_warning_starts_at_a_tenth_of_the_lifetime_capped_at_two_weeks() {
        let day = Duration::from_secs(24 * 3600);
        let late = |days: u32, left: u32| {
            is_renewal_overdue(Span { from: day, until: day * (1 + days) }, day * (1 + days - left))
        };
        assert!(!late(90, 10) && late(90, 9));
        assert!(!late(3650, 15) && late(3650, 14));
        assert!(late(1, 0));
    }
}
