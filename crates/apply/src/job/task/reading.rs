//! The tasks that hash, split and decode the sources of a batch.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_decode::{FileFormat, FilePart};

use crate::events::ranges::key::Key;
use crate::job::pool::Peer;
use crate::read::Partitioning;
use crate::read::spec::ReadSpec;
use crate::remote_object::ObjectVersion;
use crate::work::{FileAdmission, FileStamp, SourceFile, SourceInput};

/// A source, or a part of one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TaskSource {
    /// Its number among all sources of the batch.
    pub number: u32,
    pub name: String,
    pub format: Option<FileFormat>,
    /// The size of the whole source.
    pub bytes: u64,
    /// The path of a file, whose directories may fill partition columns.
    pub path: Option<PathBuf>,
    pub access: Access,
    pub part: Option<FilePart>,
    #[serde(default, skip_serializing_if = "FileAdmission::is_default")]
    pub admission: FileAdmission,
}

/// How a task gets the bytes of a source.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Access {
    /// Every node has the file at its path.
    Shared(Option<FileStamp>),
    Object(ObjectVersion),
    /// From the job's coordinator, which is None if the task runs there.
    Served(Option<Peer>),
}

impl TaskSource {
    /// A whole source.
    pub(crate) fn new(number: u32, source: &SourceFile, coordinator: Option<&Peer>) -> Self {
        let access = match &source.input {
            SourceInput::Shared(path) if path.to_str().is_some() => Access::Shared(source.stamp),
            SourceInput::Object(object) => Access::Object(object.version().clone()),
            SourceInput::Shared(_)
            | SourceInput::Path(_)
            | SourceInput::Bytes(_)
            | SourceInput::Rows(_) => Access::Served(coordinator.cloned()),
        };
        let path = source
            .partition_path()
            .map(|path| path.to_string_lossy().into_owned().into());
        Self {
            number,
            name: source.name.clone(),
            format: source.format,
            bytes: source.input.bytes().unwrap_or_default(),
            path,
            access,
            part: None,
            admission: source.admission,
        }
    }

    /// The bytes that hold its records.
    pub(crate) fn read_bytes(&self) -> u64 {
        let part = self.part.as_ref();
        part.map_or(self.bytes, |part| part.bytes.end - part.bytes.start)
    }
}

/// A span of a BLAKE3 tree.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HashTask {
    /// The context of the key derivation.
    pub context: String,
    /// The offset of the span in the whole input.
    pub offset: u64,
    pub segments: Vec<Segment>,
    pub sources: Vec<TaskSource>,
}

/// Consecutive bytes of a hashed input.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Segment {
    Literal(Key),
    /// Of the task's source at this position.
    Source(usize, Range<u64>),
}

/// A question about where the records of a source end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SplitTask<T> {
    pub spec: Arc<ReadSpec>,
    pub source: TaskSource,
    /// The size of a part, or the range to count.
    pub asked: T,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadTask {
    pub spec: Arc<ReadSpec>,
    pub sources: Vec<TaskSource>,
    /// None if one task on the same worker merges all events.
    pub partitioning: Option<Arc<Partitioning>>,
    /// Set only on the coordinator: whether it may merge a load while it reads.
    #[serde(skip)]
    pub(crate) may_load: bool,
}
