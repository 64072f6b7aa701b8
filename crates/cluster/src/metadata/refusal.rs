//! Why an entry had no effect.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Digest, Error, TableVersion};

use super::producers;

/// Separates the cause of a quarantine from its remedy in the stored reason.
pub(crate) const REMEDY_SEPARATOR: &str = "; to recover, ";

/// The check that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The group has its ids.
    AlreadyFounded,
    /// No table of that id.
    TableUnknown,
    /// The name or id is taken.
    TableExists,
    /// The place overlaps that of another table.
    LocationTaken {
        /// Name of the other table.
        other: String,
    },
    /// A newer grant replaced the epoch.
    EpochDead,
    /// The batch is in the table, with the same content.
    BatchFinal {
        /// The version that holds it.
        version: TableVersion,
    },
    /// The id was used with other content.
    BatchMismatch {
        /// Digest of the content that is in the table.
        known: Digest,
        /// The version that holds it.
        version: TableVersion,
    },
    /// The number is another batch's, or that of a batch whose id and version are not remembered.
    AlreadyApplied,
    /// The id may have left the window of remembered ids.
    BatchExpired,
    /// The producer was replaced by a newer incarnation.
    ProducerDead,
    /// The attempt is not open.
    AttemptNotOpen,
    /// The attempt is older than [`super::limits::ATTEMPT_AGE_MS_MAX`].
    AttemptTooOld,
    /// Another commit took the version.
    HeadMoved {
        /// The head now.
        head: Option<TableVersion>,
    },
    /// Another attempt is prepared and not yet decided.
    PendingExists {
        /// The version that it waits for.
        version: TableVersion,
    },
    /// The attempt is not the prepared one of that version.
    NotPending,
    /// A prepared attempt cannot be closed without a foreign digest in its slot.
    EvidenceMissing,
    /// The submitter's offsets do not begin where the table's end.
    OffsetMismatch {
        /// `source/partition`.
        partition: String,
        /// The next offset that the table expects.
        expected: i64,
    },
    /// The watermark would fall.
    WatermarkLower,
    /// The commit time is not above that of the head.
    TimeNotRising,
    /// The table refuses writes.
    Quarantined {
        /// Why.
        reason: String,
    },
    /// Work on the table is not finished.
    Busy,
    /// The workers changed since the proposer looked.
    PlacementMoved {
        /// The epoch now.
        epoch: u64,
    },
    /// No worker of that node.
    WorkerUnknown,
    /// No pipeline has that name.
    PipelineUnknown,
    /// A stored pipeline has that name.
    PipelineExists,
    /// The pipeline's file changed after it was read for an edit.
    PipelineEdited,
    /// The job was cancelled, or has finished otherwise.
    JobFinished,
    /// The job has another owner.
    JobMoved,
    /// A bound of the state.
    Limit {
        /// What there would be too much of.
        what: Cow<'static, str>,
    },
}

impl Refusal {
    /// The error that a caller sees.
    #[must_use]
    pub fn into_error(self, table: &str) -> Error {
        let message = format!("table {table}: {}", self.sentence());
        if matches!(&self, Self::Limit { what } if what == producers::LIMIT_SUBJECT) {
            return Error::new(self.code(), message).with_hint(producers::limit_hint(table));
        }
        if matches!(self, Self::BatchMismatch { .. }) {
            return Error::new(self.code(), message)
                .with_hint("to apply only what is new, pass `new_files`, or use another id");
        }
        if !matches!(self, Self::Quarantined { .. }) {
            return Error::new(self.code(), message);
        }
        let release = format!("run `tidegate table release {table}` to check the table again");
        let (cause, remedy) = message
            .rsplit_once(REMEDY_SEPARATOR)
            .unwrap_or((&message, &release));
        Error::new(self.code(), cause).with_hint(remedy)
    }

    /// The error code.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::AlreadyFounded => Code::Internal,
            Self::TableUnknown => Code::TableNotFound,
            Self::TableExists => Code::TableExists,
            Self::LocationTaken { .. } => Code::InvalidLocation,
            Self::BatchMismatch { .. } => Code::BatchContentMismatch,
            Self::AlreadyApplied => Code::AlreadyApplied,
            Self::BatchExpired => Code::BatchIdExpired,
            Self::JobFinished => Code::Cancelled,
            Self::JobMoved => Code::Fenced,
            Self::EpochDead | Self::ProducerDead | Self::AttemptNotOpen | Self::AttemptTooOld => {
                Code::Fenced
            }
            Self::BatchFinal { .. }
            | Self::HeadMoved { .. }
            | Self::PendingExists { .. }
            | Self::NotPending
            | Self::PlacementMoved { .. }
            | Self::PipelineEdited
            | Self::Busy => Code::CommitConflict,
            Self::WorkerUnknown | Self::PipelineUnknown => Code::NotFound,
            Self::PipelineExists => Code::InvalidArgument,
            Self::OffsetMismatch { .. } => Code::InvalidArgument,
            Self::EvidenceMissing | Self::WatermarkLower | Self::TimeNotRising => Code::Internal,
            Self::Quarantined { .. } => Code::Quarantined,
            Self::Limit { .. } => Code::ResourceExhausted,
        }
    }

    /// The error message, without its subject.
    #[must_use]
    pub fn sentence(&self) -> String {
        match self {
            Self::AlreadyFounded => "the cluster is already initialized".into(),
            Self::PipelineUnknown => "does not exist".into(),
            Self::PipelineExists => {
                "already exists; use `pipeline create --replace` to change it".into()
            }
            Self::PipelineEdited => "its file was changed concurrently".into(),
            Self::TableUnknown => "does not exist".into(),
            Self::TableExists => "already exists".into(),
            Self::LocationTaken { other } => format!("its location overlaps that of table {other}"),
            Self::EpochDead => "the coordinator was replaced".into(),
            Self::BatchFinal { version } => format!("the batch is in version {version}"),
            Self::BatchMismatch { known, version } => {
                format!(
                    "the batch id was used with different content (digest {known}) in version {version}"
                )
            }
            Self::AlreadyApplied => "this sequence number of the source was already applied".into(),
            Self::BatchExpired => {
                "the batch's logical time is older than the retained batch ids".into()
            }
            Self::ProducerDead => "a newer producer took the source over".into(),
            Self::AttemptNotOpen => "the attempt was aborted".into(),
            Self::AttemptTooOld => "the attempt was opened too long ago".into(),
            Self::HeadMoved { head: Some(head) } => {
                format!("a concurrent commit created version {head}")
            }
            Self::HeadMoved { head: None } => "it has no version".into(),
            Self::PendingExists { version } => format!("version {version} is being published"),
            Self::NotPending => "the attempt is not the prepared one".into(),
            Self::EvidenceMissing => "a prepared attempt was to be closed without evidence".into(),
            Self::OffsetMismatch {
                partition,
                expected,
            } => {
                format!("the offsets of {partition} must begin at {expected}")
            }
            Self::WatermarkLower => "the batch would lower the watermark".into(),
            Self::TimeNotRising => "the commit time would not increase".into(),
            Self::Quarantined { reason } => format!("is quarantined: {reason}"),
            Self::JobFinished => "the job was cancelled or has finished".into(),
            Self::JobMoved => "another coordinator has the job".into(),
            Self::Busy => "another operation is in progress".into(),
            Self::PlacementMoved { epoch } => format!("the placement has epoch {epoch}"),
            Self::WorkerUnknown => "the node is not a worker".into(),
            Self::Limit { what } => format!("too many {what}"),
        }
    }
}
