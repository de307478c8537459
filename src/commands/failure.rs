//! How a command fails, and the exit codes that scripts and service managers see.

use ottla_config::sources::builder::StartupConfigError;

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// One line for each thing that is wrong.
    #[error("the configuration is wrong: {}", .0.join("; "))]
    Config(Vec<String>),
    /// A disk is full, fails or is read-only.
    #[error("{0}")]
    Disk(String),
    /// The data directories are damaged, incomplete, too old, or belong to another node.
    #[error("{0}")]
    Data(String),
    /// Another process uses the data directory.
    #[error("{0}")]
    Locked(String),
    /// The problems that `storage info` found, one line for each.
    #[error("{}", .0.join("; "))]
    Problems(Vec<String>),
    /// A broker refused, or none answered.
    #[error("{line}")]
    Request { code: u8, line: String },
    /// Some of several operations have failed.
    #[error("{}", lines.join("; "))]
    Several { code: u8, lines: Vec<String> },
    /// The command line lacks something.
    #[error("{0}")]
    Usage(String),
    /// The reader of standard output has closed it.
    #[error("standard output was closed")]
    OutputClosed,
    #[error("{0}")]
    Other(String),
}

impl Failure {
    /// EX_CONFIG, EX_IOERR, EX_DATAERR and EX_TEMPFAIL of sysexits.h; what brokers refused has codes of its own
    /// (`refusal.rs`), and everything else has 1.
    pub fn code(&self) -> u8 {
        match self {
            Failure::Config(_) => 78,
            Failure::Disk(_) => 74,
            Failure::Data(_) => 65,
            Failure::Locked(_) => 75,
            Failure::Request { code, .. } | Failure::Several { code, .. } => *code,
            Failure::Usage(_) => 2,
            Failure::OutputClosed => 0,
            Failure::Problems(_) | Failure::Other(_) => 1,
        }
    }

    pub fn lines(&self) -> Vec<String> {
        match self {
            Failure::Config(lines) | Failure::Problems(lines) | Failure::Several { lines, .. } => {
                lines.clone()
            }
            Failure::OutputClosed => Vec::new(),
            Failure::Disk(line)
            | Failure::Data(line)
            | Failure::Locked(line)
            | Failure::Usage(line)
            | Failure::Request { line, .. }
            | Failure::Other(line) => vec![line.clone()],
        }
    }
}

impl From<StartupConfigError> for Failure {
    fn from(error: StartupConfigError) -> Failure {
        Failure::Config(vec![error.to_string()])
    }
}

impl From<Vec<StartupConfigError>> for Failure {
    fn from(errors: Vec<StartupConfigError>) -> Failure {
        Failure::Config(errors.iter().map(|error| error.to_string()).collect())
    }
}
