//! Turns changed deletion vectors into position delete files, for v2.
//!
//! One new file holds the newly deleted rows of all data files, and absorbs files of similar size. A file that names a
//! removed data file is rewritten without it, because dangling deletes can block Snowflake's refresh.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::dv::{self, DeletionVector};

use super::draft::Draft;
use super::is_lost;
use super::plan::{Plan, absorbed};
use super::state::{DeleteFile, FileId};
use crate::format::positions::{self, Positions};

/// Rows at which a delete file is full. They bound the memory of a publication.
const ROWS_MAX: u64 = 1 << 20;

/// Writes what is needed for the plan, and returns all delete files of the new snapshot.
pub(super) async fn write(
    draft: &mut Draft<'_>,
    before: &[DeleteFile],
    plan: &Plan,
) -> Result<Vec<DeleteFile>> {
    let with_vector = plan.live.values().filter(|file| file.vector.is_some());
    let ids = with_vector.map(|file| Ok((draft.data_url(&file.path)?, file.id)));
    let ids = ids.collect::<Result<_>>()?;
    let mut writer = DeleteWriter {
        draft,
        ids,
        stale: plan.removed_ids(),
        pending: Positions::new(),
        pending_rows: 0,
        files: Vec::new(),
    };
    writer.add_changes(plan).await?;
    let sizes: Vec<_> = before.iter().map(|file| file.rows).collect();
    let taken = absorbed(writer.pending_rows, &sizes, ROWS_MAX);
    for file in taken.iter().filter_map(|position| before.get(*position)) {
        writer.add_file(file).await?;
    }
    writer.flush().await?;
    for (position, file) in before.iter().enumerate() {
        if taken.contains(&position) {
            continue;
        }
        if file.targets.is_disjoint(&writer.stale) {
            writer.files.push(file.clone());
        } else {
            // Alone: merged with the new rows, a large file would be rewritten after every small compaction.
            writer.add_file(file).await?;
            writer.flush().await?;
        }
    }
    Ok(writer.files)
}

struct DeleteWriter<'a, 'b> {
    draft: &'a mut Draft<'b>,
    /// The data files that have deleted rows, by URL.
    ids: HashMap<String, FileId>,
    /// The data files whose published positions no longer count.
    stale: BTreeSet<FileId>,
    pending: Positions,
    pending_rows: u64,
    files: Vec<DeleteFile>,
}

impl DeleteWriter<'_, '_> {
    async fn add_changes(&mut self, plan: &Plan) -> Result<()> {
        let (mut now, mut published) = (Vec::new(), Vec::new());
        for (file, vector) in &plan.changed {
            now.push(Arc::clone(file));
            published.push(Arc::new(AddFile {
                path: file.path.clone(),
                deletion_vector: vector.clone(),
                ..AddFile::default()
            }));
        }
        let mut published = published.into_iter();
        let groups: Vec<_> = dv::groups(&now).collect();
        for files in groups {
            let earlier: Vec<_> = published.by_ref().take(files.len()).collect();
            let mut earlier = match dv::of_files(self.draft.root, &earlier).await {
                Ok(vectors) => vectors.into_iter(),
                // Another engine's vacuum deleted them.
                Err(error) if is_lost(&error) => Vec::new().into_iter(),
                Err(error) => return Err(error),
            };
            let vectors = dv::of_files(self.draft.root, files).await?;
            for (file, vector) in files.iter().zip(vectors) {
                let added = earlier.next().and_then(|own| added_to(&own, &vector));
                if added.is_none() {
                    // A restore brought rows back, or the published positions are unknown.
                    self.stale
                        .extend(plan.live.get(&file.path).map(|own| own.id));
                }
                let rows = positions_of(&file.path, &added.unwrap_or(vector))?;
                self.add(self.draft.data_url(&file.path)?, rows);
                if self.pending_rows >= ROWS_MAX {
                    self.flush().await?;
                }
            }
        }
        Ok(())
    }

    /// Adds the positions of a published file that still count.
    async fn add_file(&mut self, file: &DeleteFile) -> Result<()> {
        if file.targets.is_subset(&self.stale) {
            return Ok(());
        }
        let bytes = self.draft.root.read(&file.path).await?;
        for (url, rows) in positions::decode(&file.path, bytes)? {
            if self
                .ids
                .get(&url)
                .is_some_and(|id| !self.stale.contains(id))
            {
                self.add(url, rows);
            }
        }
        Ok(())
    }

    fn add(&mut self, url: String, mut rows: Vec<u32>) {
        if rows.is_empty() {
            return;
        }
        let pending = self.pending.entry(url).or_default();
        let before = pending.len();
        rows.append(pending);
        // The stable sort merges two ascending runs in linear time.
        rows.sort();
        rows.dedup();
        self.pending_rows += (rows.len() - before) as u64;
        *pending = rows;
    }

    async fn flush(&mut self) -> Result<()> {
        let pending = std::mem::take(&mut self.pending);
        let Some((first, last)) = pending.keys().next().zip(pending.keys().next_back()) else {
            return Ok(());
        };
        let targets: Option<_> = pending
            .keys()
            .map(|url| self.ids.get(url).copied())
            .collect();
        let bytes = positions::encode(&pending)?;
        let file = DeleteFile {
            path: self.draft.next_path("deletes.parquet"),
            origin: self.draft.origin,
            rows: std::mem::take(&mut self.pending_rows),
            bytes: bytes.len() as u64,
            targets: targets.ok_or_else(|| Error::internal("deleted rows have no data file"))?,
            bounds: (first.clone(), last.clone()),
            blob: None,
        };
        self.draft.root.write(&file.path, bytes).await?;
        self.files.push(file);
        Ok(())
    }
}

/// The positions that were added to `earlier`; None if any was removed.
fn added_to(earlier: &DeletionVector, now: &DeletionVector) -> Option<DeletionVector> {
    let added = now.difference(earlier);
    (earlier.len() + added.len() == now.len()).then_some(added)
}

fn positions_of(path: &str, vector: &DeletionVector) -> Result<Vec<u32>> {
    let rows: std::result::Result<_, _> = vector.iter().map(u32::try_from).collect();
    rows.map_err(|e| Error::corrupt(format!("file {path}: invalid deleted row")).with_source(e))
}
