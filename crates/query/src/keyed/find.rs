//! Finds the rows of keys in this process: through the key index, or else by scanning the key columns.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, StringArray, UInt32Array};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt32Type};
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::{CanonicalKeys, Error, Result, hidden, history};
use tidegate_delta::log::{CommitOrigin, classify};
use tidegate_delta::{DeltaLog, Domain, TableSnapshot};
use tidegate_index::{FileRef, IndexManifest, KeyRank, Location, Presence, is_damage};

use super::limits::Turn;
use super::order::canonical;
use super::{KeyedVersion, Wanted, arrow_error};
use crate::scan::units_of;
use crate::{Scan, ScanUnit, columns, may_hold_keys};

/// Files that one lookup reads at once.
const CONCURRENT_FILES: usize = 16;
/// Rows that are read in one step. The memory of a result is checked after each.
const STEP_ROWS: usize = 256;

pub(super) fn projection(table: &Schema, names: &[String]) -> Result<SchemaRef> {
    let projected = table.project(&columns::positions(table, names)?);
    Ok(Arc::new(projected.map_err(arrow_error)?))
}

impl KeyedVersion {
    /// None if places are wanted, and the index cannot be used.
    pub(super) async fn find(
        &self,
        keys: &RecordBatch,
        wanted: &Wanted,
        turn: &mut Turn,
    ) -> Result<Option<RecordBatch>> {
        let places = self.locate(keys.columns()).await?;
        let Wanted::Columns(names) = wanted else {
            return Ok(places);
        };
        let scan = Scan::new(self.root.clone(), Arc::clone(&self.snapshot));
        let units = match places.and_then(|places| units_at(&self.snapshot, &[places])) {
            Some(units) => units,
            None => Box::pin(self.search(&scan, keys)).await?,
        };

        let schema = projection(self.snapshot.schema().arrow(), names)?;
        let steps = units.iter().flat_map(|unit| {
            let positions = unit.positions().chunks(STEP_ROWS);
            positions.map(|rows| ScanUnit::live(Arc::clone(&unit.file), rows.to_vec()))
        });
        let reads = steps.map(|unit| scan.read(&unit, &schema).try_collect::<Vec<_>>());
        let mut reads = stream::iter(Vec::from_iter(reads)).buffer_unordered(CONCURRENT_FILES);
        let mut found = Vec::new();
        while let Some(batches) = reads.try_next().await? {
            for batch in batches {
                turn.hold(&batch.rows)?;
                found.push(batch.rows);
            }
        }
        concat_batches(&schema, &found)
            .map(Some)
            .map_err(arrow_error)
    }

    pub(super) async fn has_index(&self) -> Result<bool> {
        Ok(self.manifest().await?.is_some())
    }

    async fn manifest(&self) -> Result<Option<&IndexManifest>> {
        let read = async || {
            let stored = self.snapshot.domains.get(Domain::Index);
            let Some(stored) = stored.filter(|_| self.key.is_indexed()) else {
                return Ok(None);
            };
            // The index learns of other writers' rows only with our next commit.
            let is_own = match self.snapshot.is_own_commit {
                Some(is_own) => is_own,
                None => {
                    let log = DeltaLog::new(self.root.clone());
                    let commit = Box::pin(log.read_commit_if_there(self.snapshot.version)).await?;
                    commit.is_some_and(|own| matches!(classify(&own), CommitOrigin::Own { .. }))
                }
            };
            Result::<_>::Ok(is_own.then(|| IndexManifest::stored(stored, 0)))
        };
        Ok(self.manifest.get_or_try_init(read).await?.as_ref())
    }

    /// The places of the keys; None if the index is missing, corrupt or behind the version.
    async fn locate(&self, keys: &[ArrayRef]) -> Result<Option<RecordBatch>> {
        let Some(manifest) = self.manifest().await? else {
            return Ok(None);
        };
        let index = self.indexes.for_lookup(&self.root, manifest);
        let hashes = CanonicalKeys::encode(keys)?.index_hashes(index.seed());
        let presence = |file: &FileRef| match self.snapshot.files.contains(&file.path) {
            true => Presence::Present,
            false => Presence::Dropped,
        };
        let ranks = KeyRank::of(keys)?;
        let located = match Box::pin(index.locate_ranked(&hashes, &ranks, &presence)).await {
            Err(error) if is_damage(&error) => {
                tracing::warn!(%error, "failed to read the key index; scanning the table instead");
                return Ok(None);
            }
            located => located?,
        };

        let (mut paths, mut positions) = (Vec::new(), Vec::new());
        for location in &located.locations {
            if let Location::Live { file, row } = *location {
                let file = located.files.get(file as usize);
                paths.push(
                    &*file
                        .ok_or_else(|| Error::internal("the index lost a file"))?
                        .path,
                );
                positions.push(row);
            }
        }
        let columns: [(_, ArrayRef); 2] = [
            ("file", Arc::new(StringArray::from(paths))),
            ("position", Arc::new(UInt32Array::from(positions))),
        ];
        RecordBatch::try_from_iter(columns)
            .map(Some)
            .map_err(arrow_error)
    }

    /// Reads the key columns of every file whose statistics allow one of the keys.
    async fn search(&self, scan: &Scan, keys: &RecordBatch) -> Result<Vec<ScanUnit>> {
        // Statistics omit NaN, and order the two zeros.
        let key = keys.schema_ref();
        let is_ordered = |at: &usize| {
            let data_type = key.field(*at).data_type();
            !data_type.is_floating() && !data_type.is_nested()
        };
        let ordered = Vec::from_iter((0..keys.num_columns()).filter(is_ordered));
        let files = Vec::from_iter(self.snapshot.files.iter().cloned());
        let bounded = keys.project(&ordered).map_err(arrow_error)?;
        let is_candidate = may_hold_keys(&files, self.snapshot.schema(), &bounded);

        let mut fields = key.fields().to_vec();
        if self.key.keeps_history {
            fields.push(Arc::new(Field::new(hidden::FLAGS, DataType::Int32, true)));
        }
        let read = Arc::new(Schema::new(fields));
        let wanted = CanonicalKeys::encode(keys.columns())?;
        let wanted: HashSet<&[u8]> = wanted.iter().collect();

        let candidates = files.iter().zip(is_candidate).filter(|(_, is)| *is);
        let units = Vec::from_iter(candidates.flat_map(|(file, _)| units_of(file, None)));
        let mut searches = Vec::with_capacity(units.len());
        for unit in units {
            searches.push(self.matching(scan, unit, &read, &wanted));
        }
        let found = stream::iter(searches).buffer_unordered(CONCURRENT_FILES / 4);
        found.try_collect().await
    }

    async fn matching(
        &self,
        scan: &Scan,
        unit: ScanUnit,
        read: &SchemaRef,
        wanted: &HashSet<&[u8]>,
    ) -> Result<ScanUnit> {
        let (mut batches, mut positions) = (scan.read(&unit, read), Vec::new());
        while let Some(batch) = batches.try_next().await? {
            let keys = canonical(&self.key.columns, &batch.rows)?;
            let is_current = self
                .key
                .keeps_history
                .then(|| history::is_current(&batch.rows));
            let is_current = is_current.transpose()?;
            for (row, position) in batch.positions.iter().enumerate() {
                if wanted.contains(keys.get(row))
                    && is_current.as_ref().is_none_or(|is| is.value(row))
                {
                    positions.push(*position);
                }
            }
            // A cached file never makes this task wait, and other calls share its thread.
            tokio::task::yield_now().await;
        }
        Ok(ScanUnit::live(unit.file, positions))
    }
}

/// The rows at some places; None if those are not of this version.
pub(crate) fn units_at(snapshot: &TableSnapshot, places: &[RecordBatch]) -> Option<Vec<ScanUnit>> {
    let mut by_file = BTreeMap::<&str, Vec<u32>>::new();
    for places in places {
        let paths = places.columns().first()?.as_string_opt::<i32>()?;
        let positions = places.columns().get(1)?.as_primitive_opt::<UInt32Type>()?;
        for (path, position) in paths.iter().zip(positions.values()) {
            by_file.entry(path?).or_default().push(*position);
        }
    }
    let unit = |(path, mut positions): (&str, Vec<u32>)| {
        positions.sort_unstable();
        positions.dedup();
        Some(ScanUnit::live(
            Arc::clone(snapshot.files.get(path)?),
            positions,
        ))
    };
    by_file.into_iter().map(unit).collect()
}
