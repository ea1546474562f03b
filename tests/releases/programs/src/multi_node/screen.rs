//! Terminal output.

use std::io::{IsTerminal, Write};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use serde::Serialize;

/// The result of a run. `--output json` prints this structure.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    pub nodes: usize,
    pub phase: String,
    pub lookups: u64,
    pub lookups_failed: u64,
    pub cas: u64,
    pub cas_failed: u64,
    pub owners_changed_by_flip: u64,
    pub instances_lost: u64,
    /// Whether both stores were equal on every node before each flip.
    pub parity_before_flip: bool,
    /// The fraction of the key space, from 0 to 1, whose owner a flip would have changed.
    pub ownership_delta: f64,
    pub flip_ms_max: u64,
    /// Time from the rollback request until the last node read the old store again.
    pub rollback_ms: u64,
    /// The highest number of keys waiting to be mirrored on one node.
    pub outbox_max: u64,
    pub detect_ms: u64,
    pub actor_restarts: u64,
    /// Time from the stop of all nodes until the ring was complete again.
    pub cold_start_ms: Option<u64>,
    pub entries_removed: u64,
    pub keys_deleted: u64,
    /// The number of removed entries and deleted keys that a node read again.
    pub removals_undone: u64,
    pub lost_writes: u64,
}

impl Summary {
    /// Returns whether the migration finished with no failures or losses.
    pub fn succeeded(&self) -> bool {
        let zeros = [
            self.lookups_failed,
            self.cas_failed,
            self.owners_changed_by_flip,
            self.instances_lost,
            self.lost_writes,
            self.removals_undone,
        ];
        let same = self.parity_before_flip && self.ownership_delta == 0.0;
        let worked = [self.lookups, self.cas, self.entries_removed, self.keys_deleted].iter().all(|count| *count > 0);
        zeros.iter().all(|count| *count == 0) && same && worked && self.phase == "done"
    }
}

/// Returns a check mark or a cross. `Screen::log` colours them on a terminal.
pub const fn mark(good: bool) -> &'static str {
    if good { "✓" } else { "✗" }
}

/// Prints progress. In JSON mode it prints only the summary.
#[derive(Clone)]
pub struct Screen {
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    json: bool,
    tty: bool,
    started: Instant,
    status_shown: bool,
}

impl Screen {
    pub fn new(json: bool) -> Self {
        let tty = std::io::stdout().is_terminal();
        Self { inner: Arc::new(Mutex::new(Inner { json, tty, started: Instant::now(), status_shown: false })) }
    }

    /// Prints a heading.
    pub fn heading(&self, title: &str) {
        self.line(|inner| {
            if inner.tty {
                format!("\n\x1b[1;36m── {title} ──\x1b[0m")
            } else {
                format!("\n── {title} ──")
            }
        });
    }

    /// Prints a line with the elapsed time.
    pub fn log(&self, text: &str) {
        self.line(|inner| {
            let line = format!("{:6.1}s  {text}", inner.started.elapsed().as_secs_f64());
            if inner.tty {
                line.replace(mark(true), "\x1b[32m✓\x1b[0m").replace(mark(false), "\x1b[31m✗\x1b[0m")
            } else {
                line
            }
        });
    }

    /// Prints the status line. On a terminal it replaces the previous one.
    pub fn status(&self, text: &str) {
        let Ok(mut inner) = self.inner.lock() else { return };
        if inner.json {
            return;
        }
        let line = format!("{:6.1}s  {text}", inner.started.elapsed().as_secs_f64());
        if inner.tty {
            print!("\r\x1b[2K\x1b[2m{line}\x1b[0m");
            let _ = std::io::stdout().flush();
            inner.status_shown = true;
        } else {
            println!("{line}");
        }
    }

    /// Prints the summary.
    pub fn summary(&self, summary: &Summary) {
        let json = self.inner.lock().map(|inner| inner.json).unwrap_or(true);
        if json {
            println!("{}", serde_json::to_string(summary).unwrap_or_default());
            return;
        }
        self.heading("summary");
        let must_be_zero = |count: u64| if count == 0 { "0".to_owned() } else { format!("{count}  ← must be 0") };
        let rows = [
            ("nodes", summary.nodes.to_string()),
            ("lookups", summary.lookups.to_string()),
            ("lookups failed", must_be_zero(summary.lookups_failed)),
            ("compare-and-swaps", summary.cas.to_string()),
            ("compare-and-swaps failed", must_be_zero(summary.cas_failed)),
            ("owners changed by the flip", must_be_zero(summary.owners_changed_by_flip)),
            ("instances lost", must_be_zero(summary.instances_lost)),
            ("acknowledged writes lost", must_be_zero(summary.lost_writes)),
            ("entries removed", summary.entries_removed.to_string()),
            ("keys deleted", summary.keys_deleted.to_string()),
            ("removals undone", must_be_zero(summary.removals_undone)),
            ("stores before the flip", if summary.parity_before_flip { "equal" } else { "NOT EQUAL" }.to_owned()),
            ("ownership difference", format!("{:.2} %", 100.0 * summary.ownership_delta)),
            ("slowest flip", format!("{} ms", summary.flip_ms_max)),
            ("rollback", format!("{} ms", summary.rollback_ms)),
            ("largest mirror outbox", format!("{} keys", summary.outbox_max)),
            ("killed node detected by all", format!("after {} ms", summary.detect_ms)),
            ("actors restarted", summary.actor_restarts.to_string()),
            ("start after a full stop", summary.cold_start_ms.map_or("skipped".to_owned(), |ms| format!("{ms} ms"))),
        ];
        for (what, value) in rows {
            println!("  {what:<28} {value}");
        }
        println!(
            "\n{}",
            if summary.succeeded() { "Success: nothing was lost." } else { "FAILED: see the counts above." }
        );
    }

    fn line(&self, make: impl FnOnce(&Inner) -> String) {
        let Ok(mut inner) = self.inner.lock() else { return };
        if inner.json {
            return;
        }
        if std::mem::take(&mut inner.status_shown) {
            print!("\r\x1b[2K");
        }
        println!("{}", make(&inner));
    }
}
