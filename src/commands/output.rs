//! Writes to standard error from a thread of its own, so that the broker never waits for its reader.

use std::io::{self, Write};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;

use tracing::warn;

use super::failure::Failure;

/// Lines that wait to be written. More are dropped and counted.
const LINES_MAX: usize = 4096;
/// How long the end of the process waits for its last lines.
const FINISH_MAX: Duration = Duration::from_secs(1);

static LINES: LazyLock<SyncSender<Line>> = LazyLock::new(|| {
    let (lines, waiting) = mpsc::sync_channel(LINES_MAX);
    thread::spawn(|| write_all(waiting));
    lines
});
static DROPPED: AtomicU64 = AtomicU64::new(0);

enum Line {
    Text(Vec<u8>),
    /// Everything before it is written.
    Last(SyncSender<()>),
}

fn write_all(waiting: Receiver<Line>) {
    for line in waiting {
        match line {
            // There is no other place to report that standard error fails.
            Line::Text(text) => drop(io::stderr().write_all(&text)),
            Line::Last(written) => drop(written.try_send(())),
        }
        let dropped = DROPPED.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            warn!(dropped, "log lines dropped: standard error was not read in time");
        }
    }
}

pub fn print_line(line: &str) {
    send(format!("{line}\n").into());
}

pub fn warn(line: &str) {
    print_line(&format!("warning: {}", super::escape::visible(line)));
}

/// Writes to standard output, and waits for its reader.
pub fn print_data(text: &str) -> Result<(), Failure> {
    writeln!(io::stdout(), "{text}")
        .map_err(|error| Failure::Other(format!("standard output cannot be written: {error}")))
}

fn send(text: Vec<u8>) {
    if LINES.try_send(Line::Text(text)).is_err() {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits until the lines so far are written, but not long. To be called before the process ends.
pub fn finish() {
    let (written, is_written) = mpsc::sync_channel(1);
    if LINES.try_send(Line::Last(written)).is_ok() {
        let _ = is_written.recv_timeout(FINISH_MAX);
    }
}

/// Each write is one line.
pub struct Output;

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        send(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
