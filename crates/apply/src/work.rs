//! What a worker is given and what it gives back: one batch on one table, as data.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use serde_json::Value;
use tidegate_change::file_trace::{FileTrace, directories_above};
use tidegate_change::source::InputOrder;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::temp_rows::HeldRows;
use tidegate_change::{AttemptId, Code, Counters, Digest, Error, Result, Warning};
use tidegate_decode::Input;
use tidegate_delta::actions::Action;
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_index::OpenIndexes;

use crate::resources::limits::Limits;
use crate::resources::observer::BatchObserver;
use crate::table::context::JobTable;

/// Bytes of one source file.
#[derive(Clone, Debug)]
pub enum SourceInput {
    /// A file of this machine alone.
    Path(PathBuf),
    /// A file that every node reaches under this path.
    Shared(PathBuf),
    /// Bytes in memory.
    Bytes(Bytes),
    /// The batches of an Arrow stream, in memory. Only a job without workers can read them.
    Rows(Arc<HeldRows>),
    /// An object that any node can download.
    Object(Arc<dyn crate::RemoteObject>),
}

impl SourceInput {
    /// Its size as it is stored; None if it is not a regular file.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        match self {
            Self::Bytes(bytes) => Some(bytes.len() as u64),
            Self::Rows(rows) => Some(rows.bytes as u64),
            Self::Object(object) => Some(object.version().bytes),
            Self::Path(path) | Self::Shared(path) => {
                let metadata = std::fs::metadata(path).ok()?;
                metadata.is_file().then_some(metadata.len())
            }
        }
    }
}

/// What tells whether a file is the one that was submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FileStamp {
    /// Its size.
    pub bytes: u64,
    /// When it last changed, nanoseconds since the epoch; 0 where the file system does not tell.
    pub modified_ns: u64,
}

impl FileStamp {
    /// The stamp of a file as it is now; None for what is no regular file.
    ///
    /// # Errors
    /// What the disk says.
    pub fn of(path: &Path) -> std::io::Result<Option<Self>> {
        let metadata = std::fs::metadata(path)?;
        let since_epoch = metadata
            .modified()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(metadata.is_file().then(|| Self {
            bytes: metadata.len(),
            modified_ns: since_epoch
                .and_then(|since| u64::try_from(since.as_nanos()).ok())
                .unwrap_or_default(),
        }))
    }
}

/// What a ledger of files has decided about a source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct FileAdmission {
    /// The uncompressed bytes at its start whose records were applied before, and are left out.
    pub applied_bytes: u64,
    /// If not 0, only so many uncompressed bytes are read.
    pub bytes_max: u64,
    /// Tells its records from those of other files with its name, in an append table (R-K7).
    pub tag: Option<u64>,
    /// Whether the ledger has compared it with an earlier version.
    pub is_compared: bool,
    /// Whether an earlier version had its tag. If it contains all stored rows of that version, it adds only the others.
    pub shares_tag: bool,
    /// Whether it stops the table if it does not contain them. Otherwise it is then added whole.
    pub is_revision: bool,
    /// Whether it may repeat records of another file, so that erased records are recognized by their values.
    pub is_repeat: bool,
    /// Whether it certainly does, so that the values by which an erasure selected them suffice. A query may add a load time.
    pub is_reload: bool,
    /// Its place among the files of a query's input.
    pub number: u32,
}

impl FileAdmission {
    /// Whether no ledger has decided anything.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// One source file of a batch.
#[derive(Clone, Debug)]
pub struct SourceFile {
    /// Name that errors, rejects and `_source_file` show.
    pub name: String,
    /// Where the bytes are.
    pub input: SourceInput,
    /// File format, where the submitter gave it; otherwise by name and content.
    pub format: Option<tidegate_decode::FileFormat>,
    /// The file as it was when the batch's content was told; None for what nobody else writes.
    pub stamp: Option<FileStamp>,
    /// The path of the file of which `input` is a copy, such as an upload. It is never opened.
    pub origin: Option<PathBuf>,
    /// For a pipeline's input: when it was written to the source. An erasure since then drops its keys' events.
    pub written_ms: Option<i64>,
    /// Where it came from. None for input without a path, which enters no ledger.
    pub trace: Option<FileTrace>,
    /// Which of its records are applied, and how.
    pub admission: FileAdmission,
}

impl SourceFile {
    /// The path or object key whose `column=value` directories fill columns.
    #[must_use]
    pub fn partition_path(&self) -> Option<&Path> {
        self.origin.as_deref().or_else(|| match &self.input {
            SourceInput::Path(path) | SourceInput::Shared(path) => Some(path.as_path()),
            SourceInput::Object(object) => Some(Path::new(&object.version().key)),
            SourceInput::Bytes(_) | SourceInput::Rows(_) => None,
        })
    }

    /// The partition directories above its name, as `column=value`.
    #[must_use]
    pub fn partitions_above(&self) -> Vec<String> {
        self.partition_path()
            .map(|path| tidegate_decode::partitions_above(&self.name, path))
            .unwrap_or_default()
    }

    /// The `column=value` and dated directories above its name, outermost first.
    #[must_use]
    pub fn directories_above(&self) -> Vec<&str> {
        let path = self.partition_path();
        path.map(|path| directories_above(&self.name, path))
            .unwrap_or_default()
    }

    /// Opens it at its first byte, which downloads it if it is an object.
    ///
    /// # Errors
    /// Failures of the disk or the store.
    pub fn open(&self) -> Result<Input> {
        let open = |path: &Path| File::open(path).map_err(|e| Error::io(&self.name, e));
        Ok(match &self.input {
            SourceInput::Object(object) => Input::File(open(&object.fetch()?)?),
            SourceInput::Rows(rows) => Input::Bytes(rows.to_stream()?.into()),
            SourceInput::Bytes(bytes) => Input::Bytes(bytes.clone()),
            SourceInput::Path(path) | SourceInput::Shared(path) => Input::File(open(path)?),
        })
    }

    /// Refuses a file that is not, or no longer, the one that was submitted: another node may have its own under
    /// the same path, and somebody may write to it while the batch waits.
    ///
    /// # Errors
    /// `BATCH_CONTENT_MISMATCH`, or what the disk says.
    pub fn require_unchanged(&self) -> Result<()> {
        let (Some(stamp), SourceInput::Path(path) | SourceInput::Shared(path)) =
            (self.stamp, &self.input)
        else {
            return Ok(());
        };
        let now = FileStamp::of(path).map_err(|e| Error::io(&self.name, e))?;
        if now == Some(stamp) {
            return Ok(());
        }
        let message = format!("source {} changed after it was submitted", self.name);
        Err(Error::new(Code::BatchContentMismatch, message)
            .with_hint("resubmit the file once it is completely written"))
    }
}

/// How one execution of a batch relates to an earlier job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BatchRole {
    /// It passes no job.
    #[default]
    Ordinary,
    /// It commits before an earlier job.
    Passing,
    /// It repeats batches on a job's branch.
    Replay {
        /// The first file number that the job's attempt has not used.
        first_file: u32,
        /// The first writer number that the attempt's tasks have not used.
        first_writer: u32,
    },
}

/// One try to apply a batch.
#[derive(Clone, Debug)]
pub struct Work {
    /// Where the table lies.
    pub root: TableRoot,
    /// The same as the metadata names it, so that other nodes can open it.
    pub location: String,
    /// The table as the batch must see it.
    pub snapshot: Arc<TableSnapshot>,
    /// Digests of recent commits that `snapshot` builds on. A worker that has one of them need not read it again.
    pub ancestors: Vec<Digest>,
    /// The spec as resolved at that version.
    pub resolved: ResolvedSpec,
    /// The attempt whose name every file carries.
    pub attempt: AttemptId,
    /// The batch's clock, milliseconds (R-G2).
    pub now_ms: i64,
    /// The sources; together one batch.
    pub sources: Vec<SourceFile>,
    /// Set if the sources are a complete snapshot.
    pub source_snapshot: Option<tidegate_change::Snapshot>,
    /// Whether the index is made anew from the table's files before anything is looked up, and committed
    /// with the batch: a run of it is lost or damaged.
    pub rebuild_index: bool,
    /// Whether it passes an earlier job.
    pub role: BatchRole,
    /// The causes that do not stop it.
    pub accepted: tidegate_change::AcceptedCauses,
    /// What the order of its events means.
    pub input_order: InputOrder,
    /// Whether every node can store the order of rows and check ties, which protocol 13 added.
    pub keeps_order: bool,
    /// Memory and temporary space; a worker on another machine puts its own in their place.
    pub limits: Limits,
    /// Indexes that this node has open.
    pub indexes: OpenIndexes,
    /// Who sees how far the batch is.
    pub observer: Option<Arc<dyn BatchObserver>>,
}

impl Work {
    /// Bytes of all sources, as they are stored.
    #[must_use]
    pub fn source_bytes(&self) -> u64 {
        let sizes = self
            .sources
            .iter()
            .filter_map(|source| source.input.bytes());
        sizes.sum()
    }

    /// The table, as the tasks of the batch see it.
    pub(crate) fn table(&self) -> JobTable {
        let names = self.sources.iter().map(|source| source.name.as_str());
        JobTable {
            root: self.root.clone(),
            location: self.location.clone(),
            snapshot: Arc::clone(&self.snapshot),
            resolved: self.resolved.clone(),
            attempt: self.attempt,
            now_ms: self.now_ms,
            sources: names.map(Arc::from).collect(),
            indexes: self.indexes.clone(),
        }
    }
}

/// What a try wrote and what its commit must say; the coordinator adds `commitInfo`, `txn` and the batch marks.
#[derive(Clone, Debug, Default)]
pub struct Manifest {
    /// Actions of the commit, in order (`remove` before `add` of one path).
    pub actions: Vec<Action>,
    /// The counts.
    pub counters: Counters,
    /// The table's watermark after the batch (R-W1).
    pub watermark: Value,
    /// Greatest offset + 1 found in records, by `topic/partition`.
    pub offsets: BTreeMap<String, i64>,
    /// Records that are no row events, by class.
    pub other: BTreeMap<String, u64>,
    /// What the table's expectations found.
    pub expectations: tidegate_change::ExpectationReport,
    /// Store keys of all files written, for clean-up of an aborted attempt.
    pub written: Vec<String>,
    /// An estimate of the bytes that it downloaded to read the rows that it replaces.
    pub downloaded_bytes: u64,
    /// The spec with the columns that this batch added.
    pub resolved: Option<ResolvedSpec>,
    /// Conditions that did not fail the batch.
    pub warnings: Vec<Warning>,
    /// Set, with nothing written, if the batch was to pass a job but truncates the table or changes its columns.
    pub must_wait: bool,
    /// A digest of the columns that the events set. Batches with the same one can be replayed together.
    pub shape: Option<u64>,
    /// The order by which its ties were broken or its rows numbered, if any.
    pub input_order: Option<InputOrder>,
    /// The first file number of the coordinator that the attempt has not used.
    pub next_file: u32,
    /// The first writer number that the attempt's tasks have not used.
    pub next_writer: u32,
}

/// What a node gives to a phase.
#[derive(Clone, Debug, Default)]
pub struct PhaseMeans {
    /// Memory and temporary space.
    pub limits: Limits,
    /// Who sees how far the batch is.
    pub observer: Option<Arc<dyn BatchObserver>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_changed_since_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.jsonl");
        std::fs::write(&path, "{}").unwrap();
        let source = SourceFile {
            name: "a.jsonl".into(),
            stamp: FileStamp::of(&path).unwrap(),
            input: SourceInput::Shared(path.clone()),
            format: None,
            origin: None,
            written_ms: None,
            trace: None,
            admission: FileAdmission::default(),
        };
        source.require_unchanged().unwrap();
        std::fs::write(&path, "{} {}").unwrap();
        let refused = source.require_unchanged().unwrap_err();
        assert_eq!(refused.code(), Code::BatchContentMismatch);
        assert_eq!(FileStamp::of(dir.path()).unwrap(), None);
    }
}
