//! Reloads this node's TLS certificate files and warns before a certificate expires.
//!
//! Unusable files are reported, and the last good ones stay in use. Peers reject a node with an expired certificate,
//! but its ring and lookups keep working, and all certificates of a fleet may expire at once. Expiry is therefore a
//! warning and does not affect readiness.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::watch;

use super::events::EventHub;
use super::exit::Exit;
use super::handshakes::Handshakes;
use super::problems::Severity;
use crate::config::{MemberlistConfig, format_duration};
use crate::env::Reread;
use crate::tls::{MemberTls, Span};

/// Interval between reloads of the files.
const LOOK: Duration = Duration::from_secs(1);

/// Consecutive failed reloads before a problem is raised. The certificate and key are rarely replaced at the same
/// instant.
const PATIENCE: u32 = 2;

/// Interval at which TLS sessions are discarded, so that peers are verified again.
const SESSION: Duration = Duration::from_secs(3600);

/// Upper bound on how early expiry is reported. The warning starts when a tenth of the validity period is left;
/// automated renewal happens when a third is left.
const EARLY: Duration = Duration::from_secs(14 * 24 * 3600);

/// A node's certificate and the configuration that it was loaded from.
pub(crate) struct Certificates {
    pub(crate) tls: Arc<MemberTls>,
    pub(crate) config: MemberlistConfig,
    pub(crate) handshakes: Arc<Handshakes>,
    pub(crate) events: EventHub,
}

impl Certificates {
    /// Reloads the files and checks expiry until the node ends.
    pub(crate) async fn look_after(self, mut exit: watch::Receiver<Option<Exit>>) {
        let env = self.events.env().clone();
        let work = async {
            let (mut failed, mut judged, reading) = (0, env.instant(), Reread::default());
            loop {
                self.report_ends(env.now().unix);
                tokio::time::sleep(LOOK).await;
                let tls = self.tls.clone();
                // A network file system may hang. Expiry must still be reported then.
                self.report_files(&mut failed, reading.run(move || tls.renew()).await.unwrap_or_else(Err));
                if env.instant().saturating_duration_since(judged) >= SESSION {
                    self.tls.forget_sessions();
                    judged = env.instant();
                }
            }
        };
        tokio::select! {
            () = work => {}
            _ = exit.wait_for(Option::is_some) => {}
        }
    }

    fn report_files(&self, failed: &mut u32, read: Result<bool, String>) {
        let (code, subject) = ("certificate_not_used", self.config.tls_cert_path.as_str());
        match read {
            Ok(_) => {
                *failed = 0;
                self.events.clear(code, subject);
            }
            Err(reason) => {
                *failed += 1;
                if *failed >= PATIENCE {
                    let text = format!(
                        "cannot reload memberlist.tls_cert_path, tls_key_path and tls_ca_path: {reason}. The previous \
                         certificates stay in use, but a restart would fail. Fix the files; they are reloaded \
                         automatically"
                    );
                    self.events.raise(code, subject, Severity::Warning, text);
                }
            }
        }
    }

    fn report_ends(&self, now: Duration) {
        let validity = self.tls.validity();
        let certificates = [
            (
                "own",
                &self.config.tls_cert_path,
                validity.own,
                "other members reject this node once the certificate has expired",
            ),
            (
                "authority",
                &self.config.tls_ca_path,
                validity.authority,
                "members that run Go's memberlist reject all peers once the certificate has expired",
            ),
        ];
        let ends = certificates.iter().filter_map(|(what, _, span, _)| Some((*what, (*span)?.until)));
        self.handshakes.set_ends(ends.collect());
        for (what, path, span, so) in certificates {
            match span.filter(|span| is_late(*span, now)) {
                None => self.events.clear("certificate_expires", what),
                Some(Span { until, .. }) => {
                    let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + until);
                    let when = match until.checked_sub(now) {
                        // Round up to whole hours, so that the text does not change on every check.
                        Some(left) => {
                            let hours = Duration::from_secs((left.as_secs() / 3600 + 1) * 3600);
                            format!("expires within {}, at {at}", format_duration(hours))
                        }
                        None => format!("expired at {at}"),
                    };
                    let text = format!(
                        "the certificate in {path} {when}: {so}. Renew it; the new file is loaded automatically"
                    );
                    self.events.raise("certificate_expires", what, Severity::Warning, text);
                }
            }
        }
    }
}

/// Returns whether the certificate is overdue for renewal.
fn is_late(span: Span, now: Duration) -> bool {
    let tenth = span.until.saturating_sub(span.from) / 10;
    now + tenth.min(EARLY) >= span.until
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_certificate_is_told_when_a_tenth_of_it_is_left_and_two_weeks_before_at_most() {
        let day = Duration::from_secs(24 * 3600);
        let late = |days: u32, left: u32| is_late(Span { from: day, until: day * (1 + days) }, day * (1 + days - left));
        assert!(!late(90, 10) && late(90, 9));
        assert!(!late(3650, 15) && late(3650, 14));
        assert!(late(1, 0));
    }
}
