//! Commits one batch to several tables, together with their source positions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tempfile::TempDir;
use tidegate_apply::{FileAdmission, SourceFile};
use tidegate_change::source::InputOrder;
use tidegate_change::{BatchId, Code, Counters, Digest, Error, Result, Snapshot};
use tidegate_cluster::coordinator::Replacement;
use tidegate_cluster::metadata::{BatchKey, OffsetRange, PIPELINE_PREFIX, ProducerSequence};
use tidegate_engine::TableBatch;
use tidegate_engine::statements::ViewCounts;

use super::{BATCH, Session};
use crate::host::{DirectBatch, FLOW_PREFIX, TransformInput, blocking};
use crate::run::{Event, TableReport};
use crate::staging;

/// Most tables that one Raft entry decides. A batch of more tables takes several entries.
const TABLES_MAX: usize = 1_000;

/// What one table receives in a batch.
#[derive(Debug, Default)]
pub struct Delivery {
    pub files: Vec<SourceFile>,
    /// This pipeline's new positions.
    pub positions: BTreeMap<String, i64>,
    /// The offsets that `table describe` shows.
    pub offsets: BTreeMap<String, i64>,
    /// The source's key columns, for a table that does not exist yet.
    pub keys: Vec<String>,
    /// Holds the files if they are staged rows, to which any transform was already applied.
    pub staged: Option<TempDir>,
    /// Whether the files are staged rows with numbers, which order them.
    pub is_numbered: bool,
    /// Whether all records are null, so that a transform would find no columns.
    pub is_all_null: bool,
    /// Set if the files are a full export.
    pub snapshot: Option<Snapshot>,
    /// The table's new definition, if the files replace all its rows.
    pub replacement: Option<Box<Replacement>>,
    /// What the views of the transform found.
    pub view_counts: ViewCounts,
    /// A query that finds the rows with invalid values in the source database.
    pub invalid_rows: Option<String>,
}

/// An error may not quote a row, and a line of a temporary file does not identify one.
fn locate(error: Error, delivery: Option<&Delivery>) -> Error {
    let query = delivery.and_then(|own| own.invalid_rows.as_ref());
    let Some(query) = query.filter(|_| error.code() == Code::InvalidValue) else {
        return error;
    };
    let advice = error.hint().map(|hint| format!("{hint}; "));
    let advice = advice.unwrap_or_default();
    error.with_hint(format!("{advice}to find the row, run: {query};"))
}

/// Numbers and groups the input of a transform, whose rows no longer show which file they came from. No group has files from
/// both sides of an erasure, or both new and repeated records. There is always one group, and files without a time join the
/// first.
fn split_at_erasures(files: Vec<SourceFile>, erasures: &BTreeSet<i64>) -> Vec<Vec<SourceFile>> {
    let earliest = files
        .iter()
        .filter_map(|file| file.written_ms)
        .min()
        .unwrap_or(i64::MAX);
    let mut groups = BTreeMap::<_, Vec<SourceFile>>::new();
    for (number, mut file) in (0..).zip(files) {
        file.admission.number = number;
        let next_erasure = erasures.range(file.written_ms.unwrap_or(earliest)..).next();
        let repeats = (file.admission.is_repeat, file.admission.is_reload);
        let group = (
            next_erasure.copied().unwrap_or(i64::MAX),
            (!erasures.is_empty()).then_some(repeats),
        );
        groups.entry(group).or_default().push(file);
    }
    if groups.is_empty() {
        vec![Vec::new()]
    } else {
        groups.into_values().collect()
    }
}

impl Session {
    /// Returns the tables that committed. The failures of the others are recorded.
    pub async fn commit(
        &mut self,
        deliveries: BTreeMap<String, Delivery>,
    ) -> Result<BTreeSet<String>> {
        let mut committed = BTreeSet::from_iter(deliveries.keys().cloned());
        for (table, error) in self.try_commit(deliveries).await? {
            committed.remove(&table);
            self.stops_mut().fail(&table, &error);
        }
        Ok(committed)
    }

    /// Returns the errors of the tables that did not commit.
    pub async fn try_commit(
        &mut self,
        mut deliveries: BTreeMap<String, Delivery>,
    ) -> Result<BTreeMap<String, Error>> {
        if !deliveries.is_empty()
            && let Some(error) = Box::pin(self.lack_of_room()).await
        {
            let tables = deliveries.into_keys();
            return Ok(tables.map(|table| (table, error.duplicate())).collect());
        }
        let (mut batches, mut errors) = (Vec::new(), BTreeMap::new());
        for (table, delivery) in &mut deliveries {
            match self.batch(table, delivery).await {
                Ok(batch) => batches.push(batch),
                Err(error) if self.is_stop(&error) => return Err(error),
                Err(error) => drop(errors.insert(table.clone(), error)),
            }
        }
        if batches.is_empty() {
            return Ok(errors);
        }
        let tables: Vec<_> = batches.iter().map(|batch| batch.table.clone()).collect();
        let mut results = Vec::new();
        let mut outcomes = Vec::new();
        while !batches.is_empty() {
            let some = batches.drain(..batches.len().min(TABLES_MAX)).collect();
            outcomes.extend(self.host.sink.commit(some, &self.options.stop).await);
        }
        for (table, result) in tables.into_iter().zip(outcomes) {
            match result {
                Ok(result) => {
                    self.progress(&table).batch = self.batch_number(&table).cast_signed();
                    self.stops_mut().succeed(&table);
                    results.push(result);
                }
                Err(error) if error.code() == Code::Fenced || self.is_stop(&error) => {
                    return Err(error);
                }
                Err(error) => {
                    let error = locate(error, deliveries.get(&table));
                    errors.insert(table, error);
                }
            }
        }
        self.release_ddl();
        if !results.is_empty() {
            self.notify(Event::Committed(&results));
            self.pace(&results);
        }
        for result in results {
            let earlier = self.reports.remove(&result.table);
            self.reports
                .insert(result.table.clone(), TableReport::after(earlier, result));
        }
        Ok(errors)
    }

    /// Lets a table take another batch before the next refresh.
    ///
    /// # Errors
    /// `UNAVAILABLE` if it no longer has the batch that was just committed.
    pub async fn continue_after_commit(&mut self, table: &str) -> Result<()> {
        let committed = self.progress(table).batch;
        let state = self.host.sink.state().await?;
        let offset = self.offset_name(BATCH);
        match state.table_named(table) {
            Some((id, state)) if state.offsets.get(&offset) == Some(&committed) => {
                self.unchecked.insert(table.to_owned());
                self.stored
                    .insert(table.to_owned(), (id.clone(), Arc::clone(state)));
                Ok(())
            }
            _ => Err(Error::new(
                Code::Unavailable,
                "it was dropped or restored during the batch",
            )),
        }
    }

    /// The sums of a table's batches in this run.
    pub fn counters(&self, table: &str) -> Counters {
        let report = self.reports.get(table);
        report.map(|own| own.result.counters).unwrap_or_default()
    }

    /// Whether an error only says that the run was stopped.
    fn is_stop(&self, error: &Error) -> bool {
        error.code() == Code::Cancelled && self.options.stop.is_asked()
    }

    /// Table versions never repeat, even after a restore, so they can number batches.
    fn batch_number(&self, table: &str) -> u64 {
        self.stored(table).map_or(0, |state| state.next_version().0)
    }

    /// Runs a table's transform, separately on each side of an erasure, and returns the files that have its rows.
    async fn stage_transformed(
        &self,
        table: &str,
        sql: &str,
        id: &str,
        sources: &[SourceFile],
        delivery: &mut Delivery,
    ) -> Result<Vec<SourceFile>> {
        self.options
            .stop
            .guard(self.host.prepare_transform(sql))
            .await?;
        // `sources` keeps the downloads until the rows are staged.
        let remote = sources.to_vec();
        let local = blocking(move || staging::download(remote)).await?;
        let erasures = self.host.sink.tables().erasure_times(table).await?;
        let _turn = self.options.stop.guard(self.host.staging_turn()).await?;
        let scratch = delivery.staged.insert(self.host.scratch()?);
        let mut staged = Vec::new();
        for (number, files) in split_at_erasures(local, &erasures).into_iter().enumerate() {
            let written_ms = files.iter().filter_map(|file| file.written_ms).min();
            let admission = FileAdmission {
                is_repeat: files.iter().any(|file| file.admission.is_repeat),
                is_reload: files.iter().any(|file| file.admission.is_reload),
                ..FileAdmission::default()
            };
            let input = TransformInput::Files(files);
            let rows = self
                .host
                .transform(sql, input, Some(table), &delivery.view_counts)
                .await?;
            let name = if number == 0 {
                id.to_owned()
            } else {
                format!("{id}:{number}")
            };
            let directory = scratch.path().join(number.to_string());
            std::fs::create_dir(&directory).map_err(|e| Error::io(directory.display(), e))?;
            let (file, _) = staging::stage(rows, &name, &directory).await?;
            staged.push(SourceFile {
                written_ms,
                admission,
                ..file
            });
        }
        Ok(staged)
    }

    async fn batch(&mut self, table: &str, delivery: &mut Delivery) -> Result<TableBatch> {
        self.ensure_table(table, &delivery.keys).await?;
        self.check_tombstones(table, delivery).await?;
        let mut sources = std::mem::take(&mut delivery.files);
        let digest = Digest::of(format!("{:?}", delivery.positions).as_bytes());
        let (pipeline, number) = (self.spec.name(), self.batch_number(table));
        let id = format!("{pipeline}:{}:{number}", self.epoch);
        if let Some(sql) = self
            .transform_of(table)
            .filter(|_| delivery.staged.is_none() && !delivery.is_all_null)
            // Captured events arrive transformed.
            .filter(|_| !self.spec.reads_database())
        {
            sources = self
                .stage_transformed(table, sql, &id, &sources, delivery)
                .await?;
        }
        if self.transform_of(table).is_none() {
            if pipeline.starts_with(FLOW_PREFIX) {
                let inspection = self.host.inspect(DirectBatch {
                    pipeline: pipeline.to_owned(),
                    table: table.to_owned(),
                    files: sources.clone(),
                    view_counts: delivery.view_counts.clone(),
                });
                self.options.stop.guard(inspection).await?;
            }
            sources.extend(self.held_ddl(table));
        } else if self.spec.reads_database() {
            delivery.view_counts = self.host.lookups.of(table);
        }
        let positions = delivery
            .positions
            .iter()
            .map(|(name, to)| (self.offset_name(name), *to));
        let mut offsets: BTreeMap<_, _> = positions
            .chain(delivery.offsets.clone())
            .map(|(name, to)| (name, OffsetRange { from: None, to }))
            .collect();
        let from = Some(self.position(table, BATCH).unwrap_or(0));
        offsets.insert(
            self.offset_name(BATCH),
            OffsetRange {
                from,
                to: number.cast_signed(),
            },
        );
        let Some((table_id, _)) = self.stored.get(table) else {
            return Err(Error::new(
                Code::TableNotFound,
                "it was dropped during the batch",
            ));
        };
        let sequence = ProducerSequence {
            source: format!("{PIPELINE_PREFIX}{pipeline}"),
            producer_epoch: self.epoch,
            number,
        };
        let key = BatchKey {
            id: BatchId(id),
            input_digest: digest,
            sequence: Some(sequence),
            logical_time_ms: None,
        };
        // A query may return its rows in any order, so they have numbers.
        let is_query = self.transform_of(table).is_some() && !self.spec.reads_database();
        Ok(TableBatch {
            input_order: if is_query || delivery.is_numbered {
                InputOrder::Numbered
            } else {
                InputOrder::Ordered
            },
            table: table.to_owned(),
            table_id: table_id.clone(),
            key,
            sources,
            offsets,
            snapshot: delivery.snapshot.take(),
            replacement: delivery.replacement.take(),
            view_counts: delivery.view_counts.clone(),
        })
    }
}
