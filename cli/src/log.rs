//! The log of the agent on standard error, which must never harm the node.
//!
//! Standard error may be a full disk, or a pipe that nobody reads any more, or that nobody reads just now. An error of
//! a write must not become a panic, and a write that waits must not hold up the node's thread: others would declare it
//! dead. So lines are handed to a thread of their own, through a queue that drops what it has no room for. What is lost
//! is counted, and reported as the problem `log_unwritable`.

use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use annulus::{Node, Severity};
use parking_lot::Mutex;

/// Lines that may wait for a reader.
const WAITING: usize = 8192;

/// How long the end of the process waits for lines that were not written yet.
const LAST_LINES: Duration = Duration::from_secs(1);

/// How long a write that would block is tried.
const FULL_FOR: Duration = Duration::from_secs(1);

/// How often it is looked whether lines were lost.
const LOOK: Duration = Duration::from_secs(1);

/// How long one line may wait for a reader until that is reported.
const STUCK: Duration = Duration::from_secs(5);

/// How long nothing must have been lost before that counts as over.
const OVER_AFTER: Duration = Duration::from_secs(60);

/// The log of this process, once the agent has started it.
static LOG: OnceLock<Log> = OnceLock::new();

/// A handle on the log; cheap to clone.
#[derive(Clone)]
pub(crate) struct Log {
    lines: SyncSender<Line>,
    lost: Arc<Lost>,
}

enum Line {
    Text(Vec<u8>),
    /// Answered when everything before it is written, or lost.
    UpToHere(Sender<()>),
}

#[derive(Default)]
struct Lost {
    lines: AtomicU64,
    /// Why the last line was lost; nothing when the one after it was written.
    reason: Mutex<Option<String>>,
    /// Since when the line that is being written has been.
    writing: Mutex<Option<Instant>>,
}

impl Lost {
    fn add(&self, reason: String) {
        self.lines.fetch_add(1, Ordering::Relaxed);
        *self.reason.lock() = Some(reason);
    }

    /// Why lines are lost, or soon will be.
    fn reason(&self) -> Option<String> {
        let stuck = self.writing.lock().map(|since| since.elapsed()).filter(|waits| *waits >= STUCK);
        stuck
            .map(|waits| format!("its reader has taken nothing for {} s", waits.as_secs()))
            .or_else(|| self.reason.lock().clone())
    }
}

impl Log {
    /// Starts the thread that writes. From now on [`complain`] goes through it, and so do panics.
    pub(crate) fn start() -> io::Result<Self> {
        let (lines, waiting) = sync_channel(WAITING);
        let log = Self { lines, lost: Arc::default() };
        let lost = log.lost.clone();
        std::thread::Builder::new().name("annulus-log".to_owned()).spawn(move || write_all(&waiting, &lost))?;
        let _ = LOG.set(log.clone());
        // The hook of the standard library waits for whoever is writing to standard error.
        std::panic::set_hook(Box::new(report_panic));
        Ok(log)
    }

    fn line(&self, text: Vec<u8>) {
        if self.lines.try_send(Line::Text(text)).is_err() {
            self.lost.add("nobody reads it fast enough".to_owned());
        }
    }

    /// Shows as a problem of the node what is lost, for as long as the process runs.
    pub(crate) async fn watch(self, node: Node) {
        let mut seen = 0;
        let mut last_loss: Option<Instant> = None;
        loop {
            tokio::time::sleep(LOOK).await;
            let lines = self.lost.lines.load(Ordering::Relaxed);
            let reason = self.lost.reason();
            if lines > seen || reason.is_some() {
                (seen, last_loss) = (lines, Some(Instant::now()));
                let reason = reason.unwrap_or_else(|| "it was written again since".to_owned());
                let text = format!(
                    "standard error, where the log goes, does not take it ({reason}): {lines} lines are lost, and \
                     whoever reads the log sees nothing of what goes wrong; make room there, or start the agent with a log \
                     that can be written"
                );
                node.raise_problem("log_unwritable", "stderr", Severity::Warning, text);
            } else if last_loss.take_if(|at| at.elapsed() >= OVER_AFTER).is_some() {
                node.clear_problem("log_unwritable", "stderr");
            }
        }
    }
}

/// One line on standard error, for people. What cannot be written is left out: there is nowhere to report it.
pub(crate) fn complain(line: &str) {
    let line = format!("{line}\n").into_bytes();
    match LOG.get() {
        Some(log) => log.line(line),
        None => drop(io::stderr().write_all(&line)),
    }
}

/// Waits for the lines that were not written yet, but not for long: before the process ends.
pub(crate) fn finish() {
    let Some(log) = LOG.get() else { return };
    let end = Instant::now() + LAST_LINES;
    let (done, written) = channel();
    let mut mark = Line::UpToHere(done);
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

fn write_all(lines: &Receiver<Line>, lost: &Lost) {
    while let Ok(line) = lines.recv() {
        match line {
            Line::UpToHere(done) => drop(done.send(())),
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

/// As `write_all`, but waits a while where standard error was set not to block, as a terminal that others use may be.
fn write(to: &mut impl Write, mut text: &[u8]) -> io::Result<()> {
    let end = Instant::now() + FULL_FOR;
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

fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("a thread without a name");
    let trace = std::backtrace::Backtrace::capture();
    let trace =
        if trace.status() == std::backtrace::BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
    complain(&format!("annulus: in {name}: {panic}{trace}"));
}

/// What the log's formatter writes a line into. Writing never fails, or the formatter would complain on standard error
/// itself, and panic when it cannot.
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

    /// Takes a few bytes at a time, then fails.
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
    fn what_nobody_writes_is_lost_counted_and_does_not_block() {
        let (lines, waiting) = sync_channel(2);
        let log = Log { lines, lost: Arc::default() };
        for _ in 0..5 {
            assert!(LineWriter(log.clone()).write_all(b"line\n").is_ok());
        }
        assert_eq!(log.lost.lines.load(Ordering::Relaxed), 3);
        drop(waiting);
    }
}
