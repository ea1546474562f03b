//! The agent's log on standard error. Logging must never block or crash the node.
//!
//! Standard error may be a file on a full disk, a closed pipe, or a pipe with a stalled reader. A failed write must not
//! panic. A blocked write must not stall the node's thread, or peers would declare the node dead. Lines therefore go to
//! a dedicated thread through a bounded queue that drops them when full. Dropped lines are counted and reported as
//! the problem `log_unwritable`.

use std::fmt::Display;
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use annulus::{Node, Severity};
use parking_lot::Mutex;

/// Capacity of the queue, in lines.
const QUEUE_CAPACITY: usize = 8192;

/// How long the process waits for queued lines when it exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to retry a write that would block.
const WRITE_RETRY_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between checks for lost lines.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long one write may block before it is reported.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// Time without lost lines after which the problem is cleared.
const CLEAR_AFTER: Duration = Duration::from_secs(60);

/// The log of this process, once the agent has started it.
static LOG: OnceLock<Log> = OnceLock::new();

/// A handle on the log; cheap to clone.
#[derive(Clone)]
pub(crate) struct Log {
    lines: SyncSender<Line>,
    lost: Arc<LostLines>,
}

enum Line {
    Text(Vec<u8>),
    /// A barrier, acknowledged once every earlier line has been written or dropped.
    Flush(Sender<()>),
}

#[derive(Default)]
struct LostLines {
    lines: AtomicU64,
    /// Why the last line was lost. Cleared by the next successful write.
    reason: Mutex<Option<String>>,
    /// When the current write started.
    writing: Mutex<Option<Instant>>,
}

impl LostLines {
    fn add(&self, reason: String) {
        self.lines.fetch_add(1, Ordering::Relaxed);
        *self.reason.lock() = Some(reason);
    }

    /// Returns the reason that lines are being lost, or are about to be.
    fn reason(&self) -> Option<String> {
        let stuck = self.writing.lock().map(|since| since.elapsed()).filter(|waits| *waits >= STALL_THRESHOLD);
        stuck
            .map(|waits| format!("a write has been blocked for {} s", waits.as_secs()))
            .or_else(|| self.reason.lock().clone())
    }
}

impl Log {
    /// Starts the writer thread and routes [`print_stderr`] through it.
    pub(crate) fn start() -> anyhow::Result<Self> {
        let (lines, waiting) = sync_channel(QUEUE_CAPACITY);
        let log = Self { lines, lost: Arc::default() };
        let lost = log.lost.clone();
        let writer = std::thread::Builder::new().name("annulus-log".to_owned());
        writer.spawn(move || write_all(&waiting, &lost)).map_err(|error| anyhow::anyhow!(no_thread(&error)))?;
        let _ = LOG.set(log.clone());
        Ok(log)
    }

    fn line(&self, text: Vec<u8>) {
        if self.lines.try_send(Line::Text(text)).is_err() {
            self.lost.add("the reader is too slow".to_owned());
        }
    }

    /// Reports lost lines as a problem of the node. Runs until the process exits.
    pub(crate) async fn watch(self, node: Node) {
        let mut seen = 0;
        let mut last_loss: Option<Instant> = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let lines = self.lost.lines.load(Ordering::Relaxed);
            let reason = self.lost.reason();
            if lines > seen || reason.is_some() {
                seen = lines;
                last_loss = Some(Instant::now());
                let reason = reason.unwrap_or_else(|| "writes have since resumed".to_owned());
                let text = format!(
                    "cannot write the log to standard error ({reason}): {lines} lines are lost, so errors may be \
                     missing from the log. Free up space, or restart the agent with a writable standard error"
                );
                node.raise_problem(annulus::ProblemCode::LogUnwritable.as_str(), "stderr", Severity::Warning, text);
            } else if last_loss.take_if(|at| at.elapsed() >= CLEAR_AFTER).is_some() {
                node.clear_problem(annulus::ProblemCode::LogUnwritable.as_str(), "stderr");
            }
        }
    }
}

/// Writes one line to standard error. Ignores write errors, because there is nowhere to report them.
pub(crate) fn print_stderr(line: &str) {
    let line = format!("{line}\n").into_bytes();
    match LOG.get() {
        Some(log) => log.line(line),
        None => drop(io::stderr().write_all(&line)),
    }
}

/// Waits briefly for queued lines to be written. Call it before the process exits.
pub(crate) fn finish() {
    let Some(log) = LOG.get() else { return };
    let end = Instant::now() + FLUSH_TIMEOUT;
    let (done, written) = channel();
    let mut mark = Line::Flush(done);
    while let Err(error) = log.lines.try_send(mark) {
        let std::sync::mpsc::TrySendError::Full(back) = error else { return };
        if Instant::now() >= end {
            return;
        }
        mark = back;
        std::thread::sleep(Duration::from_millis(10));
    }
    let _ = written.recv_timeout(end.saturating_duration_since(Instant::now()));
}

fn write_all(lines: &Receiver<Line>, lost: &LostLines) {
    while let Ok(line) = lines.recv() {
        match line {
            Line::Flush(done) => drop(done.send(())),
            Line::Text(text) => {
                *lost.writing.lock() = Some(Instant::now());
                match write(&mut io::stderr(), &text) {
                    Ok(()) => *lost.reason.lock() = None,
                    Err(error) => lost.add(error.to_string()),
                }
                *lost.writing.lock() = None;
            }
        }
    }
}

/// Like `Write::write_all`, but retries for a while if standard error is non-blocking, as a shared terminal may be.
fn write(to: &mut impl Write, mut text: &[u8]) -> io::Result<()> {
    let end = Instant::now() + WRITE_RETRY_TIMEOUT;
    while !text.is_empty() {
        match to.write(text) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => text = text.get(written..).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && Instant::now() < end => {
                std::thread::sleep(Duration::from_millis(10));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the error message for a thread that the system has refused.
pub(crate) fn no_thread(cause: &dyn Display) -> String {
    format!("cannot start a thread: {cause}. Raise the limit on tasks (ulimit -u, TasksMax, pids.max) or on memory")
}

/// The process's panic hook. The default hook would block on the standard error lock.
///
/// Exits if tokio could not start a thread. Unwinding would end only the task that needed it, or hang in the runtime.
pub(crate) fn report_panic(panic: &PanicHookInfo<'_>) {
    let message = panic.payload().downcast_ref::<String>();
    if let Some(cause) = message.and_then(|message| message.strip_prefix("OS can't spawn worker thread: ")) {
        print_stderr(&format!("annulus: {}", no_thread(&cause)));
        finish();
        std::process::exit(1);
    }

    let thread = std::thread::current();
    let name = thread.name().unwrap_or("an unnamed thread");
    let trace = std::backtrace::Backtrace::capture();
    let trace =
        if trace.status() == std::backtrace::BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
    print_stderr(&format!("annulus: in {name}: {panic}{trace}"));
}

/// The writer for the log formatter. It never fails: on an error the formatter would write to standard error itself,
/// and panic if that failed too.
pub(crate) struct LineWriter(Log);

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.line(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> tracing_subscriber::fmt::MakeWriter<'a> for Log {
    type Writer = LineWriter;

    fn make_writer(&'a self) -> LineWriter {
        LineWriter(self.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer that accepts a few bytes at a time and fails when it is full.
    struct Small(Vec<u8>, usize);

    impl Write for Small {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let room = (self.1 - self.0.len()).min(3).min(bytes.len());
            if room == 0 {
                return Err(io::Error::other("no space left on device"));
            }
            self.0.extend_from_slice(&bytes[..room]);
            Ok(room)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_is_written_whole_or_its_loss_is_reported() {
        let mut small = Small(Vec::new(), 10);
        assert!(write(&mut small, b"seven..").is_ok());
        assert!(write(&mut small, b"seven..").is_err());
        assert_eq!(small.0, b"seven..sev");
    }

    #[test]
    fn full_log_queue_drops_and_counts_lines_without_blocking() {
        let (lines, waiting) = sync_channel(2);
        let log = Log { lines, lost: Arc::default() };
        for _ in 0..5 {
            assert!(LineWriter(log.clone()).write_all(b"line\n").is_ok());
        }
        assert_eq!(log.lost.lines.load(Ordering::Relaxed), 3);
        drop(waiting);
    }
}
