//! Adds the dead positions of an attempt to the deletion vectors of their files.
//!
//! A vector is replaced as a whole, so each data file must be given to exactly one writer.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::{AttemptId, Error, Result};
use tidegate_delta::actions::{AddFile, DeletionVectorDescriptor};
use tidegate_delta::dv::{self, DeletionVector, Remains};
use tidegate_delta::{TableRoot, TableSnapshot};

use crate::events::ranges::key::Key;
use crate::merge::writing::dead_rows::{Dead, DeadRows};
use crate::table::context::JobTable;

/// Bytes of deletion vectors that are written into one file, about.
const PACKED_BYTES: usize = 64 << 20;

/// The vectors that one or several writers have stored.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct WrittenVectors {
    /// The next vector of each data file; None if no row remains.
    pub next: BTreeMap<String, Option<DeletionVectorDescriptor>>,
    /// The path and size of each file of vectors.
    pub files: Vec<(String, u64)>,
}

impl WrittenVectors {
    pub(crate) fn add(&mut self, mut other: Self) {
        self.next.append(&mut other.next);
        self.files.append(&mut other.files);
    }

    async fn pack(
        &mut self,
        root: &TableRoot,
        attempt: AttemptId,
        number: u32,
        vectors: Vec<(String, DeletionVector)>,
    ) -> Result<()> {
        let (paths, vectors): (Vec<_>, Vec<_>) = vectors.into_iter().unzip();
        let descriptors = dv::write_packed(root, attempt, number, &vectors).await?;
        let bytes = descriptors.last().map_or(0, |last| {
            i64::from(last.offset.unwrap_or(0)) + i64::from(last.size_in_bytes) + 8
        });
        let name = dv::file_name(dv::file_uuid(attempt, number)?);
        self.files.push((name, bytes.unsigned_abs()));
        self.next
            .extend(paths.into_iter().zip(descriptors.into_iter().map(Some)));
        Ok(())
    }
}

/// The dead positions of a task.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Positions {
    /// By file: the encoded positions, and [`Dead::named`].
    Sent(BTreeMap<Arc<str>, (Key, u64)>),
    /// The positions of all tasks, on the coordinator. They may be on disk until a task is sent.
    #[serde(skip)]
    Shared(Arc<DeadRows>),
}

/// The data files whose vectors one writer replaces.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VectorsTask {
    paths: Vec<Arc<str>>,
    positions: Positions,
}

impl VectorsTask {
    pub(crate) fn new(paths: Vec<Arc<str>>, dead: Arc<DeadRows>) -> Self {
        Self {
            paths,
            positions: Positions::Shared(dead),
        }
    }

    /// The task with its positions encoded.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn for_worker(&self) -> Result<Self> {
        let mut sent = BTreeMap::new();
        for path in &self.paths {
            let dead = self.dead_in(path)?;
            let encoded = Key::from(&*dead.positions.to_bytes()?);
            sent.insert(Arc::clone(path), (encoded, dead.named));
        }
        Ok(Self {
            paths: self.paths.clone(),
            positions: Positions::Sent(sent),
        })
    }

    /// Writes the vectors with the file numbers of a writer.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub(crate) async fn run(&self, table: &JobTable, writer: u32) -> Result<WrittenVectors> {
        let mut unused = table.attempt_of(writer)?.first_file;
        let next_file = move || {
            unused += 1;
            unused - 1
        };
        self.write(&table.root, &table.snapshot, table.attempt, next_file)
            .await
    }

    /// Reads the vectors of a version, and writes the next ones.
    ///
    /// # Errors
    /// Storage failures; `CORRUPT` if a file is not live, or a row is deleted twice.
    pub(crate) async fn write(
        &self,
        root: &TableRoot,
        snapshot: &TableSnapshot,
        attempt: AttemptId,
        mut next_file: impl FnMut() -> u32 + Send,
    ) -> Result<WrittenVectors> {
        let files = self.files(snapshot)?;
        let mut written = WrittenVectors::default();
        let mut waiting = Vec::new();
        let mut waiting_bytes = 0;
        for group in dv::groups(&files) {
            let known = dv::of_files(root, group).await?;
            for (file, vector) in group.iter().zip(known) {
                let Some(vector) = self.next_vector(file, vector)? else {
                    written.next.insert(file.path.clone(), None);
                    continue;
                };
                waiting_bytes += vector.encoded_bytes();
                waiting.push((file.path.clone(), vector));
                if waiting_bytes >= PACKED_BYTES {
                    waiting_bytes = 0;
                    let vectors = std::mem::take(&mut waiting);
                    written.pack(root, attempt, next_file(), vectors).await?;
                }
            }
        }
        if !waiting.is_empty() {
            written.pack(root, attempt, next_file(), waiting).await?;
        }
        Ok(written)
    }

    fn files(&self, snapshot: &TableSnapshot) -> Result<Vec<Arc<AddFile>>> {
        let live = |path: &Arc<str>| {
            snapshot.files.get(path).cloned().ok_or_else(|| {
                Error::corrupt(format!(
                    "version {}: file {path} is not live",
                    snapshot.version
                ))
            })
        };
        self.paths.iter().map(live).collect()
    }

    /// Adds a file's dead positions to its vector; None if no row remains.
    fn next_vector(
        &self,
        file: &AddFile,
        vector: DeletionVector,
    ) -> Result<Option<DeletionVector>> {
        let dead = self.dead_in(&file.path)?;
        match vector.delete_all(&dead.positions, file.num_records()?)? {
            Remains::Some(vector, died) if died == dead.named => Ok(Some(vector)),
            Remains::Nothing => Ok(None),
            Remains::Some(..) | Remains::Unchanged => {
                let message = format!("file {}: a row is deleted twice", file.path);
                Err(Error::corrupt(message))
            }
        }
    }

    fn dead_in(&self, path: &str) -> Result<Dead> {
        match &self.positions {
            Positions::Shared(all) => all.of(path),
            Positions::Sent(sent) => {
                let missing = || Error::internal("a task lacks the dead positions of a file");
                let (encoded, named) = sent.get(path).ok_or_else(missing)?;
                Ok(Dead {
                    positions: DeletionVector::from_bytes(path, encoded)?,
                    named: *named,
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::{Code, WriterId};

    use super::*;
    use crate::resources::limits::Limits;
    use crate::resources::spill::SpillDirectory;

    /// Deletes rows as a worker does, from a file of three rows whose first is dead.
    fn delete(rows: &[u32]) -> Result<Option<DeletionVector>> {
        let attempt = AttemptId {
            writer: WriterId(1),
            index: 1,
        };
        let mut dead = DeadRows::new(
            &SpillDirectory::new(&Limits::default(), attempt),
            usize::MAX,
        );
        dead.add("a".into(), rows.to_vec())?;
        let task = VectorsTask::new(vec!["a".into()], Arc::new(dead)).for_worker()?;
        let task: VectorsTask =
            serde_json::from_str(&serde_json::to_string(&task).unwrap()).unwrap();
        let file = AddFile {
            path: "a".into(),
            stats: Some(r#"{"numRecords":3}"#.into()),
            ..AddFile::default()
        };
        task.next_vector(&file, DeletionVector::from_positions([0]))
    }

    #[test]
    fn a_worker_extends_a_vector_and_rejects_a_row_that_is_deleted_twice() {
        assert_eq!(
            delete(&[2]).unwrap(),
            Some(DeletionVector::from_positions([0, 2]))
        );
        assert_eq!(delete(&[1, 2]).unwrap(), None);
        assert_eq!(delete(&[0, 1]).unwrap_err().code(), Code::Corrupt);
        assert_eq!(delete(&[1, 1]).unwrap_err().code(), Code::Corrupt);
    }
}
