//! Priorities for systemd's journal, which takes a prefix such as `<4>` off each line that it gets.

use std::io::{self, Write};
use std::sync::LazyLock;

use ottla_commands::output::Output;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Whether standard error leads to the journal. A process also inherits `JOURNAL_STREAM` if its
/// output is redirected, so the device and the inode in that variable must match.
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(io::stderr())
        .is_ok_and(|file| stream == format!("{}:{}", file.st_dev, file.st_ino))
});

/// What a line of this level begins with on standard error. Empty outside of the journal.
pub fn prefix(level: Level) -> &'static str {
    match level {
        _ if !*IS_JOURNAL => "",
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

/// Standard error for the log, with the prefix of each line's level.
pub struct PrioritizedOutput;

/// Each write is one line.
pub struct LineWriter {
    prefix: &'static str,
}

impl MakeWriter<'_> for PrioritizedOutput {
    type Writer = LineWriter;

    fn make_writer(&self) -> LineWriter {
        LineWriter { prefix: "" }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> LineWriter {
        LineWriter { prefix: prefix(*event.level()) }
    }
}

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        Output.write_all(&[self.prefix.as_bytes(), line].concat())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Output.flush()
    }
}
