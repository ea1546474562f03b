//! Waits for a condition on a node's published state.

use crate::actors::diagnostics::exit::{Exit, ended};
use crate::task::watch;

/// Waits until `check` returns a value. Calls it immediately, and again after each published update.
///
/// # Errors
/// Returns the node's [`Exit`] if the node shuts down first.
pub(super) async fn until<N, T>(
    mut published: watch::Receiver<N>,
    mut exit: watch::Receiver<Option<Exit>>,
    check: impl Fn() -> Option<T>,
) -> Result<T, Exit> {
    loop {
        if let Some(found) = check() {
            return Ok(found);
        }
        tokio::select! {
            biased;
            Ok(()) = published.changed() => {}
            exit = ended(&mut exit) => return Err(exit),
        }
    }
}
