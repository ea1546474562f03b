//! Makes connections fail with an error that names DNS while DNS does not respond.
//!
//! The system's resolver can wait for a minute. A caller's timeout ends sooner, and its error blames the server. A
//! plain timeout on lookups would break hosts whose DNS is only slow, so the first lookups may take any time.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::task;

/// DNS counts as silent after this time without a response. The system's resolver repeats a lost query after 5 s.
const MAX_SILENCE: Duration = Duration::from_secs(8);

/// The wait for a lookup while DNS is silent. It is also the interval between such lookups, since each blocks a thread.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks whether DNS responds to the lookups of one host. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct SilentDns(Arc<Mutex<Option<Unanswered>>>);

/// The start times of the lookups since the last response.
struct Unanswered {
    first: Instant,
    last: Instant,
}

impl SilentDns {
    /// Runs `lookup`, which must do nothing until it is polled. Fails early if DNS is silent.
    pub(super) async fn run(
        self,
        host: &str,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let no_response = || {
            let text = format!("DNS does not respond for {host}; check that this host can reach its name servers");
            io::Error::new(io::ErrorKind::TimedOut, text)
        };
        let now = Instant::now();
        let is_silent = {
            let mut state = self.0.lock();
            let unanswered = state.get_or_insert(Unanswered { first: now, last: now });
            let is_silent = now >= unanswered.first + MAX_SILENCE;
            if is_silent && now < unanswered.last + RETRY_TIMEOUT {
                return Err(no_response());
            }
            unanswered.last = now;
            is_silent
        };

        // The task outlives its caller, so that a late response also ends the silence.
        let running = task::spawn(async move {
            let result = lookup.await;
            // A late error is the resolver's own timeout.
            if result.is_ok() || now.elapsed() < RETRY_TIMEOUT {
                *self.0.lock() = None;
            }
            result
        });
        if is_silent {
            tokio::time::timeout(RETRY_TIMEOUT, running).await.map_err(|_| no_response())??
        } else {
            running.await?
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the error of a lookup that has `result` after `seconds`, for a caller that waits for 20 s.
    async fn error_of(dns: &SilentDns, seconds: u64, result: Result<(), &'static str>) -> Option<String> {
        let lookup = async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            result.map(|()| Vec::new()).map_err(io::Error::other)
        };
        match tokio::time::timeout(Duration::from_secs(20), dns.clone().run("consul", lookup)).await {
            Ok(result) => result.err().map(|error| error.to_string()),
            Err(_) => Some("the caller's timeout".to_owned()),
        }
    }

    fn names_dns(error: Option<String>) -> bool {
        error.is_some_and(|text| text.starts_with("DNS does not respond for consul"))
    }

    #[tokio::test(start_paused = true)]
    async fn silent_dns_is_named_until_it_responds_again() {
        let dns = SilentDns::default();
        assert!(error_of(&dns, 60, Err("timed out")).await.is_some());
        for _ in 0..100 {
            assert!(names_dns(error_of(&dns, 60, Err("timed out")).await));
        }
        let (first, second) = tokio::join!(biased; error_of(&dns, 60, Err("timed out")), error_of(&dns, 0, Ok(())));
        assert!(names_dns(first) && names_dns(second), "only one lookup starts in each interval");
        assert_eq!(error_of(&dns, 0, Ok(())).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_dns_works_also_after_a_silence_or_an_unknown_name() {
        let dns = SilentDns::default();
        assert_eq!(error_of(&dns, 0, Err("unknown name")).await.as_deref(), Some("unknown name"));
        tokio::time::sleep(MAX_SILENCE).await;
        assert_eq!(error_of(&dns, 15, Ok(())).await, None);

        assert!(error_of(&dns, 60, Err("timed out")).await.is_some());
        assert!(names_dns(error_of(&dns, 15, Ok(())).await));
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert_eq!(error_of(&dns, 15, Ok(())).await, None);
    }
}
