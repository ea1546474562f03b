//! Compares the rooms and their bills with the posts that were confirmed to clients.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::SHARDS;
use super::fleet::{Fleet, GATEWAY};
use super::room::Do;

/// The damage that an episode may cause. The default is none.
#[derive(Default)]
pub(super) struct Allowed {
    /// The shards whose node died or was cut off, or that panicked, could not be decoded or exceeded a limit.
    pub(super) shards: Vec<u32>,
    /// The tells that exceeded a limit.
    pub(super) posts: Vec<u64>,
    pub(super) failed_calls: bool,
    /// The report of the leave that caused the loss.
    pub(super) leave_report: Option<String>,
}

impl Allowed {
    pub(super) fn failed_calls() -> Self {
        Self { failed_calls: true, ..Self::default() }
    }

    pub(super) fn loss_of(shards: Vec<u32>) -> Self {
        Self { shards, ..Self::failed_calls() }
    }
}

fn names(report: &str, shard: u32) -> bool {
    let name = format!("shard {shard}");
    report.split(&name).skip(1).any(|rest| !rest.starts_with(|next: char| next.is_ascii_digit()))
}

impl Fleet {
    pub(super) fn audit(&mut self, allowed: &Allowed) {
        let table = self.table(GATEWAY);
        let rooms = self.cluster.run(join_all((0..SHARDS).map(|shard| table.ask_shard(shard, Do::Bill))));
        let reported = self.problems("shard_state_lost");
        self.log(format!("reported: {reported:?}"));

        let mut record = self.world.lock();
        assert!(record.violations.is_empty(), "{:?}", record.violations);
        for (shard, posts) in (0..).zip(rooms) {
            let posts = posts.unwrap().unwrap();
            let present: BTreeSet<u64> = posts.iter().copied().collect();
            assert!(present.len() == posts.len(), "shard {shard} has a post twice: {posts:?}");
            assert!(present.is_subset(&record.billed), "shard {shard} has a post that was never billed");

            let confirmed = record.confirmed.entry(shard).or_default();
            let lost: Vec<_> = confirmed.difference(&present).collect();
            if let Some(first) = lost.first() {
                let loss = format!("shard {shard} lost {} of {} posts, first {first}", lost.len(), confirmed.len());
                let is_allowed =
                    allowed.shards.contains(&shard) || lost.iter().all(|post| allowed.posts.contains(post));
                assert!(is_allowed, "{loss}, without a reason");
                assert!(names(&reported, shard), "{loss}, but the nodes report only {reported:?}");
                if let Some(report) = &allowed.leave_report {
                    assert!(names(report, shard), "{loss}, but the leave reports only {report:?}");
                }
            }
            *confirmed = present;
        }

        let failed = std::mem::take(&mut record.failed_calls);
        assert!(allowed.failed_calls || failed.is_empty(), "{} calls failed, first: {}", failed.len(), failed[0]);
        self.may_report_loss |= !allowed.shards.is_empty() || !allowed.posts.is_empty();
        assert!(self.may_report_loss || reported.is_empty(), "nothing was lost, but the nodes report {reported:?}");
    }
}
