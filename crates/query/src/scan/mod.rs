//! The scan that `read` and SQL share: which rows of which files may satisfy a predicate, in independent units.
//!
//! `pruning` skips files by partition values and statistics, `row_groups` skips parts of a file when it is read,
//! `lookup` finds rows through the key index, and `search` by other columns. All return a superset of the matching rows,
//! so the caller still applies the predicate.

mod lookup;
pub(crate) mod pruning;
mod row_groups;
mod search;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;
use datafusion_physical_expr::PhysicalExpr;
use datafusion_pruning::PruningPredicate;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{FileBatch, ReadOptions, RowSelection, read_rest};
use tidegate_delta::{DeltaLog, TableRoot, TableSnapshot, dv};
use tidegate_index::OpenIndexes;

use crate::expiry::{expired, has_file};
use crate::keyed::{KeyedVersion, Owners};
pub use search::Search;

/// Larger files are split into units of this many rows, a multiple of the row group size.
const UNIT_ROWS: u32 = 1 << 20;

/// A version of a table to scan.
#[derive(Clone, Debug)]
pub struct Scan {
    /// The table's location.
    pub root: TableRoot,
    /// The version.
    pub snapshot: Arc<TableSnapshot>,
    /// Set on a node, whose lookups share it.
    keyed: Option<Arc<KeyedVersion>>,
    pub(crate) owners: Option<Arc<dyn Owners>>,
}

/// The rows to read.
#[derive(Clone, Debug)]
pub struct ScanPlan {
    /// Parts that can be read in parallel.
    pub units: Vec<ScanUnit>,
    /// Whether the key index selected the rows.
    pub uses_index: bool,
}

/// Some rows of one data file.
#[derive(Clone, Debug)]
pub struct ScanUnit {
    /// The file.
    pub file: Arc<AddFile>,
    /// An estimate of the number of rows.
    pub rows: u64,
    selection: RowSelection,
    /// Row groups that cannot satisfy it are skipped.
    predicate: Option<Arc<PruningPredicate>>,
    /// Whether all its rows are known to be live, so that the deletion vector, which grows with age, is not read.
    is_live: bool,
}

impl ScanUnit {
    /// The rows of a file at ascending positions.
    #[must_use]
    pub fn at(file: Arc<AddFile>, positions: Vec<u32>) -> Self {
        Self {
            file,
            rows: positions.len() as u64,
            selection: RowSelection::Positions(positions),
            predicate: None,
            is_live: false,
        }
    }

    /// Like [`Self::at`], for positions from the key index, which has only live ones.
    pub(crate) fn live(file: Arc<AddFile>, positions: Vec<u32>) -> Self {
        Self {
            is_live: true,
            ..Self::at(file, positions)
        }
    }

    /// Consecutive rows of a file.
    #[must_use]
    pub fn range(file: Arc<AddFile>, rows: Range<u32>) -> Self {
        Self {
            file,
            rows: rows.len() as u64,
            selection: RowSelection::Range(rows),
            predicate: None,
            is_live: false,
        }
    }

    /// The positions that the key index selected; empty for a unit of a scan.
    #[must_use]
    pub fn positions(&self) -> &[u32] {
        match &self.selection {
            RowSelection::Positions(positions) => positions,
            RowSelection::All | RowSelection::Range(_) => &[],
        }
    }
}

impl Scan {
    /// A version of the table at `root`.
    #[must_use]
    pub fn new(root: TableRoot, snapshot: Arc<TableSnapshot>) -> Self {
        Self {
            root,
            snapshot,
            keyed: None,
            owners: None,
        }
    }

    /// A version whose lookups use a node's caches, and its workers if the table has `owners`. Scans read from `root`.
    #[must_use]
    pub fn cached(
        root: TableRoot,
        keyed: Arc<KeyedVersion>,
        owners: Option<Arc<dyn Owners>>,
    ) -> Self {
        Self {
            root,
            snapshot: Arc::clone(keyed.snapshot()),
            keyed: Some(keyed),
            owners,
        }
    }

    pub(crate) fn keyed(&self) -> Result<Arc<KeyedVersion>> {
        if let Some(keyed) = &self.keyed {
            return Ok(Arc::clone(keyed));
        }
        let (root, snapshot) = (self.root.clone(), Arc::clone(&self.snapshot));
        KeyedVersion::new(root, snapshot, OpenIndexes::default()).map(Arc::new)
    }

    /// Plans a scan for a predicate, which is given with the schema that it was compiled for.
    ///
    /// # Errors
    /// Storage errors while reading the key index.
    pub async fn plan(
        &self,
        predicate: Option<(&Arc<dyn PhysicalExpr>, &SchemaRef)>,
    ) -> Result<ScanPlan> {
        if let Some((predicate, _)) = predicate
            && let Some(keys) = lookup::required_keys(&self.indexed_keys()?, predicate)
            && let Some(plan) = self.plan_keys(&keys).await?
        {
            return Ok(plan);
        }
        let mut files: Vec<_> = self.snapshot.files.iter().cloned().collect();
        let predicate =
            predicate.and_then(|(predicate, schema)| pruning::compile(predicate, schema));
        if let Some(predicate) = &predicate {
            files = pruning::matching_compiled(files, self.snapshot.schema(), predicate);
        }
        Ok(ScanPlan {
            units: files
                .iter()
                .flat_map(|file| units_of(file, predicate.as_ref()))
                .collect(),
            uses_index: false,
        })
    }

    /// Plans a lookup of keys, one array for each of [`Self::indexed_keys`]; None if the index cannot be used.
    ///
    /// # Errors
    /// Storage errors.
    pub async fn plan_keys(&self, keys: &[ArrayRef]) -> Result<Option<ScanPlan>> {
        let units = Box::pin(lookup::locate(self, keys)).await?;
        Ok(units.map(|units| ScanPlan {
            units,
            uses_index: true,
        }))
    }

    /// Reads the live rows of a unit. The projection may name hidden columns.
    pub fn read(
        &self,
        unit: &ScanUnit,
        projection: &SchemaRef,
    ) -> BoxStream<'static, Result<FileBatch>> {
        let opened = Box::pin(self.clone().open(unit.clone(), Arc::clone(projection)));
        let (scan, file) = (self.clone(), Arc::clone(&unit.file));
        stream::once(opened)
            .try_flatten()
            .or_else(move |error| {
                let (scan, file) = (scan.clone(), Arc::clone(&file));
                async move { Err(scan.explained(&file, error).await) }
            })
            .boxed()
    }

    async fn open(
        mut self,
        unit: ScanUnit,
        projection: SchemaRef,
    ) -> Result<BoxStream<'static, Result<FileBatch>>> {
        let parts = row_groups::matching(&self, &unit).await?;
        if parts.is_empty() {
            return Ok(stream::empty().boxed());
        }
        let deleted = match unit.is_live {
            true => Arc::default(),
            false => Arc::new(dv::of_file(&self.root, &unit.file).await?),
        };
        if let Some(keyed) = self.keyed.as_ref().filter(|_| unit.is_live) {
            self.root = keyed.root().clone();
        }
        let opened = stream::iter(parts).then(move |rows| {
            let options = ReadOptions {
                rows,
                ..ReadOptions::live(Arc::clone(&projection))
            };
            let scan = self.clone();
            let file = Arc::clone(&unit.file);
            let deleted = Arc::clone(&deleted);
            async move {
                let rows = read_rest(
                    &scan.root,
                    scan.snapshot.schema(),
                    &file,
                    &options,
                    &deleted,
                )
                .await;
                rows.map(|rows| rows.into_stream())
            }
        });
        Ok(opened.try_flatten().boxed())
    }

    /// A missing file has expired, unless the latest version needs it too.
    async fn explained(&self, file: &AddFile, error: Error) -> Error {
        if error.code() != Code::NotFound {
            return error;
        }
        let Ok(latest) = DeltaLog::new(self.root.clone()).snapshot(None).await else {
            return error;
        };
        match has_file(&latest, file) {
            true => error,
            false => expired(self.snapshot.version).with_source(error),
        }
    }
}

pub(crate) fn units_of(
    file: &Arc<AddFile>,
    predicate: Option<&Arc<PruningPredicate>>,
) -> Vec<ScanUnit> {
    let unit = |selection, rows: u32| ScanUnit {
        file: Arc::clone(file),
        rows: rows.into(),
        selection,
        predicate: predicate.cloned(),
        is_live: false,
    };
    // Other engines need not write statistics.
    let rows = file
        .num_records()
        .ok()
        .and_then(|rows| u32::try_from(rows).ok())
        .unwrap_or(UNIT_ROWS);
    if rows <= UNIT_ROWS {
        return vec![unit(RowSelection::All, rows)];
    }
    let range = |start: u32| {
        let count = UNIT_ROWS.min(rows - start);
        unit(RowSelection::Range(start..start + count), count)
    };
    (0..rows).step_by(UNIT_ROWS as usize).map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_cover_a_large_file_exactly() {
        let stats = Some(format!("{{\"numRecords\":{}}}", 2 * UNIT_ROWS + 5));
        let units = units_of(
            &Arc::new(AddFile {
                stats,
                ..AddFile::default()
            }),
            None,
        );
        let mut next = 0;
        for unit in &units {
            let RowSelection::Range(range) = &unit.selection else {
                panic!("expected a range")
            };
            assert_eq!(range.start, next);
            next = range.end;
        }
        assert_eq!((units.len(), next), (3, 2 * UNIT_ROWS + 5));
    }
}
