//! The one error type of the workspace: what the caller does next ([`Kind`]), the stable name that
//! users see ([`Code`]), a sentence that names the object, and the cause.

use std::error::Error as StdError;
use std::fmt;

use crate::StopRemedy;

/// Result with this crate's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// What the caller can do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Rebuild on the table's newest version and try again.
    Conflict,
    /// Try again later.
    Unavailable,
    /// Stop: ownership was lost.
    Fenced,
    /// The caller must change its input.
    Invalid,
    /// Stored data contradicts itself: stop and alert.
    Corrupt,
    /// A feature that this build does not have.
    Unsupported,
    /// A fault of Tidegate.
    Internal,
}

macro_rules! codes {
    ($($(#[doc = $doc:literal])+ $name:ident = $text:literal, $kind:ident;)*) => {
        crate::codes::documented_codes! {
            /// Stable names of failures, as printed in `error[CODE]` and sent as `ErrorInfo.reason`.
            Code: $($(#[doc = $doc])+ $name = $text;)*
        }

        impl Code {
            /// What the caller can do about it.
            #[must_use]
            pub fn kind(self) -> Kind {
                match self { $(Self::$name => Kind::$kind,)* }
            }
        }
    };
}

// These comments are the text of `docs/reference/errors.md`.
codes! {
    /// The sequence is NULL, or the event has no log position (R-S2).
    NullSequence = "NULL_SEQUENCE", Invalid;
    /// A key column is NULL (R-K2).
    NullKey = "NULL_KEY", Invalid;
    /// The spec has no key (R-K1). Add `keys`, or use `mode: append`.
    EmptyKeys = "EMPTY_KEYS", Invalid;
    /// The source format has no log position. Add `sequence_by`.
    MissingSequenceBy = "MISSING_SEQUENCE_BY", Invalid;
    /// The column selection drops a key column (R-K1).
    KeyNotInColumns = "KEY_NOT_IN_COLUMNS", Invalid;
    /// The spec has two column selections (R-CL1). Use either `column_list` or `except_column_list`.
    ColumnsAndExcept = "COLUMNS_AND_EXCEPT", Invalid;
    /// The schema has no such column, or a file lacks a key or operation column (R-CL1).
    UnknownColumn = "UNKNOWN_COLUMN", Invalid;
    /// The name is reserved (R-CL2). Rename it with `source.columns`.
    ReservedColumn = "RESERVED_COLUMN", Invalid;
    /// Tracked columns need `stored_as_scd_type: 2` (R-H12).
    TrackHistoryRequiresScd2 = "TRACK_HISTORY_REQUIRES_SCD2", Invalid;
    /// `apply_as_truncates` needs `stored_as_scd_type: 1` (R-X1).
    TruncateRequiresScd1 = "TRUNCATE_REQUIRES_SCD1", Invalid;
    /// An append table received an update or delete (R-K7).
    AppendOnly = "APPEND_ONLY", Invalid;
    /// The source truncated the table (R-X6). Set `on_truncate` and resubmit.
    TruncateRefused = "TRUNCATE_REFUSED", Invalid;
    /// The snapshot version is not higher than the last one (R-P2), or a resync repeats its position (R-P7).
    OutOfOrderSnapshotVersion = "OUT_OF_ORDER_SNAPSHOT_VERSION", Invalid;
    /// A snapshot repeats a key, SQL or a batch violates a primary key, or several `MERGE` source rows match one target
    /// row (R-P3, R-I1).
    DuplicateKey = "DUPLICATE_KEY", Invalid;
    /// The snapshot has no version (R-P6). Pass `--snapshot-version`.
    NullSnapshotVersion = "NULL_SNAPSHOT_VERSION", Invalid;
    /// Resyncing a CDC table needs `--snapshot-position` (R-P7).
    NoSnapshotPosition = "NO_SNAPSHOT_POSITION", Invalid;
    /// The snapshot exceeds `max_delete_fraction`. Check that the export is complete.
    TooManyDeletes = "TOO_MANY_DELETES", Invalid;
    /// The source's log positions restarted. Run `table new-epoch` and resubmit. For a Kafka topic that was recreated
    /// or truncated, run `pipeline seek`. For a MySQL or PostgreSQL source, run `pipeline recopy`.
    SourceReset = "SOURCE_RESET", Invalid;
    /// A PostgreSQL or MySQL source lacks a setting or a grant. Run the SQL in the hint.
    SourceNotReady = "SOURCE_NOT_READY", Invalid;
    /// The source took a second snapshot or full load. For Debezium, set `source.on_resnapshot`; otherwise follow the hint.
    Resnapshot = "RESNAPSHOT", Invalid;
    /// The batch exceeds `max_rejects` or `max_reject_fraction`.
    TooManyRejects = "TOO_MANY_REJECTS", Invalid;
    /// A row violates an expectation. Correct the source or change the rule, and resubmit.
    ExpectationFailed = "EXPECTATION_FAILED", Invalid;
    /// `verify --against` or `pipeline verify` found missing, extra or different rows.
    TableDiffers = "TABLE_DIFFERS", Invalid;
    /// The batch would make the table differ from its source, so nothing was committed. Follow the hint, or accept the
    /// cause with `table acknowledge --code`.
    TableWouldDiffer = "TABLE_WOULD_DIFFER", Invalid;
    /// A read of the change feed has no start (R-F1). Pass `--from`, `--from-timestamp` or `--stream`.
    NoStart = "NO_START", Invalid;
    /// The range ends before it starts (R-F2).
    InvalidRange = "INVALID_RANGE", Invalid;
    /// The range starts after the latest version (R-F3). See `--allow-out-of-range`.
    StartAfterLatest = "START_AFTER_LATEST", Invalid;
    /// The range ends after the latest version (R-F4). See `--allow-out-of-range`.
    EndAfterLatest = "END_AFTER_LATEST", Invalid;
    /// The version is negative, does not exist, or is also given as a timestamp (R-F7).
    InvalidVersion = "INVALID_VERSION", Invalid;
    /// The change feed was off for part of the range (R-F5).
    NotRecorded = "NOT_RECORDED", Invalid;
    /// The version was vacuumed (R-F6). Start from a later one, and consider a longer retention. In a pipeline,
    /// Kafka's retention deleted records that the table needs, MySQL's binlog was purged, or a replication slot was
    /// lost.
    Expired = "EXPIRED", Invalid;
    /// The event is older than purged tombstones (R-G4). It is quarantined regardless of `on_invalid`.
    LateBeyondRetention = "LATE_BEYOND_RETENTION", Invalid;
    /// The reason of a reject that holds a change of a stopped mirror table. The mirror applies it when the table continues.
    Parked = "PARKED", Invalid;
    /// A value does not fit its column (R-K8). Check the column's `type`, `format`, `encoding` and `scale`.
    InvalidValue = "INVALID_VALUE", Invalid;
    /// The record is malformed. Check `source.format` and `--format`. An unreadable file always fails the batch.
    InvalidRecord = "INVALID_RECORD", Invalid;
    /// The spec has an unknown field, an invalid value or conflicting settings.
    InvalidSpec = "INVALID_SPEC", Invalid;
    /// The field cannot change. Create a new table and reload it.
    InvalidAlter = "INVALID_ALTER", Invalid;
    /// A SQL expression or statement failed to parse, plan or evaluate.
    InvalidExpression = "INVALID_EXPRESSION", Invalid;
    /// Another process is writing to the data directory. Use `--wait-lock`, or `--endpoint` if it is a node.
    DirectoryHeld = "DIRECTORY_HELD", Unavailable;
    /// The batch id was used for different content. Use a new id.
    BatchContentMismatch = "BATCH_CONTENT_MISMATCH", Invalid;
    /// The logical time precedes the retained ids, so the batch may already have been applied.
    BatchIdExpired = "BATCH_ID_EXPIRED", Invalid;
    /// The sequence number was applied, but its result is no longer retained.
    AlreadyApplied = "ALREADY_APPLIED", Invalid;
    /// No such table. Check `--local` or `--endpoint`.
    TableNotFound = "TABLE_NOT_FOUND", Invalid;
    /// The name is taken. Use `table alter` to change a table.
    TableExists = "TABLE_EXISTS", Invalid;
    /// The location is outside the configured roots or overlaps another table.
    InvalidLocation = "INVALID_LOCATION", Invalid;
    /// An invalid option, setting or request field.
    InvalidArgument = "INVALID_ARGUMENT", Invalid;
    /// Another engine made a change that cannot be reconciled. From Tidegate's own SQL, it only fails the statement.
    ForeignRewrite = "FOREIGN_REWRITE", Invalid;
    /// Another engine wrote a duplicate, NULL or deleted key. From Tidegate's own SQL, it only fails the statement.
    ForeignDuplicate = "FOREIGN_DUPLICATE", Invalid;
    /// The table rejects writes. Fix the cause, then run `table release`.
    Quarantined = "QUARANTINED", Invalid;
    /// A committed version is missing from the lake. Restore it, then run `table release`.
    LogBehindRaft = "LOG_BEHIND_RAFT", Corrupt;
    /// A concurrent commit took the version, or the batch's offsets are stale.
    CommitConflict = "COMMIT_CONFLICT", Conflict;
    /// An erasure would delete versions that a pipeline or flow has not read.
    ConsumerBehind = "CONSUMER_BEHIND", Invalid;
    /// An erasure or `table hide` removed all that it could, but values remain. The receipt lists them under
    /// `not_reached` and `warnings`.
    ErasureIncomplete = "ERASURE_INCOMPLETE", Invalid;
    /// A newer attempt, coordinator or producer epoch has taken over.
    Fenced = "FENCED", Fenced;
    /// The node cannot reach a leader. Try another endpoint, or restore quorum.
    NotLeader = "NOT_LEADER", Unavailable;
    /// The operation may or may not have committed. A retry returns the outcome.
    OutcomeUnknown = "OUTCOME_UNKNOWN", Unavailable;
    /// A read or write failed.
    Io = "IO", Unavailable;
    /// The disk or quota is full.
    StorageFull = "STORAGE_FULL", Unavailable;
    /// The storage or the node denied access. Check credentials and roles.
    PermissionDenied = "PERMISSION_DENIED", Invalid;
    /// The file, object, batch or job does not exist, or the job is no longer retained.
    NotFound = "NOT_FOUND", Invalid;
    /// The object store does not implement put-if-absent atomically, so it cannot hold a lake.
    UnsafeStore = "UNSAFE_STORE", Unsupported;
    /// Stored data failed a checksum or consistency check. Run `verify`.
    Corrupt = "CORRUPT", Corrupt;
    /// A limit was reached.
    ResourceExhausted = "RESOURCE_EXHAUSTED", Unavailable;
    /// Tidegate does not support the feature or combination, or it needs `cluster upgrade`.
    Unsupported = "UNSUPPORTED", Unsupported;
    /// A deadline passed. An accepted batch or job continues; see `batch wait` and `job wait`.
    TimedOut = "TIMED_OUT", Unavailable;
    /// The node is unreachable or shutting down, or no worker is available.
    Unavailable = "UNAVAILABLE", Unavailable;
    /// The operation or its job was cancelled.
    Cancelled = "CANCELLED", Invalid;
    /// A bug in Tidegate.
    Internal = "INTERNAL", Internal;
}

impl Code {
    /// Whether a request to storage or to another node failed or timed out, so that a retry may succeed.
    #[must_use]
    pub fn is_io_failure(self) -> bool {
        matches!(self, Self::Io | Self::Unavailable | Self::TimedOut)
    }

    /// Whether the failure can end without a change to the request: an I/O failure, or full storage.
    #[must_use]
    pub fn is_outage(self) -> bool {
        self.is_io_failure() || self == Self::StorageFull
    }

    /// Whether a write was not confirmed, because there was no leader or the response was lost.
    #[must_use]
    pub fn is_unconfirmed(self) -> bool {
        matches!(self, Self::NotLeader | Self::OutcomeUnknown)
    }

    /// Whether the work was cancelled or taken over, so that its owner must stop.
    #[must_use]
    pub fn is_interruption(self) -> bool {
        matches!(self, Self::Cancelled | Self::Fenced)
    }
}

/// A failure: its code, a sentence that names the object, at most one hint, and the cause.
///
/// `Display` prints the sentence only; the chain is walked by whoever logs it. Never holds row values.
#[derive(Debug)]
pub struct Error {
    code: Code,
    message: String,
    hint: Option<String>,
    remedy: Option<Box<StopRemedy>>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

impl Error {
    /// An error with a code and a sentence (lowercase, no final period, names the object).
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            hint: None,
            remedy: None,
            source: None,
        }
    }

    /// Adds what the user can do. It replaces an earlier hint together with its remedy.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self.remedy = None;
        self
    }

    /// Adds the step that the hint names, for programs.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<Option<StopRemedy>>) -> Self {
        self.remedy = remedy.into().map(Box::new);
        self
    }

    /// Replaces the hint with the known name that `name` probably misspells, if there is one.
    #[must_use]
    pub fn suggesting<'a>(self, name: &str, known: impl IntoIterator<Item = &'a str>) -> Self {
        match crate::spelling::nearest(name, known) {
            Some(nearest) => self.with_hint(format!("did you mean {nearest:?}?")),
            None => self,
        }
    }

    /// Adds the cause.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Puts the object in front of the sentence: `"{context}: {message}"`.
    #[must_use]
    pub fn context(mut self, context: impl fmt::Display) -> Self {
        let context = crate::quoting::printable(&context.to_string());
        self.message = format!("{context}: {}", self.message);
        self
    }

    /// A copy with the same code, message, hint and remedy, but without the cause.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        Self {
            code: self.code,
            message: self.message.clone(),
            hint: self.hint.clone(),
            remedy: self.remedy.clone(),
            source: None,
        }
    }

    /// A fault of Tidegate.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(Code::Internal, message)
    }

    /// Stored bytes that contradict themselves.
    pub fn corrupt(message: impl Into<String>) -> Self {
        Self::new(Code::Corrupt, message)
    }

    /// An I/O failure on a named object, with the code that its kind implies.
    #[must_use]
    pub fn io(object: impl fmt::Display, error: std::io::Error) -> Self {
        let (code, what) = match error.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
                (Code::StorageFull, "no space left")
            }
            std::io::ErrorKind::PermissionDenied | std::io::ErrorKind::ReadOnlyFilesystem => {
                (Code::PermissionDenied, "permission denied")
            }
            std::io::ErrorKind::NotFound => (Code::NotFound, "does not exist"),
            _ => (Code::Io, "I/O error"),
        };
        Self::new(code, format!("{object}: {what}")).with_source(error)
    }

    /// The stable name.
    #[must_use]
    pub fn code(&self) -> Code {
        self.code
    }

    /// What the caller can do.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.code.kind()
    }

    /// What the user can do, if there is one clear step.
    #[must_use]
    pub fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// The step that the hint names, if a program can take it.
    #[must_use]
    pub fn remedy(&self) -> Option<&StopRemedy> {
        self.remedy.as_deref()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_ref().map(|source| {
            let source: &(dyn StdError + 'static) = source.as_ref();
            source
        })
    }
}
