//! The node on which the procedures run.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::clock::Now;
use crate::rows::Rule;
use crate::rows::decisions::upkeep::Standing;
use crate::rows::model::layout::Replication;
use crate::rows::model::message::{Request, Response, Target};
use crate::rows_status::RowsStatus;

/// The fixed settings of one set of rows on one node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The name of the ring.
    pub ring: String,
    /// The name of the rows.
    pub name: String,
    /// The ring's settings on this node.
    pub replication: Replication,
    /// Whether an instance founds the first layout without an operator.
    pub founds_by_itself: bool,
}

/// The time, the tasks, the network and the ring, as the procedures see them.
pub trait Host: Send + Sync {
    /// Returns the current time.
    fn now(&self) -> Now;

    /// Returns a random number. It differs between processes, because disk ids come from it.
    fn random(&self) -> u64;

    /// Returns a future that ends after `duration`.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Runs `work` to its end, unless the process ends first.
    fn spawn(&self, work: BoxFuture<'static, ()>);

    /// Passes a request to [`Rows::serve`](super::Rows::serve) on an instance, which may be this one. Fails with the
    /// cause after `timeout`, or earlier.
    fn send(&self, to: &Target, request: Request, timeout: Duration) -> BoxFuture<'static, Result<Response, String>>;

    /// Returns the ids of the ring's instances in any state but LEFT, or `None` while this node has not read the ring
    /// from its fleet.
    fn ring(&self) -> Option<BTreeSet<String>>;

    /// Returns this node's entry in the ring.
    fn standing(&self) -> Standing;

    /// Takes the status after a survey.
    fn publish(&self, status: RowsStatus);

    /// Logs an event that an operator should know of.
    fn warn(&self, text: &str);

    /// Returns whether a message from the current task would continue a trace on its receiver.
    fn is_traced(&self) -> bool {
        false
    }

    /// Returns whether a test leaves out the comparison in the background, which would hide faults of other repairs.
    fn omits_background_comparison(&self) -> bool {
        false
    }

    /// Returns whether a test leaves out a rule.
    fn omits(&self, _: Rule) -> bool {
        false
    }
}
