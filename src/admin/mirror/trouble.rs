//! What keeps a mirror from going on, in the words that operators read. Pure.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::mirror::NO_MIRROR;

use crate::Error;

const WAYS_OUT: &str =
    "Keep the copy with `ottla mirror failover`, or delete it, and the mirror copies it again";

pub(super) const SLOWED_BY_QUOTA: &str = "a quota of the source slows the copy. Raise it for the mirror's user if the lag does not shrink";

/// Why a partition is not copied.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Trouble {
    #[error(transparent)]
    Stopped(#[from] Stop),
    #[error(transparent)]
    Failed(#[from] Failed),
}

/// The source does not continue the copy. The copy stays as it is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    #[error("it mirrors cluster {0}, and the source is another one. Check --from. {WAYS_OUT}")]
    OtherCluster(String),
    #[error("the topic was deleted and created again at the source. {WAYS_OUT}")]
    OtherTopic,
    #[error("the source has no such topic, or its user lacks Read on it. {WAYS_OUT}")]
    NoTopic,
    #[error(
        "the source has no such topic any more. `promote` and `failover` keep the copy as it is"
    )]
    Deleted,
    #[error(
        "the copy has {here} partitions, and its source only {at_source}. Add them at the source, too, unless its topic is a new one. {WAYS_OUT}"
    )]
    MorePartitions { at_source: usize, here: usize },
    #[error(
        "the source has other records at offset {offset}: it was truncated, or created again. {WAYS_OUT}"
    )]
    OtherRecords { offset: i64 },
    #[error(
        "the source ends at {source_end}, before the copy at {copy_end}: it was truncated, or created again. {WAYS_OUT}"
    )]
    EndsEarly { source_end: i64, copy_end: i64 },
    #[error(
        "the source has deleted the offsets from {copy_end} to {next} before they were copied. `ottla mirror run --accept-loss` goes on behind them. {WAYS_OUT}"
    )]
    RecordsDeleted { copy_end: i64, next: i64 },
    #[error(
        "the source has compacted offset {offset}, and the last round is older than delete.retention.ms, so tombstones may have been missed. Raise that option at the source above the time of a whole copy. {WAYS_OUT}"
    )]
    TombstonesMissed { offset: i64 },
    #[error(
        "the source has records of format 0 or 1 at offset {offset}. Let retention remove them there, and delete the copy. Or end the mirror with `ottla mirror failover`, and copy the topic with MirrorMaker"
    )]
    OldFormat { offset: i64 },
    #[error("a batch of the source begins before offset {offset}, and ends behind it. {WAYS_OUT}")]
    Straddles { offset: i64 },
    #[error(
        "the source has a corrupt batch at offset {offset}: {why}. Let another replica lead the partition there"
    )]
    Corrupt { offset: i64, why: String },
}

/// A request has failed, or a command has refused.
#[derive(Clone, Debug, thiserror::Error)]
pub struct Failed {
    step: Step,
    /// The topic, partition or group.
    subject: Option<String>,
    pub error: Arc<Error>,
    /// The broker reads no request of this connection for so long, because of a quota.
    pub(super) muted_for: Duration,
}

/// What the mirror does, and the right that it needs for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    ReadSource,
    ReadSourceGroups,
    ReadSourceAcls,
    ReadCopy,
    ReadCopyAcls,
    ReadCopyOptions,
    ReadCopyGroups,
    Create,
    FollowOptions,
    FollowGroupOptions,
    Append,
    DeleteRecords,
    Commit,
    Promote,
    Abort,
}

impl Step {
    pub(super) fn failed(self, error: impl Into<Error>) -> Failed {
        Failed {
            step: self,
            subject: None,
            error: Arc::new(error.into()),
            muted_for: Duration::ZERO,
        }
    }

    /// A quota withholds the records of a fetch.
    pub(super) fn throttled(self, muted_for: Duration) -> Failed {
        let why = "a quota lets no batch pass. Raise the user's consumer_byte_rate or \
                   request_percentage, or stop other clients that share them";
        let error =
            Error::Refused { code: ErrorCode::ThrottlingQuotaExceeded, message: Some(why.into()) };
        Failed { muted_for, ..self.failed(error) }
    }

    pub(super) fn refused(self, code: ErrorCode) -> Failed {
        self.failed(Error::refused(code))
    }

    fn words(self) -> (&'static str, &'static str) {
        match self {
            Step::ReadSource => ("reading the source", "Read on the topic"),
            Step::ReadSourceGroups => ("reading the source's groups", "Describe on the group"),
            Step::ReadSourceAcls => ("reading the source's ACLs", "Describe on the cluster"),
            Step::ReadCopyAcls => ("reading the ACLs here", "Describe on the cluster"),
            Step::ReadCopy => ("reading the copy", "Read on the topic"),
            Step::ReadCopyOptions => ("reading the copy's options", "DescribeConfigs on the topic"),
            Step::ReadCopyGroups => ("reading the copy's groups", "Describe on the group"),
            Step::Create => ("creating the copy", "Create and Alter on the topic"),
            Step::FollowOptions => ("following the source's options", "AlterConfigs on the topic"),
            Step::FollowGroupOptions => ("copying a group's options", "AlterConfigs on the group"),
            Step::Append => ("appending to the copy", "Write and AlterConfigs on the topic"),
            Step::DeleteRecords => ("following the source's start", "Delete on the topic"),
            Step::Commit => ("committing offsets", "Read on the group and on its topics"),
            Step::Promote => ("promoting the copy", "AlterConfigs on the topic"),
            Step::Abort => ("aborting open transactions", "Alter on the cluster"),
        }
    }
}

impl Failed {
    pub(super) fn of(self, subject: impl fmt::Display) -> Failed {
        Failed { subject: Some(subject.to_string()), ..self }
    }

    /// Whether an attempt with a newer layout may succeed. A topic that was just created is unknown
    /// to some brokers, and one that was deleted or promoted is left out next time.
    pub(super) fn is_transient(&self) -> bool {
        let unknown = [ErrorCode::UnknownTopicOrPartition, ErrorCode::UnknownTopicId];
        let is_promoted = self.step == Step::Append && self.error.is(NO_MIRROR);
        self.error.is_transient() || is_promoted || unknown.iter().any(|code| self.error.is(*code))
    }

    /// Whether a position was outdated: another mirror has appended, or the source's start has moved.
    pub(super) fn has_moved(&self) -> bool {
        self.error.is(ErrorCode::OffsetOutOfRange)
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.error.is(ErrorCode::ThrottlingQuotaExceeded)
    }

    pub(super) fn has_lost_source_connection(&self) -> bool {
        self.step == Step::ReadSource && matches!(*self.error, Error::Call { .. })
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(subject) = &self.subject {
            write!(out, "{subject}: ")?;
        }

        let (doing, right) = self.step.words();
        match &*self.error {
            Error::Refused {
                code:
                    code @ (ErrorCode::TopicAuthorizationFailed
                    | ErrorCode::GroupAuthorizationFailed
                    | ErrorCode::ClusterAuthorizationFailed),
                message,
            } => {
                let detail = message.as_ref().map(|text| format!(" ({text})")).unwrap_or_default();
                write!(out, "{doing}: {code}{detail}. The user needs {right}")
            }
            Error::Refused { code, message: Some(why) } => write!(out, "{doing}: {code}: {why}"),
            error @ (Error::Refused { .. } | Error::Call { .. }) => write!(out, "{doing}: {error}"),
            // The mirror has written these sentences itself.
            error => write!(out, "{error}"),
        }
    }
}

impl Trouble {
    /// For a command that ends.
    pub(super) fn into_failed(self) -> Failed {
        match self {
            Trouble::Failed(failed) => failed,
            // The high watermark of a new leader may lag for a moment.
            Trouble::Stopped(stop @ Stop::EndsEarly { .. }) => {
                Step::ReadSource.failed(Error::Unavailable(stop.to_string()))
            }
            Trouble::Stopped(stop) => Step::ReadSource.failed(Error::Conflict(stop.to_string())),
        }
    }
}
