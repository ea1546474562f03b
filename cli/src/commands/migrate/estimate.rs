//! The size of the data in a plan, whether it fits, and the time that the migration takes.

use std::time::Duration;

use annulus::http::types::GuideOrder;
use annulus::internal::Inventory;
use annulus::migration::Stage;
use annulus_core::plural::count;
use indicatif::HumanBytes;
use serde::Serialize;

use super::progress;
use super::waits::UsualWaits;
use crate::client::Client;
use crate::output::escape;

/// Estimated duration of a step: three decisions, each acknowledged by every node.
const STEP_DURATION: Duration = Duration::from_secs(3);

/// How long the stores must be equal before the new store counts as complete.
const PARITY_DURATION: Duration = Duration::from_secs(10);

/// Both fields are `None` for a plan that starts after the flip or leads back.
#[derive(Debug, Default, Serialize)]
pub(super) struct Estimate {
    pub(super) inventory: Option<Inventory>,
    pub(super) inventory_error: Option<String>,
}

impl Estimate {
    pub(super) async fn fetch(client: &Client) -> Self {
        match progress::get::<Inventory>(client, "/api/v1/migration/inventory").await {
            Ok(inventory) => Self { inventory: Some(Inventory::clone(&inventory)), inventory_error: None },
            Err(error) => Self { inventory: None, inventory_error: Some(format!("{error:#}")) },
        }
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.inventory.as_ref().is_some_and(|inventory| inventory.fits == Some(false))
    }

    /// Estimates how long `steps` take if the gates need only their usual `waits`. `compared` is the duration of the
    /// plan's own comparison, if it made one.
    pub(super) fn duration(
        &self,
        steps: &[Stage],
        order: &GuideOrder,
        waits: &UsualWaits,
        compared: Option<Duration>,
        is_copied: bool,
    ) -> Duration {
        let measured = self.inventory.as_ref();
        let compare = compared.unwrap_or_else(|| Duration::from_millis(measured.map_or(0, |data| data.compare_ms)));
        let copy = Duration::from_millis(measured.filter(|_| !is_copied).map_or(0, |data| data.copy_ms));
        // After its flip, a node reads all keys for a backfill and for a comparison.
        let after_flip = 2 * compare;

        let work = |stage: &Stage| match stage {
            Stage::Wired => compare,
            Stage::Shadow if !order.back => copy + compare + PARITY_DURATION,
            // A canary's soak begins after its backfill.
            Stage::Flipped if !order.canary.is_empty() => {
                compare + Duration::from_millis(order.soak_ms.unwrap_or(GuideOrder::SOAK_MS))
            }
            Stage::Sealed if steps.contains(&Stage::Flipped) => after_flip + compare,
            Stage::Sealed => compare,
            _ => Duration::ZERO,
        };

        let mut elapsed = Duration::ZERO;
        let mut mirrored_at = Duration::ZERO;
        for stage in steps {
            // The waits before the flip run alongside the earlier steps.
            let opens_at = match stage {
                Stage::Dual => waits.beacon,
                Stage::Flipped => waits.steady.max(mirrored_at + waits.heartbeat),
                _ => Duration::ZERO,
            };
            elapsed = elapsed.max(opens_at) + STEP_DURATION + Duration::from_secs(work(stage).as_secs());
            if *stage == Stage::Dual {
                mirrored_at = elapsed;
            }
        }
        elapsed
    }

    pub(super) fn text(&self) -> String {
        if let Some(error) = &self.inventory_error {
            return format!("data: its size, and whether it fits the new store, are UNKNOWN: {}\n", escape(error));
        }
        let Some(Inventory { to, keys, bytes, unreadable, capacity, fits, .. }) = &self.inventory else {
            return String::new();
        };

        let mut text = format!("data: {}, {}", count(keys, "key"), HumanBytes(*bytes));
        if *unreadable > 0 {
            text += &format!(" without {} that cannot be read", count(unreadable, "key"));
        }

        let limits = match capacity {
            Some(capacity) => {
                format!("it has room for {} and {}", count(capacity.keys, "key"), HumanBytes(capacity.bytes))
            }
            None => "check its free space yourself".to_owned(),
        };
        text + &match fits {
            Some(true) => format!("\nthe data fits {to}: {limits}\n"),
            Some(false) => format!(
                "\nthe data DOES NOT FIT {to}: {limits}. Raise memberlist.max_keys or memberlist.max_bytes on all \
                 nodes\n"
            ),
            None => format!("\nwhether the data fits {to} in total is unknown: {limits}\n"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO_FLIP: &[Stage] = &[Stage::Dual, Stage::Shadow, Stage::Flipped];

    fn seconds(steps: &[Stage], waits: &UsualWaits) -> u64 {
        Estimate::default().duration(steps, &GuideOrder::to(Stage::Flipped), waits, None, false).as_secs()
    }

    #[test]
    fn the_waits_before_the_flip_overlap_with_earlier_steps_and_each_other() {
        assert_eq!(seconds(TO_FLIP, &UsualWaits::default()), 19);
        let rested = UsualWaits {
            beacon: Duration::from_secs(10),
            heartbeat: Duration::from_secs(15),
            steady: Duration::from_secs(5),
        };
        assert_eq!(seconds(TO_FLIP, &rested), 31);
        let restarted = UsualWaits { steady: Duration::from_secs(120), ..rested };
        assert_eq!(seconds(TO_FLIP, &restarted), 123);
        assert_eq!(seconds(&[Stage::Dual], &restarted), 13);
    }
}
