//! The open browser sessions of a node.
//!
//! The node holds them, not its HTTP API, because a server such as actix-web creates one API for each worker.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Maximum sessions. One more login ends the oldest.
const MAX_SESSIONS: usize = 1024;

/// The sessions, oldest first.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<VecDeque<Session>>);

struct Session {
    id: String,
    /// The expiry time, in seconds since the Unix epoch.
    until: i64,
    ended: CancellationToken,
}

impl Sessions {
    pub(crate) fn begin(&self, id: String, until: i64) {
        let mut sessions = self.0.lock();
        if sessions.len() >= MAX_SESSIONS
            && let Some(oldest) = sessions.pop_front()
        {
            oldest.ended.cancel();
        }
        sessions.push_back(Session { id, until, ended: CancellationToken::new() });
    }

    /// If the session is open at `unix_secs`, returns a token that is cancelled when the session is ended.
    pub(crate) fn find(&self, id: &str, unix_secs: i64) -> Option<CancellationToken> {
        let sessions = self.0.lock();
        let session = sessions.iter().find(|session| session.id == id && session.until > unix_secs)?;
        Some(session.ended.clone())
    }

    pub(crate) fn end(&self, id: &str) {
        let mut sessions = self.0.lock();
        if let Some(session) = sessions.iter().position(|session| session.id == id).and_then(|at| sessions.remove(at)) {
            session.ended.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_login_beyond_the_limit_ends_the_oldest_session() {
        let sessions = Sessions::default();
        (0..MAX_SESSIONS).for_each(|number| sessions.begin(number.to_string(), 1));
        let oldest = sessions.find("0", 0).unwrap();
        sessions.begin("new".to_owned(), 1);
        assert!(oldest.is_cancelled() && sessions.find("0", 0).is_none());
        assert!(sessions.find("1", 0).is_some() && sessions.find("new", 0).is_some());
    }
}
